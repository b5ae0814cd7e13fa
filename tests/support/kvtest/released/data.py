"""Makes the archives in ``tests/project/released/data``, with the real programs of each release.

Usage: ``python -m kvtest.released.data RELEASE``. Run it once for each new release. An archive has a
data directory, a snapshot, and what the member answered when it had exactly that data. The newest also have a
backup archive and exported keys.
"""

import hashlib
import json
import os
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict
from kvnode.pb import auth_pb2
from kvnode.pb import rpc_pb2 as rpc
from kvtest.documents import ROOT
from kvtest.processes import MemberProcess
from kvtest.released.checkouts import released_kvnode
from kvtest.waiting import DEADLINE_S, wait_until

__all__ = ["EXPORTS", "NAME", "Calls", "connect", "contents", "extract"]

NAME = "released"
#: The arguments of `kvctl export` for each file.
EXPORTS = {"export.json": [""], "export.yaml": [""], "nested.json": ["--nested", "app/"]}
_ARCHIVES = ROOT / "tests" / "project/released" / "data"
_PASSWORDS = {"root": "root's password", "reader": "reader's password"}
_LEASES = (0x1EA5E, 0x2EA5E)
_TTL_S = 1_000_000
_EVERYTHING = {"key": b"\0", "range_end": b"\0"}


class Calls:
    """Calls a member's RPCs without the project's client, which changes from release to release."""

    def __init__(self, channel: grpc.Channel, *, waits: bool = True) -> None:
        self._channel, self._waits = channel, waits
        self._metadata: tuple[tuple[str, str], ...] = ()

    def __call__(self, method: str, **fields: Any) -> Any:
        service, name = method.split("/")
        described = rpc.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request = getattr(rpc, described.input_type.name)(**fields)
        call = self._channel.unary_unary(f"/etcdserverpb.{method}")
        answer = call(
            request.SerializeToString(),
            timeout=DEADLINE_S,
            metadata=self._metadata,
            wait_for_ready=self._waits,
        )
        return getattr(rpc, described.output_type.name).FromString(answer)

    def log_in(self, user: str) -> None:
        self._metadata = ()
        self._metadata = (("token", self("Auth/Authenticate", name=user, password=_PASSWORDS[user]).token),)


@contextmanager
def connect(member: MemberProcess) -> Iterator[Calls]:
    with grpc.insecure_channel(member.client_url.removeprefix("http://")) as channel:
        yield Calls(channel)


def extract(release: str, directory: Path) -> Any:
    """Put a release's ``released.data`` and ``snapshot`` into ``directory``. Return their `contents`."""
    subprocess.run(["tar", "-xzf", _ARCHIVES / f"{release}.tar.gz", "-C", directory], check=True)
    return json.loads((directory / "contents.json").read_text())


def contents(member: MemberProcess) -> Any:
    """Return all that clients can read from a member: every revision, the leases, the users and roles."""
    with connect(member) as call:
        call.log_in("reader")
        found: dict[str, Any] = {"the reader sees": _answer(call, "KV/Range", key=b"app/", range_end=b"app0")}
        found["the reader writes"] = _answer(call, "KV/Put", key=b"app/forbidden")
        call.log_in("root")
        for revision in range(1, call("KV/Range", key=b"any").header.revision + 1):
            found[f"revision {revision}"] = _answer(call, "KV/Range", revision=revision, **_EVERYTHING)
        for lease in _LEASES:
            left = call("Lease/LeaseTimeToLive", ID=lease, keys=True)
            found[f"lease {lease:x}"] = [left.grantedTTL, sorted(key.decode() for key in left.keys)]
        for user in call("Auth/UserList").users:
            found[f"user {user}"] = _answer(call, "Auth/UserGet", name=user)
        for role in call("Auth/RoleList").roles:
            found[f"role {role}"] = _answer(call, "Auth/RoleGet", role=role)
        found["hash"] = call("Maintenance/HashKV").hash
    return found


