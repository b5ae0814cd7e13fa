"""A Kubernetes cluster in the end-to-end tests: kubectl, helm, and waiting for conditions."""

import json
import subprocess
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from kvtest.e2e.reads import read

JsonObject = dict[str, Any]
Value = TypeVar("Value")

POLL_S = 0.5
"""A probe that runs kubectl costs some 80 ms of CPU time. More frequent calls would slow down the cluster."""


class CommandFailedError(AssertionError):
    """kubectl or helm failed. ``output`` is what it printed."""

    def __init__(self, command: tuple[str, ...], output: str) -> None:
        super().__init__(f"{' '.join(command)}: {output.strip()}")
        self.output = output


@dataclass(frozen=True, slots=True, kw_only=True)
class Kubernetes:
    """Runs commands on the cluster of ``KUBECONFIG``, by default in one namespace."""

    namespace: str

    def kubectl(self, *arguments: str, stdin: str | None = None, timeout_s: float = 60) -> str:
        command = ("kubectl", "--namespace", self.namespace, *arguments)
        return run(command, stdin=stdin, timeout_s=timeout_s)

    def get(self, kind: str, name: str) -> JsonObject:
        return read(self.namespace, kind, name) or json.loads(self.kubectl("get", kind, name, "-o", "json"))

    def find(self, kind: str, name: str) -> JsonObject | None:
        """Return one object, None if it does not exist."""
        if (found := read(self.namespace, kind, name)) is not None:
            return found or None
        text = self.kubectl("get", kind, name, "-o", "json", "--ignore-not-found")
        return json.loads(text) if text else None

    def list(self, kind: str, selector: str = "") -> list[JsonObject]:
        found = read(self.namespace, kind, selector=selector) or json.loads(
            self.kubectl("get", kind, "-o", "json", *(("-l", selector) if selector else ()))
        )
        items: list[JsonObject] = found["items"]
        return items

    def apply(self, *objects: Mapping[str, object]) -> None:
        bundle = {"apiVersion": "v1", "kind": "List", "items": objects}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(bundle))

    def patch(self, kind: str, name: str, change: Mapping[str, object]) -> None:
        self.kubectl("patch", kind, name, "--type=merge", "-p", json.dumps(change))

    def execute(self, pod: str, *command: str, timeout_s: float = 60) -> str:
        return self.kubectl("exec", pod, "--", *command, timeout_s=timeout_s)


def run(command: tuple[str, ...], *, stdin: str | None = None, timeout_s: float) -> str:
    """Run a command and return its standard output.

    Raises:
        CommandFailedError: the exit code is not 0, or the command did not end in time.
    """
    try:
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise CommandFailedError(command, f"still ran after {timeout_s:.0f} s") from error
    if done.returncode != 0:
        raise CommandFailedError(command, done.stderr or done.stdout)
    return done.stdout


def eventually(what: str, probe: Callable[[], Value | None], timeout_s: float) -> Value:
    """Repeat ``probe`` until its answer is true, and return the answer.

    A timeout's message contains ``what`` and the last error.
    """
    deadline = time.monotonic() + timeout_s
    last: object = None
    while True:
        try:
            value = probe()
            if value:
                return value
            last = value
        except CommandFailedError as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"not within {timeout_s:.0f} s: {what} (last answer: {last})")
        time.sleep(POLL_S)


def condition(resource: JsonObject, kind: str) -> JsonObject:
    """Return a condition from an object's status, or an empty dict if it isn't there yet."""
    conditions: list[JsonObject] = resource.get("status", {}).get("conditions", [])
    return next((entry for entry in conditions if entry["type"] == kind), {})
