"""Starts members for tests, hunts and benchmarks.

It adds forked members, TLS, other servers, and members that join to `kvtools.local`.

The server is ``python -m kvnode``. The environment variable ``KVTEST_SERVER`` may name another program with
the same flags, such as etcd. If a test behaves strangely with kvnode, running it on etcd shows whether kvnode
or the protocol is the cause.

All functions are synchronous and wait by polling until a deadline. Coroutines should call them through
``asyncio.to_thread``.
"""

import os
import re
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO

import grpc
from kvnode.pb import rpc_pb2
from kvnode.storage.directory.layout import DataPaths
from kvtest import forks
from kvtest.ports import free_ports
from kvtest.waiting import DEADLINE_S, wait_until
from kvtools.local.member import Member, Process
from kvtools.local.members import Members
from kvtools.local.ports import LOOPBACK

__all__ = [
    "PATIENT_FLAGS",
    "ClusterProcesses",
    "MemberFiles",
    "MemberProcess",
    "command_after",
    "is_real_etcd",
    "server_command",
    "whole_lines",
]

#: A member that is starved for seconds keeps its leader, and a request may take 25 s. No lease is below 15 s.
PATIENT_FLAGS = {"election-timeout": "10000"}
#: The flags that new members of this checkout begin with. `kvtest.suite.patience` sets them for each test.
default_flags: Mapping[str, str] = {}

_KVNODE = (sys.executable, "-m", "kvnode")
_COMPACTED = re.compile(r"compacted the log up to index (\d+)")


def server_command() -> tuple[str, ...]:
    """The command that runs the server, without flags."""
    other = os.environ.get("KVTEST_SERVER")
    return (other,) if other else _KVNODE


def command_after(prelude: str) -> tuple[str, ...]:
    """Return a command that runs some Python code, and then kvnode in the same process."""
    return sys.executable, "-c", f"{prelude}\nimport runpy\nrunpy.run_module('kvnode', run_name='__main__')"


def is_real_etcd() -> bool:
    """Whether the tests run against etcd. A few tests check features that only kvnode has."""
    return Path(server_command()[0]).name == "etcd"


def whole_lines(text: str) -> str:
    """The text of a log, without the line that another process is still writing."""
    return text[: text.rfind("\n") + 1]


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFiles:
    """TLS files of one member, used for both its client and its peer side."""

    ca_file: Path
    cert_file: Path
    key_file: Path


class MemberProcess(Member):
    """A member that inherits the test's environment, and is asked over gRPC."""

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        flags: Mapping[str, str] | None = None,
        tls: MemberFiles | None = None,
        command: Sequence[str] | None = None,
        host: str = LOOPBACK,
    ) -> None:
        # A member with its own host can use the default ports.
        ports = free_ports(3) if host == LOOPBACK else (2379, 2380, 2381)
        super().__init__(name, directory, ports, host=host, scheme="https" if tls else "http")
        self.tls = tls
        self.is_reader = False
        self.command = tuple(command or server_command())
        self.flags["initial-cluster-token"] = "kvtest"
        if self.command == _KVNODE:  # etcd would wait that long for its first leader
            self.flags.update(default_flags)
        if tls:
            for side in ("", "peer-"):
                self.flags[f"{side}cert-file"] = str(tls.cert_file)
                self.flags[f"{side}key-file"] = str(tls.key_file)
                self.flags[f"{side}trusted-ca-file"] = str(tls.ca_file)
                self.flags[f"{side}client-cert-auth"] = "true"
        self.flags.update(flags or {})

    @property
    def home(self) -> Path:
        """The folder that has the identity, the log and the state."""
        return DataPaths.of(self.data_dir).home

    @property
    def log_text(self) -> str:
        return whole_lines(super().log_text)

    def wait_ready(self, timeout_s: float = DEADLINE_S) -> None:
        """Wait until /readyz passes. For a reader, that means that it has caught up."""
        self._wait(lambda: self.passes("/readyz"), "is ready", timeout_s)

    def wait_listening(self, timeout_s: float = DEADLINE_S) -> None:
        """Wait until the client port accepts connections, even if there is no leader."""
        self._wait(self._accepts, "listens", timeout_s)

    def wait_leaderless(self) -> None:
        """Wait until the member has opened its data and reports that it has no leader."""

        def says_so() -> bool:
            return self._accepts() and "RAFT NO LEADER" in self.http_get("/health")[1]

        self._wait(says_so, "has no leader", DEADLINE_S)

    def leads(self) -> bool:
        """Whether the member believes that it leads, even without a quorum."""
        try:
            status = self.status(timeout_s=1.0)
        except grpc.RpcError:
            return False
        return status.leader != 0 and status.leader == status.header.member_id

    def status(self, *, timeout_s: float = DEADLINE_S) -> rpc_pb2.StatusResponse:
        """Call Maintenance.Status. Raises grpc.RpcError if the member doesn't answer."""
        with self._channel() as channel:
            call = channel.unary_unary(
                "/etcdserverpb.Maintenance/Status",
                request_serializer=rpc_pb2.StatusRequest.SerializeToString,
                response_deserializer=rpc_pb2.StatusResponse.FromString,
            )
            response: rpc_pb2.StatusResponse = call(
                rpc_pb2.StatusRequest(), timeout=timeout_s, wait_for_ready=True
            )
            return response

    def hash_kv(self, *, timeout_s: float = DEADLINE_S) -> rpc_pb2.HashKVResponse:
        """Call Maintenance.HashKV for all data of this member. Raises grpc.RpcError if it doesn't answer."""
        with self._channel() as channel:
            call = channel.unary_unary(
                "/etcdserverpb.Maintenance/HashKV",
                request_serializer=rpc_pb2.HashKVRequest.SerializeToString,
                response_deserializer=rpc_pb2.HashKVResponse.FromString,
            )
            response: rpc_pb2.HashKVResponse = call(
                rpc_pb2.HashKVRequest(), timeout=timeout_s, wait_for_ready=True
            )
            return response

    def known_client_urls(self) -> set[str]:
        """The client URLs of all members that this member knows. Empty if it doesn't answer."""
        try:
            return self._listed_client_urls(timeout_s=1.0)
        except grpc.RpcError:
            return set()

    @property
    def compacted_index(self) -> int:
        """The last index that the member has removed from its Raft log, according to its output, or 0."""
        found = _COMPACTED.findall(self.log_text)
        return int(found[-1]) if found else 0

    # -- private ---------------------------------------------------------------

    def _listed_client_urls(self, *, timeout_s: float) -> set[str]:
        with self._channel() as channel:
            call = channel.unary_unary(
                "/etcdserverpb.Cluster/MemberList",
                request_serializer=rpc_pb2.MemberListRequest.SerializeToString,
                response_deserializer=rpc_pb2.MemberListResponse.FromString,
            )
            response = call(rpc_pb2.MemberListRequest(linearizable=False), timeout=timeout_s)
        return {url for member in response.members for url in member.clientURLs}

    def _lists(self, client_urls: set[str]) -> bool:
        try:
            return client_urls <= self._listed_client_urls(timeout_s=5.0)
        except grpc.RpcError as error:
            return error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED

    def _spawn(self, argv: Sequence[str], log: IO[bytes]) -> Process:
        if forks.is_wanted and self.command == _KVNODE:
            return forks.ForkedMember(argv[len(_KVNODE) :], self.log_path)
        return subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _accepts(self) -> bool:
        port = int(self.client_url.rpartition(":")[2])
        with socket.socket() as probe:
            return probe.connect_ex((self.host, port)) == 0

    def _channel(self) -> grpc.Channel:
        target = self.client_url.partition("://")[2]
        if self.tls is None:
            return grpc.insecure_channel(target)
        credentials = grpc.ssl_channel_credentials(
            self.tls.ca_file.read_bytes(), self.tls.key_file.read_bytes(), self.tls.cert_file.read_bytes()
        )
        return grpc.secure_channel(target, credentials)


