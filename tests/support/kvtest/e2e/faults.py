"""Faults that kubectl can't cause. The lab's command causes them."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Faults:
    """The lab's faults. ``lab`` is the path of its command."""

    lab: str

    def kill_pod(self, uid: str) -> None:
        """Kill a pod's processes with SIGKILL. The kubelet restarts the containers in the same pod."""
        self._run("pod-kill", uid)

    def throttle_pod(self, uid: str, rate: str) -> None:
        """Limit how fast a pod can send, for example to ``4mbit``."""
        self._run("pod-throttle", uid, rate)

    def stop_node(self, name: str) -> None:
        """Stop a node as if its power failed. It sends no further packets."""
        self._run("node-stop", name)

    def start_node(self, name: str) -> None:
        self._run("node-start", name)

    @contextmanager
    def frozen_api_server(self) -> Iterator[None]:
        """Freeze the API server for the time of the block: connections stay open, but get no answers."""
        processes = json.loads(subprocess.check_output([self.lab, "processes"], timeout=60))
        (pid,) = (one["pid"] for one in processes if one["name"] == "kube-apiserver" and one["runs"])
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    def _run(self, *arguments: str) -> None:
        subprocess.run([self.lab, *arguments], check=True, timeout=120)
