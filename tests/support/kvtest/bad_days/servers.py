"""A cluster of kvcluster or etcd. The hunt reads and writes without the project's client."""

import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

import grpc
from kvnode.pb import lock_pb2, rpc_pb2
from kvtest.bad_days.stage import CLOCKS, PASSWORD, TIMEOUT_S, Stage, has_history
from kvtest.bad_days.truth import AUTH_IS_ON, Data, Pair, State
from kvtest.forks import ForkedProcess
from kvtest.programs import program
from kvtest.waiting import wait_until
from kvtools.local import member as local

__all__ = ["Member", "Server", "copy_directory", "is_refusal"]

_FLAGS = ("--bcrypt-cost=4", "--strict-reconfig-check=false")
_QUICK_ELECTION = ("--heartbeat-interval=20", "--election-timeout=100")
#: Channels that share their connections also share the pause after a failed attempt.
_OPTIONS = (("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0))
#: `Server.use` runs out of HTTP/2's stream IDs, with an open watch.
_LATE_STREAMS = ("grpc.http2.initial_sequence_number", 2**31 - 7)


class Member(local.Member):
    """A member of any checkout, with the time of the stage's calendar."""

    def __init__(self, stage: Stage, name: str) -> None:
        super().__init__(name, stage.directory, (0, 0, 0))  # the stage hands out the URLs
        self.flags.clear()
        self.peer_url = stage.new_url("http")
        #: The tools know only the public URL.
        self.public_url, self.hidden_url = stage.new_url(), stage.new_url()
        self.checkout: Path | None = None
        self.clock: tuple[Path, int] | None = None

    def wipe(self) -> None:
        self.kill()
        super().wipe()

    def _spawn(self, argv: Sequence[str], log: IO[bytes]) -> local.Process:
        if argv[0] != "kvnode":
            return super()._spawn(argv, log)
        return ForkedProcess("kvnode", argv[1:], self.log_path, checkout=self.checkout, clock=self.clock)


class Server:
    def __init__(self, stage: Stage, name: str, *flags: str, is_etcd: bool = False, size: int = 1) -> None:
        self._stage, self.is_etcd = stage, is_etcd
        self._flags = (*_FLAGS, *_QUICK_ELECTION * (size == 1), *stage.member_flags, *flags)
        self.checkout, self.clock, self.is_hidden = stage.checkout, "", False
        self.members = [Member(stage, name + f"-{number}" * (size > 1)) for number in range(size)]
        self.public_url = ",".join(each.public_url for each in self.members)

    @property
    def url(self) -> str:
        return ",".join(map(self._url_of, self.members))

    def _url_of(self, member: Member) -> str:
        return member.hidden_url if self.is_hidden else member.public_url

    def identity(self, member: Member | None = None) -> list[str]:
        """Return the flags that a restore needs as well."""
        member = member or self.members[0]
        return [
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            "--initial-cluster=" + ",".join(f"{each.name}={each.peer_url}" for each in self.members),
            f"--initial-advertise-peer-urls={member.peer_url}",
        ]

    # -- processes

    def restart(self, *extra: str) -> None:
        """Kill the members that run, start all, and wait for a leader."""
        self.kill()
        for member in self.members:
            self._start(member, *extra)
        self._wait_for_leader()

    def restart_in_turn(self) -> None:
        for member in self.members:
            member.terminate(TIMEOUT_S)
            self._start(member)
            self._wait_for_leader()

    def recover(self) -> None:
        """Go on from the first member, and add the others again."""
        self.data()  # after this read it has all writes
        self.members[0].terminate(TIMEOUT_S)
        self.kill()
        self.members, others = self.members[:1], self.members[1:]
        self.restart("--force-new-cluster")
        for member in others:
            self._add(member)

    def replace_member(self) -> None:
        if self.members[1:]:
            member = self.members.pop()
            listed = self.call("Cluster/MemberList").members
            self.call("Cluster/MemberRemove", ID=next(x.ID for x in listed if member.peer_url in x.peerURLs))
            self._add(member)

    def _add(self, member: Member) -> None:
        member.wipe()
        self.data()  # which waits for a leader
        self.call("Cluster/MemberAdd", peerURLs=[member.peer_url])
        self.members.append(member)
        self._start(member, "--initial-cluster-state=existing")
        has_joined = self._stage.wait_for(lambda: self._has_leader(member), is_owed=True)
        self._stage.check("must-join", has_joined, f"{member.name} has no leader")

    def _start(self, member: Member, *extra: str) -> None:
        flags = [*self.identity(member), *self._flags, *extra, f"--listen-peer-urls={member.peer_url}"]
        flags.append(f"--listen-client-urls={self._url_of(member)}")
        flags.append(f"--advertise-client-urls={member.public_url}")
        if not self.is_etcd:  # The checks compare revisions, which a forced switch would skip at level 3.
            flags.insert(0, "--max-feature-level=2")
        if not has_history(self.checkout):  # it has only level 1, and no flag for that
            flags = [each for each in flags if not each.startswith("--max-feature-level")]
        member.command = [program("etcd") if self.is_etcd else "kvnode", *flags]
        member.checkout, member.clock = self.checkout, (self._stage.calendar.file, CLOCKS[self.clock])
        member.start()
        self._stage.members.add(member)

    def _wait_for_leader(self) -> None:
        what = f"{self.members[0].name} has a leader"
        wait_until(lambda: all(map(self._has_leader, self.members)), what=what, timeout_s=TIMEOUT_S)

    def _has_leader(self, member: Member) -> bool:
        if (status := member.process.poll()) is not None:
            raise ChildProcessError(f"the member of {member.data_dir.name} exited with {status}")
        try:
            return bool(self.call("Maintenance/Status", member).leader)
        except grpc.RpcError:
            return False

    def kill(self) -> None:
        for member in self.members:
            member.kill()

    def wipe(self) -> None:
        for member in self.members:
            member.wipe()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        for member in self.members:
            member.pause()
            os.waitid(os.P_PID, member.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
        for member in self.members:
            member.resume()

    # -- calls

    def call(self, method: str, member: Member | None = None, **fields: Any) -> Any:
        with self._channel(member or self.members[0]) as channel:
            return _call(channel, self._log_in(channel), method, **fields)

    def _channel(self, member: Member, *more: tuple[str, int]) -> grpc.Channel:
        address, options = self._url_of(member).partition("://")[2], [*_OPTIONS, *more]
        if authority := self._stage.authority:
            trusted = grpc.ssl_channel_credentials(authority.ca_file.read_bytes())
            return grpc.secure_channel(address, trusted, options)
        return grpc.insecure_channel(address, options)

    def _log_in(self, channel: grpc.Channel) -> list[tuple[str, str]]:
        if "auth" not in self._stage.traits:
            return []
        try:
            return [("token", _call(channel, [], "Auth/Authenticate", name="root", password=PASSWORD).token)]
        except grpc.RpcError as error:
            # An empty cluster has no authentication, and one that waits to be filled takes no login.
            # Releases before 0.10.0 call the initial sync a fill.
            is_waiting = "initial sync" in error.details() or "fill" in error.details()
            if error.code() is grpc.StatusCode.FAILED_PRECONDITION or is_waiting:
                return []
            raise

    def data(self, revision: int = 0, *, serializable: bool = False) -> Data:
        found = self.call(
            "KV/Range", key=b"\0", range_end=b"\0", revision=revision, serializable=serializable
        )
        pairs = {
            (
                each.key.decode(),
                Pair(each.value.decode(), each.create_revision, each.mod_revision, each.lease),
            )
            for each in found.kvs
        }
        return Data(revision or found.header.revision, frozenset(pairs))

    def state(self) -> State:
        is_on = "auth" in self._stage.traits and self.call("Auth/AuthStatus").enabled
        return State(self.data(), frozenset([*self.call("Auth/UserList").users, *[AUTH_IS_ON] * is_on]))

    def takes_writes(self) -> bool:
        try:
            self.call("KV/DeleteRange", key=b"never written")
        except grpc.RpcError as error:
            if is_refusal(error):
                return False
            raise
        return True

    def use(self) -> str:
        """Write, watch, lock and list, as the first client would. Return what has gone wrong."""
        before, keys = self.data(), {"key": b"used/", "range_end": b"used0"}
        with self._channel(self.members[0], _LATE_STREAMS) as channel:
            token = self._log_in(channel)
            _call(channel, token, "KV/Put", key=b"used/key", value=b"new")
            request = rpc_pb2.WatchRequest(create_request={**keys, "start_revision": before.revision + 1})
            watch = channel.stream_stream("/etcdserverpb.Watch/Watch", None, rpc_pb2.WatchResponse.FromString)
            answers = watch(iter([request.SerializeToString()]), timeout=TIMEOUT_S, metadata=token)
            next(answers)
            lease = _call(channel, token, "Lease/LeaseGrant", TTL=1000).ID
            lock = _call(channel, token, "Lock/Lock", name=b"used/lock", lease=lease).key
            events = (event.kv.key for answer in answers for event in answer.events)
            seen = [next(events, None), next(events, None)]
            listed = [each.key for each in _call(channel, token, "KV/Range", **keys).kvs]
        if not seen == listed == [b"used/key", lock]:
            return f"the watch has shown {seen}, and the list {listed}"
        found, right = self.data(), before.after({"used/key": "new"}).after({lock.decode(): ""}, lease)
        return "" if found == right else f"it has {found}, not {right}"


def _call(channel: grpc.Channel, metadata: list[tuple[str, str]], method: str, **fields: Any) -> Any:
    service, name = method.split("/")
    module = lock_pb2 if service == "Lock" else rpc_pb2
    described = module.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    request = getattr(module, described.input_type.name)(**fields).SerializeToString()
    call = channel.unary_unary(f"/{'v3lockpb' if service == 'Lock' else 'etcdserverpb'}.{method}")
    answer = call(request, timeout=TIMEOUT_S, metadata=metadata)
    return getattr(module, described.output_type.name).FromString(answer)


def is_refusal(error: grpc.RpcError) -> bool:
    """Whether a fence has refused the call, so that it certainly changed nothing."""
    return error.code() in (grpc.StatusCode.DATA_LOSS, grpc.StatusCode.FAILED_PRECONDITION)


def copy_directory(source: Path, target: Path) -> None:
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)  # logs are mostly zeros
