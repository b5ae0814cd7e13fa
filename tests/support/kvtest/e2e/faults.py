"""Faults that kubectl can't cause. The lab's command causes them."""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Faults:
    """The lab's faults. ``lab`` is the path of its command."""

    lab: str

    def kill_pod(self, uid: str) -> None:
        """Kill a pod's processes with SIGKILL. The kubelet restarts the containers in the same pod."""
        self._run("pod-kill", uid)

    @contextmanager
    def frozen_pod(self, uid: str) -> Iterator[None]:
        """The pod answers nobody and can't be stopped, while its node stays Ready."""
        self._run("pod-freeze", uid)
        try:
            yield
        finally:
            self._run("pod-thaw", uid)

    def throttle_pod(self, uid: str, rate: str) -> None:
        """Limit how fast a pod can send, for example to ``4mbit``."""
        self._run("pod-throttle", uid, rate)

    def cut_pod(self, uid: str, port: int) -> None:
        """Drop a pod's packets from and to a port, as a broken network plugin does."""
        self._run("pod-cut", uid, str(port))

    @contextmanager
    def late_pods(self, namespace: str, seconds: int) -> Iterator[None]:
        self._run("pod-delay", namespace, str(seconds))
        try:
            yield
        finally:
            self._run("pod-delay", namespace, "0")

    def stop_node(self, name: str) -> None:
        """Stop a node as if its power failed. It sends no further packets."""
        self._run("node-stop", name)

    def start_node(self, name: str) -> None:
        self._run("node-start", name)

    @contextmanager
    def power_off(self, node: str) -> Iterator[None]:
        self.stop_node(node)
        try:
            yield
        finally:
            self.start_node(node)

    @contextmanager
    def broken_pod_network(self, node: str) -> Iterator[None]:
        """Cut a node's pods off from all members. They still reach the API server, and pass their probes."""
        self._run("node-cut", node, "2379:2381")
        try:
            yield
        finally:
            self._run("node-cut", node)

    @contextmanager
    def usual_kubernetes(self, *name_server_nodes: str) -> Iterator[None]:
        """Do without the lab's shortcuts: a silent node is ready for 50 s, and name servers are on nodes."""
        try:
            self._run("node-grace", "usual")
            self._run("name-servers", *name_server_nodes)
            yield
        finally:
            self._run("name-servers")
            self._run("node-grace", "short")

    @contextmanager
    def frozen_api_server(self) -> Iterator[None]:
        """Freeze the API server for the time of the block: connections stay open, but get no answers."""
        pid = self._pid_of("kube-apiserver")
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    @contextmanager
    def silent_name_server(self) -> Iterator[None]:
        """Let CoreDNS forward unknown names to a server that never answers, as without the internet."""
        pid = self._pid_of("coredns")
        corefile = Path(Path(f"/proc/{pid}/cmdline").read_text().split("\0")[-2])
        settings = corefile.read_text()
        with socket.socket(type=socket.SOCK_DGRAM) as silent:
            silent.bind(("127.0.0.1", 0))
            corefile.write_text(settings.replace("errors", f"forward . 127.0.0.1:{silent.getsockname()[1]}"))
            os.kill(pid, signal.SIGUSR1)
            try:
                silent.settimeout(60)
                yield
                silent.recv(512)  # the fault has had an effect
            finally:
                corefile.write_text(settings)
                os.kill(pid, signal.SIGUSR1)

    def _pid_of(self, name: str) -> int:
        processes = json.loads(subprocess.check_output([self.lab, "processes"], timeout=60))
        (pid,) = (one["pid"] for one in processes if one["name"] == name and one["runs"])
        return pid

    def _run(self, *arguments: str) -> None:
        subprocess.run([self.lab, *arguments], check=True, timeout=120)
