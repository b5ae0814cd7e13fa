"""Real members as child processes: start, kill, freeze and restart them, and read their logs.

The server is ``python -m kvnode``. The environment variable ``KVTEST_SERVER`` may name another program with
the same flags, such as etcd. If a test behaves strangely with kvnode, running it on etcd shows whether kvnode
or the protocol is the cause.

All functions are synchronous and wait by polling until a deadline. Coroutines should call them through
``asyncio.to_thread``.
"""

import atexit
import contextlib
import http.client
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Self

import grpc
from kvnode.pb import rpc_pb2
from kvtest import forks
from kvtest.ports import free_port

__all__ = [
    "ClusterProcesses",
    "MemberFiles",
    "MemberProcess",
    "is_real_etcd",
    "server_command",
    "wait_until",
]

#: Deadline for things that take a second or two on an idle machine, but longer on a busy one.
START_TIMEOUT_S = 60.0
_KVNODE = (sys.executable, "-m", "kvnode")
_LOOPBACK = "127.0.0.1"
_POLL_S = 0.02
_COMPACTED = re.compile(r"compacted the log up to index (\d+)")
_LOG_TAIL_LINES = 60

_running: set["MemberProcess"] = set()


def server_command() -> tuple[str, ...]:
    """The command that runs the server, without flags."""
    other = os.environ.get("KVTEST_SERVER")
    return (other,) if other else _KVNODE


def is_real_etcd() -> bool:
    """Whether the tests run against etcd. A few tests check features that only kvnode has."""
    return Path(server_command()[0]).name == "etcd"


