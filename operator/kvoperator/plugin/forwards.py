"""Port-forwards to the members.

`kubectl port-forward` ends, or stops working, when its pod is replaced or a connection is reset. So clients
connect to a stable local port, which relays to a kubectl process that is restarted whenever needed.
"""

import contextlib
import math
import queue
import re
import socket
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from kvoperator.model import names, readers
from kvoperator.plugin import guard
from kvoperator.plugin.kubectl import Kubectl

__all__ = ["Forwards", "OnlyMembers"]

_HOST: Final = "127.0.0.1"
_START_TIMEOUT_S: Final = 30.0
_STRAGGLER_S: Final = 2.0
"""How long to wait for the other forwards once the first is up.

Kubernetes would take 30 s to give up on a lost node.
"""
_RETRY_S: Final = 1.0
"""The pause after a failed start, so that a client's retries don't flood the API server."""
_NO_DATA_TIMEOUT_S: Final = 4.0
"""A port-forward counts as dead if a client waits this long for its first byte and then disconnects.

kubectl is then restarted, unless it has carried other data meanwhile, as a slow link does. This must be less
than the client's dial timeout, or the client would always give up too early for a dead port-forward to be
detected.
"""


def _in_background(work: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class _Process:
    """One run of `kubectl port-forward`."""

    def __init__(self, kubectl: Kubectl, pod: str) -> None:
        command = kubectl.command("port-forward", f"--address={_HOST}", f"pod/{pod}", f":{names.CLIENT_PORT}")
        self._process = guard.start(command)
        self.port = 0
        self.error = ""
        self.started = threading.Event()
        self.ended = threading.Event()
        self.is_stopped = False
        #: When any connection last got data from the member.
        self.answered_s = -math.inf
        _in_background(self._read)

    def stop(self) -> None:
        self.is_stopped = True
        assert self._process.stdin is not None
        self._process.stdin.close()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for raw in lines:
                line = raw.decode(errors="replace").strip()
                if match := re.match(rf"Forwarding from {_HOST}:(\d+)", line):
                    self.port = int(match[1])
                    self.error = ""
                    self.started.set()
                elif self.port and "connection refused" in line:
                    self.error = "its pod runs, but the member doesn't listen"
                elif line and not line.startswith("Handling connection") and not (self.port and self.error):
                    self.error = re.sub(r"^(error: |Error from server:? |E\d{4} .*?\] )", "", line)
        self.stop()
        self._process.wait()
        self.started.set()
        self.ended.set()


class _Forward:
    """The local port of one member."""

    def __init__(self, kubectl: Kubectl, pod: str) -> None:
        self._kubectl = kubectl
        self._pod = pod
        self._lock = threading.Lock()
        self._process: _Process | None = None
        self._retry_at_s = 0.0
        self._is_closed = False
        self.failure = ""
        self._listener = socket.create_server((_HOST, 0))
        self.address = f"{_HOST}:{self._listener.getsockname()[1]}"
        _in_background(self._accept)

    def open(self) -> _Process | None:
        """The running kubectl process, started if needed. None if it fails; `failure` then says why."""
        with self._lock:
            if self._process is not None and not self._process.is_stopped:
                return self._process
            if self._is_closed or time.monotonic() < self._retry_at_s:
                return None
            self.failure = "kubectl port-forward is still connecting; check the pod's node"
            process = self._process = _Process(self._kubectl, self._pod)
            process.started.wait(_START_TIMEOUT_S)
            if process.port and not self._is_closed:
                self.failure = ""
                return process
            process.stop()
            self.failure = (
                f"kubectl port-forward: {process.error or f'no answer in {_START_TIMEOUT_S:.0f} s'}"
            )
            self._retry_at_s = time.monotonic() + _RETRY_S
            return None

    def close(self) -> None:
        self._is_closed = True
        _shutdown(self._listener, socket.SHUT_RDWR)
        self._listener.close()
        if self._process is not None:
            self._process.stop()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener is closed
            while True:
                _in_background(self._serve, self._listener.accept()[0])

    def _serve(self, client: socket.socket) -> None:
        with client, socket.socket() as member:
            process = self.open()
            if process is not None and not self._relay(client, member, process):
                process.ended.wait(0.5)  # give kubectl time to print its error
                self.failure = process.error and f"kubectl port-forward: {process.error}"
                process.stop()
            _shutdown(client, socket.SHUT_RDWR)

    def _relay(self, client: socket.socket, member: socket.socket, process: _Process) -> bool:
        """Relay both ways until one side closes. Return False if the port-forward seems to be dead."""
        started_s = time.monotonic()
        client_closed = threading.Event()

        def note_answer() -> None:
            process.answered_s = time.monotonic()

        def send() -> None:
            _copy(client, member)
            client_closed.set()
            _shutdown(member, socket.SHUT_RDWR)

        try:
            member.connect((_HOST, process.port))
            for side in (client, member):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            _in_background(send)
            if member.recv(1, socket.MSG_PEEK):
                self.failure = ""
                _copy(member, client, note_answer)
                return True
        except OSError:
            pass
        silent_s = time.monotonic() - max(started_s, process.answered_s)
        return client_closed.is_set() and silent_s < _NO_DATA_TIMEOUT_S


def _copy(source: socket.socket, sink: socket.socket, on_data: Callable[[], None] = lambda: None) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 18):
            on_data()
            sink.sendall(data)