def _answer(call: Calls, method: str, **fields: Any) -> object:
    try:
        answer = call(method, **fields)
    except grpc.RpcError as error:
        return error.details()
    answer.ClearField("header")
    for pair in getattr(answer, "kvs", ()):
        if len(pair.value) > 100:
            pair.value = hashlib.sha256(pair.value).digest()
    return MessageToDict(answer)


def _large(text: bytes) -> bytes:
    return b"".join(b"%s %d " % (text, number % 97) for number in range(3000))


def _write_history(call: Calls) -> None:
    for lease in _LEASES:
        call("Lease/LeaseGrant", ID=lease, TTL=_TTL_S)
    for number in range(4):
        call("KV/Put", key=b"app/counter", value=b"%d" % number)
        call("KV/Put", key=b"app/large", value=_large(b"version %d" % number))
    call("KV/Put", key=b"gone", value=b"soon")
    call("KV/Put", key=b"\xff\0binary", value=b"")
    call("KV/Put", key=b"leased", value=b"kept", lease=_LEASES[0])
    call("KV/Put", key=b"revoked", value=b"with its lease", lease=_LEASES[1])
    call("KV/Compact", revision=7, physical=True)
    call("KV/DeleteRange", key=b"gone")
    reading = auth_pb2.Permission(permType=auth_pb2.Permission.READ, key=b"app/", range_end=b"app0")
    for user, password in _PASSWORDS.items():
        call("Auth/UserAdd", name=user, password=password)
        call("Auth/RoleAdd", name=user)
        call("Auth/UserGrantRole", user=user, role=user)
    call("Auth/RoleGrantPermission", name="reader", perm=reading)
    call("Auth/AuthEnable")


def _write_tail(call: Calls) -> None:
    call.log_in("root")
    puts = [rpc.PutRequest(key=b"app/tail", value=_large(b"tail")), rpc.PutRequest(key=b"app/counter")]
    call("KV/Txn", success=[rpc.RequestOp(request_put=put) for put in puts])
    call("Lease/LeaseRevoke", ID=_LEASES[1])
    call("Auth/RoleAdd", name="added last")


def _make(release: str, scratch: Path) -> None:
    command = released_kvnode(release, scratch)
    member = MemberProcess(NAME, scratch, command=command, flags={"bcrypt-cost": "4"})
    member.restart()
    with connect(member) as call:
        _write_history(call)
    member.restart(is_clean=True)  # LevelDB now has a table as well
    [unsynced] = member.home.glob("state-1/*.log")
    synced_bytes = unsynced.stat().st_size
    program = [*command[:-2], "-c", "from kvtools.ctl import main; main()"]
    kvctl = [*program, "--endpoints", member.client_url, f"--user=root:{_PASSWORDS['root']}"]
    backup = scratch / "archive"
    with subprocess.Popen([*kvctl, "backup", "run", backup, "--continuous", "--interval=0.2s"]) as archiver:
        wait_until(lambda: any(backup.rglob("*.json")), what="the first snapshot")
        with connect(member) as call:
            _write_tail(call)
            last_note = f"origin-*-{call('Auth/AuthStatus').authRevision}-*-*"
        wait_until(lambda: any(backup.rglob(last_note)), what="the last users are archived")
        archiver.terminate()
    assert archiver.returncode == 0
    (scratch / "contents.json").write_text(json.dumps(contents(member), indent=1))
    subprocess.run([*kvctl, "snapshot", "save", scratch / "snapshot"], check=True)
    for name, options in EXPORTS.items():
        subprocess.run([*kvctl, "export", "--include-leased", *options, scratch / name], check=True)
    member.kill()
    # As after a power failure, only the Raft log has the last writes.
    assert unsynced.stat().st_size > synced_bytes
    os.truncate(unsynced, synced_bytes)
    for info_log in member.home.glob("state-1/LOG*"):
        info_log.unlink()
    _ARCHIVES.mkdir(exist_ok=True)
    with tarfile.open(_ARCHIVES / f"{release}.tar.gz", "w:gz") as archive:
        for name in (member.data_dir.name, "snapshot", "archive", *EXPORTS, "contents.json"):
            archive.add(scratch / name, name)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        _make(sys.argv[1], Path(folder))