class ClusterProcesses(Members[MemberProcess]):
    """Members m1 to mN of one cluster, each with its own ports and data directory.

    As a context manager it starts them, waits until all serve, and kills them at the end. If the block raised
    an error, it prints the ends of their logs.
    """

    def __init__(
        self,
        directory: Path,
        size: int = 1,
        *,
        flags: Mapping[str, str] | None = None,
        tls: MemberFiles | None = None,
        command: Sequence[str] | None = None,
        token: str = "kvtest",
    ) -> None:
        self.directory = directory
        self._flags = {"initial-cluster-token": token, **(flags or {})}
        self._tls = tls
        self._command = command
        self._made = 0
        super().__init__(self._make() for _ in range(size))

    def new_member(self) -> MemberProcess:
        """Create another member that will join the cluster (``initial-cluster-state=existing``).

        The member isn't started. The caller first adds its ``peer_url`` to the cluster through the API. Then
        it calls ``start()`` and ``wait_serving()``, or ``wait_listening()`` for a learner.
        """
        member = self._make()
        self.members.append(member)
        member.flags["initial-cluster-state"] = "existing"
        member.flags["initial-cluster"] = ",".join(f"{m.name}={m.peer_url}" for m in self.members)
        return member

    def add_readers(self, count: int) -> list[MemberProcess]:
        """Add readers, start them, and wait until they are ready.

        A cluster that has data needs ``feature-level-delay=0s``.
        """
        readers = [self.new_member() for _ in range(count)]
        for reader in readers:
            reader.is_reader = True
            wait_until(partial(self._admits_reader, reader), what=f"{reader.name} is added as a reader")
            reader.start()
        for reader in readers:
            reader.wait_ready()
        return readers

    def add_reader(self) -> MemberProcess:
        return self.add_readers(1)[0]

    def _admits_reader(self, reader: MemberProcess) -> bool:
        request = rpc_pb2.MemberAddRequest(peerURLs=[reader.peer_url]).SerializeToString()
        with self.leader()._channel() as channel:
            try:
                channel.unary_unary("/kvcluster.Readers/Add")(
                    request, timeout=DEADLINE_S, wait_for_ready=True
                )
            except grpc.RpcError as error:
                if "Peer URLs already exists" in error.details():
                    return True  # an attempt that timed out has succeeded
                if error.code() is grpc.StatusCode.UNAVAILABLE or "is not connected" in error.details():
                    return False
                raise
        return True

    def followers(self) -> list[MemberProcess]:
        """Running members other than the leader and the readers."""
        return [each for each in super().followers() if not each.is_reader]

    def __exit__(self, exc_type: type[BaseException] | None, *exc_info: object) -> None:
        if exc_type is not None:
            self.print_logs()
        self.stop()

    def _make(self) -> MemberProcess:
        self._made += 1
        return MemberProcess(
            f"m{self._made}", self.directory, flags=self._flags, tls=self._tls, command=self._command
        )