def _shutdown(connection: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(how)


class Forwards:
    """The `Tunnel` to all members of a cluster, including those that join later."""

    def __init__(self, kubectl: Kubectl, cluster: str, namespace: str) -> None:
        self._kubectl = kubectl
        self._cluster = cluster
        self._namespace = namespace
        self._forwards: dict[str, _Forward] = {}
        self._lock = threading.Lock()

    def start(self, pods: Sequence[str]) -> dict[str, str]:
        """Start the forwards concurrently. Return an error message for each pod, or "" if it is connected."""
        results = queue.SimpleQueue[tuple[str, object]]()
        for pod in pods:
            _in_background(lambda pod: results.put((pod, self._forward_for_pod(pod).open())), pod)
        started = set()
        deadline_s = time.monotonic() + _START_TIMEOUT_S + 1
        with contextlib.suppress(queue.Empty):
            for _ in pods:
                pod, process = results.get(timeout=max(0, deadline_s - time.monotonic()))
                if process is not None:
                    started.add(pod)
                    deadline_s = min(deadline_s, time.monotonic() + _STRAGGLER_S)
        return {
            pod: "" if pod in started else self._forward_for_pod(pod).failure or "no answer" for pod in pods
        }

    def local_address(self, target: str) -> str | None:
        forward = self._forward_for_target(target)
        return forward.address if forward else None

    def failure(self, target: str) -> str:
        forward = self._forward_for_target(target)
        return forward.failure if forward else ""

    def close(self) -> None:
        with self._lock:
            for forward in self._forwards.values():
                forward.close()

    def _forward_for_target(self, target: str) -> _Forward | None:
        host = target.rpartition(":")[0]
        reader = readers.reader_ordinal(self._cluster, host.partition(".")[0])
        if reader is not None and host == readers.reader_host(self._cluster, self._namespace, reader):
            return self._forward_for_pod(readers.reader_name(self._cluster, reader))
        ordinal = names.ordinal_of_url(self._cluster, self._namespace, f"//{target}")
        # A short name such as demo-0 may be a host on the user's network, such as the destination of a
        # mirror.
        if ordinal is None or f".{self._namespace}.svc" not in target:
            return None
        return self._forward_for_pod(names.pod_name(self._cluster, ordinal))

    def _forward_for_pod(self, pod: str) -> _Forward:
        with self._lock:
            if pod not in self._forwards:
                self._forwards[pod] = _Forward(self._kubectl, pod)
            return self._forwards[pod]


class OnlyMembers:
    """A `Tunnel` that leads nowhere else. A member may advertise any address on the user's own network."""

    def __init__(self, forwards: Forwards, stack: contextlib.ExitStack) -> None:
        self._forwards = forwards
        # A port that is bound but doesn't listen refuses all connections.
        closed = stack.enter_context(socket.socket())
        closed.bind((_HOST, 0))
        self._closed_address = f"{_HOST}:{closed.getsockname()[1]}"

    def local_address(self, target: str) -> str:
        return self._forwards.local_address(target) or self._closed_address

    def failure(self, target: str) -> str:
        is_member = self._forwards.local_address(target) is not None
        return (
            self._forwards.failure(target)
            if is_member
            else "that is not the address of a pod of this cluster"
        )
