"""Recipes that take several members: turning on TLS, growing after a restore, and going back to a copy."""

import shutil
from collections.abc import Iterator
from functools import partial

from cryptography import x509
from kvtest.certificate_cases import HERE
from kvtest.certificates import TestAuthority
from kvtest.pki import CLIENT, SERVER, authority, issue
from kvtest.processes import MemberProcess
from kvtest.setups import Setup, Side
from kvtest.waiting import wait_until

#: Why kvnode differs, and its outcome.
_KNOWN = {
    "restored from different snapshots": ("etcd's members go on with different data", "refused"),
    "one member restored while the others run": (
        "the restored member has forgotten its votes and the writes that it has confirmed",
        ("exits", ["later", "later"]),
    ),
}


def _ctl(side: Side, member: MemberProcess, *arguments: object) -> str:
    """Run a command until it succeeds: etcd refuses changes of the members for 5 s after a connection."""
    options = (f"--endpoints={member.client_url}", "--dial-timeout=30s", "--command-timeout=30s")
    runs = []

    def succeeds() -> bool:
        runs.append(side.ctl(*options, *arguments))
        return runs[-1].returncode == 0

    wait_until(succeeds, what=f"{arguments} succeeds")
    return runs[-1].stdout.strip()


def _read(side: Side, *members: MemberProcess) -> list[str]:
    return [_ctl(side, member, "get", "k", "--print-value-only") for member in members]


def _list(*members: MemberProcess) -> None:
    for member in members:
        member.flags["initial-cluster"] = ",".join(f"{each.name}={each.peer_url}" for each in members)


def _secure(member: MemberProcess, flags: dict[str, str]) -> None:
    url = member.peer_url = member.peer_url.replace("http:", "https:")
    member.flags |= {"listen-peer-urls": url, "initial-advertise-peer-urls": url, **flags}


def _peer_files(side: Side) -> dict[str, str]:
    made = TestAuthority(side.folder / "pki").issue("member")
    files = {"cert": made.cert_file, "key": made.key_file, "trusted-ca": made.ca_file}
    return {f"peer-{name}-file": str(path) for name, path in files.items()}


def _update(side: Side, asked: MemberProcess, member: MemberProcess, url: str) -> None:
    _ctl(side, asked, "member", "update", f"{member.status().header.member_id:x}", f"--peer-urls={url}")


def _pair(side: Side, flags: dict[str, str]) -> object:
    members = side.member("m1"), side.member("m2")
    for member in members:
        _secure(member, flags)
    _list(*members)
    return side.start(*members)


def _separate_certificates(side: Side) -> object:
    root, flags = authority(), {"peer-trusted-ca-file": str(side.folder / "ca")}
    (side.folder / "ca").write_bytes(root.pem)
    for prefix, usage in ("peer", SERVER), ("peer-client", CLIENT):
        leaf = issue(prefix, root, HERE, x509.ExtendedKeyUsage([usage]))
        (side.folder / prefix).write_bytes(leaf.pem + leaf.key_pem())
        flags |= dict.fromkeys((f"{prefix}-cert-file", f"{prefix}-key-file"), str(side.folder / prefix))
    return _pair(side, flags)


def _automatic_certificates(side: Side) -> object:
    """Both are set by a template, and etcd then ignores the CA."""
    ca_file = _peer_files(side)["peer-trusted-ca-file"]
    flags = {"peer-auto-tls": "true", "peer-client-cert-auth": "true", "peer-trusted-ca-file": ca_file}
    return _pair(side, flags)


def _turn_on_tls(side: Side) -> object:
    files = _peer_files(side)
    members = [side.member(f"m{number}", files) for number in (1, 2, 3)]
    _list(*members)
    side.start(*members)
    for member in members:
        _update(side, member, member, member.peer_url.replace("http:", "https:"))
        _secure(member, {})
        member.restart(is_clean=True)
        _ctl(side, member, "put", "k", member.name)
    return _read(side, *members)


def _saved(side: Side, *members: MemberProcess) -> None:
    """Start a cluster, take a snapshot, and write once more."""
    _list(*members)
    side.start(*members)
    _ctl(side, members[0], "put", "k", "saved")
    _ctl(side, members[0], "snapshot", "save", "snapshot")
    _ctl(side, members[0], "put", "k", "later")


def _restore(side: Side, member: MemberProcess, *flags: str) -> None:
    member.kill()
    member.wipe()
    options = [f"--{flag}={member.flags[flag]}" for flag in ("data-dir", *flags)]
    side.utl("snapshot", "restore", "snapshot", *options).check_returncode()