def wait_until(condition: Callable[[], bool], *, what: str, timeout_s: float = START_TIMEOUT_S) -> None:
    """Return once ``condition()`` holds. After ``timeout_s``, raise a TimeoutError that names ``what``."""
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= deadline_s:
            raise TimeoutError(f"not within {timeout_s:g} s: {what}")
        time.sleep(_POLL_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFiles:
    """TLS files of one member, used for both its client and its peer side."""

    ca_file: Path
    cert_file: Path
    key_file: Path


class MemberProcess:
    """One member: its addresses, its flags, and its process while it runs.

    The addresses and the data directory stay the same after a restart. ``flags`` are read at every start, so
    a test may change them in between.
    """

    def __init__(
        self,
        name: str,
        directory: Path,
        *,
        flags: Mapping[str, str] | None = None,
        tls: MemberFiles | None = None,
        command: Sequence[str] | None = None,
        host: str = _LOOPBACK,
    ) -> None:
        scheme = "https" if tls else "http"
        # A member with its own host can use the default ports.
        ports = (free_port(), free_port(), free_port()) if host == _LOOPBACK else (2379, 2380, 2381)
        self.name = name
        self.host = host
        self.data_dir = directory / f"{name}.data"
        self.log_path = directory / f"{name}.log"
        self.client_url = f"{scheme}://{host}:{ports[0]}"
        self.peer_url = f"{scheme}://{host}:{ports[1]}"
        # The metrics listener uses plain HTTP even with TLS, so that waiting needs no certificate.
        self.metrics_port = ports[2]
        self.tls = tls
        self.is_reader = False
        self.command = tuple(command or server_command())
        self.flags: dict[str, str] = {
            "name": name,
            "data-dir": str(self.data_dir),
            "listen-client-urls": self.client_url,
            "advertise-client-urls": self.client_url,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "listen-metrics-urls": f"http://{host}:{self.metrics_port}",
            "initial-cluster": f"{name}={self.peer_url}",
            "initial-cluster-state": "new",
            "initial-cluster-token": "kvtest",
        }
        if tls:
            for side in ("", "peer-"):
                self.flags[f"{side}cert-file"] = str(tls.cert_file)
                self.flags[f"{side}key-file"] = str(tls.key_file)
                self.flags[f"{side}trusted-ca-file"] = str(tls.ca_file)
                self.flags[f"{side}client-cert-auth"] = "true"
        self.flags.update(flags or {})
        self.process: subprocess.Popen[bytes] | forks.ForkedMember | None = None

    # -- process ---------------------------------------------------------------

    @property
    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        return self._live().pid

    @property
    def returncode(self) -> int | None:
        """Exit code of the last run; None while the process runs or before the first run."""
        return self.process.poll() if self.process else None

    def start(self) -> None:
        """Start the process and return at once. `wait_serving` waits until it serves."""
        if self.is_running:
            raise RuntimeError(f"{self.name} already runs")
        argv = [*self.command, *(f"--{flag}={value}" for flag, value in self.flags.items())]
        with self.log_path.open("ab") as log:
            log.write(f"--- start: {' '.join(argv)}\n".encode())
            log.flush()
            if forks.is_wanted and self.command == _KVNODE:
                self.process = forks.ForkedMember(argv[len(_KVNODE) :], self.log_path)
            else:
                self.process = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        _running.add(self)

    def terminate(self, timeout_s: float = START_TIMEOUT_S) -> int:
        """Send SIGTERM and return the exit code. Raise TimeoutError if the process doesn't end in time."""
        self._live().send_signal(signal.SIGTERM)
        return self.wait_exit(timeout_s)

    def kill(self) -> None:
        """Send SIGKILL and wait for the end. Does nothing if the process doesn't run."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
        _running.discard(self)

    def wait_exit(self, timeout_s: float = START_TIMEOUT_S) -> int:
        """Wait until the process ends by itself, and return its exit code."""
        if self.process is None:
            raise RuntimeError(f"{self.name} was never started")
        try:
            code = self.process.wait(timeout_s)
        except subprocess.TimeoutExpired as error:
            raise TimeoutError(f"{self.name} still runs after {timeout_s:g} s") from error
        _running.discard(self)
        return code

    def restart(self, *, timeout_s: float = START_TIMEOUT_S, is_clean: bool = False) -> None:
        """Kill the process (with SIGTERM if ``is_clean``), restart it with the same data, and wait for it."""
        if self.is_running:
            if is_clean:
                self.terminate()
            else:
                self.kill()
        self.start()
        self.wait_serving(timeout_s)

    def pause(self) -> None:
        """Send SIGSTOP: connections stay open, but get no answers."""
        self._live().send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT, to end `pause`."""
        self._live().send_signal(signal.SIGCONT)

    def wipe(self) -> None:
        """Delete the data directory of a stopped member."""
        if self.is_running:
            raise RuntimeError(f"{self.name} still runs")
        shutil.rmtree(self.data_dir, ignore_errors=True)

    # -- requests and log ------------------------------------------------------

    def wait_serving(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until /health is true: the member has a leader and serves linearizable reads."""
        self._wait(self._is_healthy, "serves", timeout_s)

    def wait_ready(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until /readyz passes. For a reader, that means that it has caught up."""

        def is_ready() -> bool:
            with contextlib.suppress(OSError, http.client.HTTPException):
                return self.http_get("/readyz")[0] == 200
            return False

        self._wait(is_ready, "is ready", timeout_s)

    def wait_listening(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until the client port accepts connections, even if there is no leader."""
        self._wait(self._accepts, "listens", timeout_s)

    def wait_leaderless(self) -> None:
        """Wait until the member has opened its data and reports that it has no leader."""

        def says_so() -> bool:
            return self._accepts() and "RAFT NO LEADER" in self.http_get("/health")[1]

        self._wait(says_so, "has no leader", START_TIMEOUT_S)

    def wait_knowing(self, client_urls: set[str], timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until the member lists these URLs, unless it refuses us for lack of a login or certificate."""

        def lists_them() -> bool:
            try:
                return client_urls <= self._listed_client_urls(timeout_s=5.0)
            except grpc.RpcError as error:
                return error.code() is not grpc.StatusCode.DEADLINE_EXCEEDED

        self._wait(lists_them, f"lists the client URLs {sorted(client_urls)}", timeout_s)

    def http_get(self, path: str, *, timeout_s: float = 30.0) -> tuple[int, str]:
        """Send a GET request to the metrics listener. Return status and body."""
        connection = http.client.HTTPConnection(self.host, self.metrics_port, timeout=timeout_s)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def status(self, *, timeout_s: float = 30.0) -> rpc_pb2.StatusResponse:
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

    def hash_kv(self, *, timeout_s: float = 30.0) -> rpc_pb2.HashKVResponse:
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
    def log_text(self) -> str:
        """Everything that the process wrote to stdout and stderr, in all its runs."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    @property
    def compacted_index(self) -> int:
        """The last index that the member has removed from its Raft log, according to its output, or 0."""
        found = _COMPACTED.findall(self.log_text)
        return int(found[-1]) if found else 0

    @property
    def log_tail(self) -> str:
        return "\n".join(self.log_text.splitlines()[-_LOG_TAIL_LINES:])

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

    def _live(self) -> subprocess.Popen[bytes] | forks.ForkedMember:
        if self.process is None or self.process.poll() is not None:
            raise RuntimeError(f"{self.name} does not run")
        return self.process

    def _wait(self, condition: Callable[[], bool], verb: str, timeout_s: float) -> None:
        def settled() -> bool:
            if self.returncode is not None:
                raise RuntimeError(f"{self.name} exited with {self.returncode}; its log:\n{self.log_tail}")
            return condition()

        try:
            wait_until(settled, what=f"{self.name} {verb}", timeout_s=timeout_s)
        except TimeoutError as error:
            raise TimeoutError(f"{error}; its log:\n{self.log_tail}") from None

    def _is_healthy(self) -> bool:
        try:
            status, _ = self.http_get("/health", timeout_s=30.0)
        except (OSError, http.client.HTTPException):
            return False
        return status == 200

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


class ClusterProcesses:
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
        self.members: list[MemberProcess] = []
        for _ in range(size):
            self._make()
        everyone = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            member.flags["initial-cluster"] = everyone

    @property
    def endpoints(self) -> list[str]:
        return [member.client_url for member in self.members]

    def __getitem__(self, position: int) -> MemberProcess:
        return self.members[position]

    def __iter__(self) -> Iterator[MemberProcess]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)

    def start(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Start every member that doesn't run, and wait until all serve."""
        for member in self.members:
            if not member.is_running:
                member.start()
        for member in self.members:
            member.wait_serving(timeout_s)
        # A member may serve before the others know its client URL. No test is about that, so wait.
        everyone = {url for each in self.members for url in each.flags["advertise-client-urls"].split(",")}
        for member in self.members:
            member.wait_knowing(everyone, timeout_s)

    def stop(self) -> None:
        """Kill all running members, including frozen ones."""
        for member in self.members:
            member.kill()

    def new_member(self) -> MemberProcess:
        """Create another member that will join the cluster (``initial-cluster-state=existing``).

        The member isn't started. The caller first adds its ``peer_url`` to the cluster through the API. Then
        it calls ``start()`` and ``wait_serving()``, or ``wait_listening()`` for a learner.
        """
        member = self._make()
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
                channel.unary_unary("/kvcluster.Readers/Add")(request, timeout=30.0, wait_for_ready=True)
            except grpc.RpcError as error:
                if "Peer URLs already exists" in error.details():
                    return True  # an attempt that timed out has succeeded
                if error.code() is grpc.StatusCode.UNAVAILABLE or "is not connected" in error.details():
                    return False
                raise
        return True

    def leader(self, timeout_s: float = START_TIMEOUT_S) -> MemberProcess:
        """Wait until a member reports that it leads, and return it."""
        found: list[MemberProcess] = []

        def one_leads() -> bool:
            for member in self.members:
                if not member.is_running:
                    continue
                with contextlib.suppress(grpc.RpcError):
                    status = member.status(timeout_s=1.0)
                    if status.leader != 0 and status.leader == status.header.member_id:
                        found.append(member)
                        return True
            return False

        wait_until(one_leads, what="a member leads", timeout_s=timeout_s)
        return found[0]

    def followers(self) -> list[MemberProcess]:
        """Running members other than the leader and the readers."""
        leader = self.leader()
        return [
            each for each in self.members if each is not leader and each.is_running and not each.is_reader
        ]

    def print_logs(self) -> None:
        """Print the end of each log. In a fixture's teardown, pytest shows it only for a failed test."""
        for member in self.members:
            state = "running" if member.is_running else f"exit {member.returncode}"
            print(f"===== log of {member.name} ({member.client_url}, {state})\n{member.log_tail}")

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.print_logs()
            self.stop()
            raise
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *exc_info: object) -> None:
        if exc_type is not None:
            self.print_logs()
        self.stop()

    def _make(self) -> MemberProcess:
        self._made += 1
        member = MemberProcess(
            f"m{self._made}", self.directory, flags=self._flags, tls=self._tls, command=self._command
        )
        self.members.append(member)
        return member


@atexit.register
def _kill_leftovers() -> None:
    """Kill all servers that are left when a test run is interrupted."""
    for member in list(_running):
        member.kill()
