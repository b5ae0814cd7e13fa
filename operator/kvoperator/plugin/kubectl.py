"""Runs the user's kubectl. Objects are sent on standard input, to keep secrets off the command line."""

import json
import re
import subprocess
import sys
from dataclasses import dataclass, field, replace
from typing import Any, Final

from kvtools.ctl.session import CommandFailedError

from kvoperator.model.names import GROUP, PLUGIN_FIELD_MANAGER, VERSION

__all__ = ["CLUSTERS", "SNAPSHOTS", "USERS", "Json", "Kubectl", "KubectlError", "at"]

Json = dict[str, Any]

CLUSTERS: Final = f"kvclusters.{VERSION}.{GROUP}"
SNAPSHOTS: Final = f"kvsnapshots.{VERSION}.{GROUP}"
USERS: Final = f"kvusers.{VERSION}.{GROUP}"

_AS_PLUGIN: Final = f"--field-manager={PLUGIN_FIELD_MANAGER}"
"""The operator takes a KVCluster's spec away from this manager, so that no later apply conflicts with it."""
_SHOW_STDERR_AFTER_S: Final = 3.0
"""Show kubectl's stderr if it runs longer than this: a login plugin may be prompting the user."""
_LOG_LINE: Final = re.compile(r"[EWI]\d{4} [\d:.]+ +\d+ \S+\] ")


class KubectlError(CommandFailedError):
    """kubectl has failed. The text is its message."""

    @property
    def is_forbidden(self) -> bool:
        return "(Forbidden)" in str(self)


def at(value: Any, *path: str) -> Any:
    """The field at this path; None if it is missing."""
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


@dataclass
class Kubectl:
    options: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The values of kubectl's own options, such as ``namespace``."""
    is_quiet: bool = False
    """Never read from or write to the terminal."""

    def command(self, *arguments: str) -> list[str]:
        options = [f"--{name}={value}" for name, values in self.options.items() for value in values]
        return ["kubectl", *options, *arguments]

    def in_namespace(self, namespace: str) -> "Kubectl":
        return replace(self, options={**self.options, "namespace": (namespace,)})

    def pin_context(self) -> None:
        """Pin the current context, in case the user switches contexts while a command runs."""
        if "context" not in self.options:
            try:
                self.options["context"] = (self.run("config", "current-context").strip(),)
            except KubectlError:
                self.options["context"] = ()  # in a pod, kubectl needs none

    def run(self, *arguments: str, stdin: object = None) -> str:
        """Return kubectl's output. ``stdin`` is sent as JSON."""
        may_prompt = not self.is_quiet and sys.stdin is not None and sys.stdin.isatty()
        try:
            process = subprocess.Popen(
                self.command(*arguments),
                stdin=subprocess.PIPE if stdin is not None else None if may_prompt else subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
            )
        except FileNotFoundError:
            raise CommandFailedError("kubectl is not in PATH; this plugin needs it") from None
        with process:
            try:
                output, errors = self._wait(process, None if stdin is None else json.dumps(stdin).encode())
            finally:
                process.kill()
        if process.returncode:
            raise KubectlError(_message(errors.decode(errors="replace"), process.returncode))
        return output.decode(errors="replace")

    def _wait(self, process: "subprocess.Popen[bytes]", stdin_bytes: bytes | None) -> tuple[bytes, bytes]:
        if stdin_bytes is not None or self.is_quiet:
            return process.communicate(stdin_bytes)
        printed_bytes = 0
        while True:
            try:
                return process.communicate(timeout=_SHOW_STDERR_AFTER_S)
            except subprocess.TimeoutExpired as expired:
                errors = expired.stderr or b""
                print(errors[printed_bytes:].decode(errors="replace"), end="", file=sys.stderr, flush=True)
                printed_bytes = len(errors)

    def find(self, kind: str, name: str) -> Json | None:
        return next(iter(self.named(kind, name)), None)

    def named(self, kind: str, *names: str) -> list[Json]:
        """Get the objects with these names, skipping any that don't exist."""
        return (
            self._objects("get", "--output=json", "--ignore-not-found", "--", kind, *names) if names else []
        )

    def all(self, kind: str, *options: str) -> list[Json]:
        return self._objects("get", kind, "--output=json", *options)

    def create(self, manifest: Json, *options: str) -> Json:
        return self._objects("create", "--filename=-", "--output=json", _AS_PLUGIN, *options, stdin=manifest)[
            0
        ]

    def patch(self, kind: str, live: Json, change: Json) -> Json:
        """Merge-patch the object. The uid in the patch makes it fail if the object was recreated."""
        metadata = live["metadata"]
        patch = json.dumps({**change, "metadata": {**change.get("metadata", {}), "uid": metadata["uid"]}})
        options = ("--type=merge", "-p", patch, "--output=json", _AS_PLUGIN)
        return self._objects("patch", kind, metadata["name"], *options)[0]

    def _objects(self, *arguments: str, stdin: object = None) -> list[Json]:
        text = self.run(*arguments, stdin=stdin)
        if not text.strip():
            return []
        try:
            parsed = json.loads(text)
        except ValueError:
            raise KubectlError(f"the output of kubectl {arguments[0]} is not JSON") from None
        return list(parsed["items"]) if "items" in parsed else [parsed]


def _message(errors: str, code: int) -> str:
    lines = [line for line in errors.splitlines() if line.strip()]
    text = "\n".join([line for line in lines if not _LOG_LINE.match(line)] or lines[-1:])
    if re.search(r"doesn't have a resource type \"kv", text):
        return f"this Kubernetes doesn't know {GROUP}/{VERSION}; install or upgrade the operator"
    return text.removeprefix("error: ").removeprefix("Error from server ") or f"kubectl exited with {code}"
