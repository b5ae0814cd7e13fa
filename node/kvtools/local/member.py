"""A member as a child process.  It is observed over HTTP, so that a program may use any gRPC library."""

import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final, Protocol

from kvclient._base.real_time import monotonic

from kvtools.local.leftovers import LEFTOVERS
from kvtools.local.ports import LOOPBACK

__all__ = ["NO_ANSWER", "START_TIMEOUT_S", "Member", "Process", "wait_until"]

#: Deadline for things that take a second or two on an idle machine, but longer on a busy one.
START_TIMEOUT_S: Final = 60.0
#: The errors of a request to a member that is down, frozen or starting.
NO_ANSWER: Final = (OSError, http.client.HTTPException)
_POLL_S: Final = 0.02
_LOG_TAIL_LINES: Final = 60


class Process(Protocol):
    """The part of `subprocess.Popen` that a member needs."""

    pid: int

    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, number: int, /) -> None: ...


def wait_until(condition: Callable[[], bool], *, what: str, timeout_s: float = START_TIMEOUT_S) -> None:
    """Return once ``condition()`` holds. After ``timeout_s``, raise a TimeoutError that names ``what``."""
    deadline_s = monotonic() + timeout_s
    while not condition():
        if monotonic() >= deadline_s:
            raise TimeoutError(f"not within {timeout_s:g} s: {what}")
        time.sleep(_POLL_S)


class Member:
    """One member of a local cluster.  Its addresses and its data stay the same after a restart.

    Attributes:
        client_url: Its endpoint, which consists of ``host`` and ``port``.
        flags: The flags of kvnode, without dashes.  Each start reads them again.
        data_dir: Its data directory.
    """

    # With -P, files in the working directory can't hide the modules that kvnode imports.
    command: Sequence[str] = (sys.executable, "-P", "-m", "kvnode")

    def __init__(
        self, name: str, directory: Path, ports: Sequence[int], *, host: str = LOOPBACK, scheme: str = "http"
    ) -> None:
        self.name = name
        self.host = host
        # The metrics listener uses plain HTTP even with TLS, so that waiting needs no certificate.
        self.port, peer_port, self.metrics_port = ports
        self.data_dir = directory / f"{name}.data"
        self.log_path = directory / f"{name}.log"
        self.client_url = f"{scheme}://{host}:{self.port}"
        self.peer_url = f"{scheme}://{host}:{peer_port}"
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
        }
        self.process: Process | None = None
        self.is_paused = False

    def __repr__(self) -> str:
        return f"<Member {self.name} at {self.client_url}>"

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
            self.process = self._spawn(argv, log)
            LEFTOVERS.add(self, self.process.pid)
        self.is_paused = False

    def terminate(self, timeout_s: float = START_TIMEOUT_S) -> int:
        """Send SIGTERM and return the exit code. Raise TimeoutError if the process doesn't end in time."""
        self._live().send_signal(signal.SIGTERM)
        if self.is_paused and self.is_running:
            self.resume()
        return self.wait_exit(timeout_s)

    def kill(self) -> None:
        """Send SIGKILL and wait for the end. Does nothing if the process doesn't run."""
        if self.process is not None:
            self.process.send_signal(signal.SIGKILL)
            self.process.wait()
        LEFTOVERS.discard(self)

    def wait_exit(self, timeout_s: float = START_TIMEOUT_S) -> int:
        """Wait until the process ends by itself, and return its exit code."""
        if self.process is None:
            raise RuntimeError(f"{self.name} was never started")
        try:
            code = self.process.wait(timeout_s)
        except subprocess.TimeoutExpired as error:
            raise TimeoutError(f"{self.name} still runs after {timeout_s:g} s") from error
        LEFTOVERS.discard(self)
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
        """Freeze the member with SIGSTOP: connections stay open, but get no answers."""
        self._live().send_signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Send SIGCONT, to end `pause`."""
        self._live().send_signal(signal.SIGCONT)
        self.is_paused = False

    def wipe(self) -> None:
        """Delete the data directory of a stopped member."""
        if self.is_running:
            raise RuntimeError(f"{self.name} still runs")
        shutil.rmtree(self.data_dir, ignore_errors=True)

    # -- requests and log ------------------------------------------------------

    def wait_serving(self, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until /health is true: the member has a leader and serves linearizable reads."""
        self._wait(lambda: self.passes("/health"), "serves", timeout_s)

    def wait_knowing(self, client_urls: set[str], timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait until the member lists these URLs, unless it refuses us for lack of a login or certificate."""
        self._wait(
            lambda: self._lists(client_urls), f"lists the client URLs {sorted(client_urls)}", timeout_s
        )

    def leads(self) -> bool:
        """Return whether the member is the leader of a quorum."""

        def reports_leading() -> bool:
            return "\netcd_server_is_leader 1" in self.http_get("/metrics", timeout_s=5.0)[1]

        try:
            # Check again after /readyz: a leader that was frozen learns of its successor only when it
            # contacts the other members.
            return not self.is_paused and reports_leading() and self.passes("/readyz") and reports_leading()
        except NO_ANSWER:
            return False

    def passes(self, probe: str) -> bool:
        """Return whether a probe such as ``/health`` or ``/readyz`` succeeds."""
        try:
            return self.http_get(probe)[0] == 200
        except NO_ANSWER:
            return False

    def http_get(self, path: str, *, timeout_s: float = 30.0) -> tuple[int, str]:
        """Send a GET request to the metrics listener. Return status and body."""
        return self._request(self.metrics_port, path, None, timeout_s)

    def post(self, path: str, request: Mapping[str, object]) -> Any:
        """Call the JSON gateway, and return its answer.  Raise RuntimeError if the call is refused."""
        status, text = self._request(self.port, path, json.dumps(request).encode(), START_TIMEOUT_S)
        if status != 200:
            raise RuntimeError(f"{self.name} answered {path} with {status}: {text}")
        return json.loads(text)

    @property
    def log_text(self) -> str:
        """Everything that the process wrote to stdout and stderr, in all its runs."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    @property
    def log_tail(self) -> str:
        return "\n".join(self.log_text.splitlines()[-_LOG_TAIL_LINES:])

    # -- private ---------------------------------------------------------------

    def _spawn(self, argv: Sequence[str], log: IO[bytes]) -> Process:
        # Variables such as ETCD_NAME are meant for another server, and would conflict with the flags.
        foreign = ("ETCD_", "NOTIFY_SOCKET")
        environment = {name: text for name, text in os.environ.items() if not name.startswith(foreign)}
        # In a separate process group, the member survives a Ctrl-C that the parent handles.
        return subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, process_group=0
        )

    def _request(self, port: int, path: str, body: bytes | None, timeout_s: float) -> tuple[int, str]:
        # Not HTTPConnection: in a program's tests, VCR.py would record these requests or refuse them.
        method, body = ("GET", b"") if body is None else ("POST", body)
        head = f"{method} {path} HTTP/1.1\r\nHost: {self.host}:{port}\r\nContent-Length: {len(body)}\r\n\r\n"
        with socket.create_connection((self.host, port), timeout_s) as connection:
            connection.sendall(head.encode() + body)
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                return response.status, response.read().decode()

    def _lists(self, client_urls: set[str]) -> bool:
        try:
            members = self.post("/v3/cluster/member/list", {})["members"]
        except (RuntimeError, *NO_ANSWER):
            return True
        return client_urls <= {url for member in members for url in member.get("clientURLs", ())}

    def _live(self) -> Process:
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
