"""Controls the writer's pod and checks what it wrote."""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod

PROGRAM = Path(__file__).with_name("writer_program.py")
PORT = 8079
FETCH = f"""
import socket, sys
with socket.create_connection(("127.0.0.1", {PORT}), 120) as connection:
    connection.sendall(b"GET %s HTTP/1.0\\r\\n\\r\\n" % sys.argv[1].encode())
    head, _, body = connection.makefile().read().partition("\\n\\n")
print(body) if head.startswith("HTTP/1.0 200") else sys.exit(body or "no answer")
"""
"""The tests run this a hundred times, and importing urllib would take most of its time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """The writer's progress. ``longest_pause_s`` counts from the last `Writer.restart_pause`."""

    acknowledged: int
    revision: int
    longest_pause_s: float
    failures: int
    last_error: str
    faults: list[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Writer:
    """A pod that writes continuously through one cluster's client Service."""

    kubernetes: Kubernetes
    name: str = "writer"

    def progress(self) -> Progress:
        return Progress(**self._ask("/progress"))

    def restart_pause(self) -> None:
        """Restart the measurement of the longest time without an acknowledged write."""
        self._ask("/progress?restart=1")

    def assert_writes(self, *, more: int = 10, timeout_s: float = 90) -> None:
        """Wait until more writes are acknowledged."""
        path = f"/wait?more={more}&seconds={timeout_s}"
        eventually(f"{more} more acknowledged writes", lambda: self._ask(path)["done"], timeout_s)

    def assert_nothing_lost(self) -> int:
        """Check that every acknowledged write can be read. Return their number."""
        answer = self._ask("/verify")
        assert (answer["missing"], answer["wrong"], answer["faults"]) == (0, 0, []), answer
        return int(answer["checked"])

    def assert_copied(self, endpoint: str, count: int) -> None:
        """Check that another cluster holds the first ``count`` writes."""
        answer = self._ask(f"/verify?endpoint={endpoint}&count={count}")
        assert (answer["missing"], answer["wrong"]) == (0, 0), answer

    def _ask(self, path: str) -> dict[str, Any]:
        text = self.kubernetes.execute(self.name, "python", "-S", "-c", FETCH, path, timeout_s=180)
        answer: dict[str, Any] = json.loads(text)
        return answer


def start_listening(kubernetes: Kubernetes, program: JsonObject, pod: JsonObject) -> None:
    """Start a writer's pod, and wait until its program answers. Without a probe, it would be Ready before."""
    connect = f"import socket; socket.create_connection(('127.0.0.1', {PORT}))"
    pod["spec"]["containers"][0]["startupProbe"] = {
        "exec": {"command": ["python", "-S", "-c", connect]},
        "periodSeconds": 1,
        "timeoutSeconds": 30,
        "failureThreshold": 180,
    }
    kubernetes.apply(program, pod)
    name = pod["metadata"]["name"]
    kubernetes.kubectl("wait", f"pod/{name}", "--for=condition=Ready", "--timeout=180s", timeout_s=190)


def start_writer(
    kubernetes: Kubernetes,
    *,
    image: str,
    endpoint: str,
    node: str | None,
    name: str = "writer",
    call_timeout_s: float = 2,
) -> Writer:
    """A write that takes longer than ``call_timeout_s`` counts as failed, and is repeated."""
    program: JsonObject = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "writer"},
        "data": {"writer.py": PROGRAM.read_text()},
    }
    pod = restricted_pod(name, image=image, command=["python", "/program/writer.py", str(PORT)], node=node)
    container = pod["spec"]["containers"][0]
    container["env"] = [
        {"name": "ENDPOINT", "value": endpoint},
        {"name": "CALL_TIMEOUT_S", "value": str(call_timeout_s)},
    ]
    container["volumeMounts"] = [{"name": "program", "mountPath": "/program"}]
    pod["spec"]["volumes"] = [{"name": "program", "configMap": {"name": "writer"}}]
    start_listening(kubernetes, program, pod)
    return Writer(kubernetes=kubernetes, name=name)