_IDENTITY = ("name", "initial-cluster", "initial-advertise-peer-urls")


def _grow(flags: tuple[str, ...], side: Side) -> object:
    first, second = side.member("m1"), side.member("m2", {"initial-cluster-state": "existing"})
    _saved(side, first)
    _restore(side, first, *flags)
    first.restart()
    _update(side, first, first, first.peer_url)
    _ctl(side, first, "member", "add", "m2", f"--peer-urls={second.peer_url}")
    _list(first, second)
    second.restart()
    second.restart()
    return _read(side, first, second)


def _restore_all(side: Side) -> object:
    """Each member restores a snapshot of its own, as a script on every host does."""
    members = side.member("m1"), side.member("m2")
    _saved(side, *members)
    _ctl(side, members[1], "snapshot", "save", "second")
    _restore(side, members[0], *_IDENTITY)
    (side.folder / "second").replace(side.folder / "snapshot")
    _restore(side, members[1], *_IDENTITY)
    seen = len(members[0].log_text)
    for member in members:
        member.start()
    wait_until(
        lambda: (
            not all(each.is_running for each in members) or "ready to serve" in members[0].log_text[seen:]
        ),
        what="a member serves or exits",
    )
    return _read(side, *members) if all(each.is_running for each in members) else "refused"


def _restore_one(side: Side) -> object:
    """Only one member is restored, with the flags of the cluster that goes on running."""
    members = [side.member(f"m{number}") for number in (1, 2, 3)]
    _saved(side, *members)
    _restore(side, members[2], *_IDENTITY, "initial-cluster-token")
    # etcd's member would crash if the leader remembered how long its log was.
    for other in members[:2]:
        other.restart()
    started = side.start(members[2])
    return started, _read(side, *members[: 3 if started == "serves" else 2])


def _reset(side: Side) -> object:
    """k3s resets a cluster that has a learner, on a host whose address has changed."""
    member, learner = side.member(), side.member("m2", {"initial-cluster-state": "existing"})
    member.restart()
    _ctl(side, member, "put", "k", "kept")
    _ctl(side, member, "member", "add", "m2", "--learner", f"--peer-urls={learner.peer_url}")
    member.terminate()
    url = side.member("unused").peer_url
    member.flags |= {"listen-peer-urls": url, "initial-advertise-peer-urls": url, "force-new-cluster": "true"}
    member.flags |= {"initial-cluster": f"m1={url}"}
    if (started := side.start(member)) != "serves":
        return started
    _update(side, member, member, url)
    del member.flags["force-new-cluster"]
    member.restart(is_clean=True)
    return _read(side, member), [url in line for line in _ctl(side, member, "member", "list").splitlines()]


def _restore_removed(side: Side) -> object:
    """The snapshot says that a member was removed, and is restored under that member's name and URL."""
    first, second = side.member("m1"), side.member("m2")
    _saved(side, first, second)
    _ctl(side, first, "member", "remove", f"{second.status().header.member_id:x}")
    _ctl(side, first, "snapshot", "save", "snapshot")
    first.kill()
    _list(second)
    _restore(side, second, *_IDENTITY, "initial-cluster-token")
    second.restart()
    return _read(side, second)


def _copy_back(side: Side) -> object:
    """A failed upgrade is undone by copying the old files over the new ones, as kubeadm once did."""
    member = side.member()
    member.restart()
    _ctl(side, member, "put", "k", "copied")
    member.terminate()
    shutil.copytree(member.data_dir, side.folder / "copy")
    for _ in range(2):
        member.restart()
        _ctl(side, member, "put", "k", "later")
        member.terminate()
    shutil.copytree(side.folder / "copy", member.data_dir, dirs_exist_ok=True)
    if (started := side.start(member)) != "serves":
        return started
    return _read(side, member)


def setups() -> Iterator[Setup]:
    runs = {
        "separate certificates for calling and serving": _separate_certificates,
        "automatic certificates beside a CA": _automatic_certificates,
        "TLS turned on member by member": _turn_on_tls,
        "a second member after a restore": partial(_grow, _IDENTITY),
        "a second member after kubeadm's restore": partial(_grow, ()),
        "restored from different snapshots": _restore_all,
        "one member restored while the others run": _restore_one,
        "restored as a member that was removed": _restore_removed,
        "forced to be new, with a learner and another address": _reset,
        "old files copied over the data": _copy_back,
    }
    for name, run in runs.items():
        yield Setup(f"cluster/{name}", run, *_KNOWN.get(name, ()))
