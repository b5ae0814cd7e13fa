"""A client of the API server that must not notice any fault: it makes calls and watches without a break."""

import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, eventually

PAUSE_S = 0.2
COUNTER = "counter"
FOLLOW = (
    *("get", "configmaps", f"--field-selector=metadata.name={COUNTER}"),
    *("--watch", "--output=jsonpath={.data.count}{'\\n'}"),
)
"""With a name in place of the selector, kubectl would miss a change between its first read and its watch."""


class Witness:
    """Counts up in a ConfigMap, reads it back and lists pods, while ``kubectl get -w`` watches it."""

    def __init__(self, kubernetes: Kubernetes, log: Path) -> None:
        self.failures: list[str] = []
        self.calls = 0
        self.slowest_s = 0.0
        self._kubernetes = kubernetes
        self._log = log
        self._count = 0
        self._is_over = threading.Event()
        self._calling = threading.Lock()
        self._thread = threading.Thread(target=self._run)
        self._watch: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self._kubernetes.apply(_counter(0))
        with self._log.open("wb") as log:
            command = ("kubectl", "--namespace", self._kubernetes.namespace, *FOLLOW)
            self._watch = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            eventually("the watch has shown the first count", self._shown, 60)
        except AssertionError:
            self._watch.kill()
            self._watch.wait()
            raise
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.end()
        if self._watch is not None:
            self._watch.kill()
            self._watch.wait()

    def end(self) -> None:
        """Stop making calls."""
        self._is_over.set()
        self._thread.join()

    @contextmanager
    def between_calls(self) -> Iterator[None]:
        """Make no calls during the block.

        If a member is killed after it received a write, that write fails at the API server, whatever the
        store is. etcd's client library must not repeat a write that may have succeeded.
        """
        with self._calling:
            yield

    def assert_calls(self, more: int = 5) -> None:
        """Wait until more rounds of calls have succeeded."""
        target = self._count + more
        eventually(f"{more} rounds of calls", lambda: self.failures or self._count >= target, 60)
        assert self.failures == []

    def assert_saw_everything(self) -> None:
        """Check that the watch is still the same one and has shown every count once, in order."""
        expected = [str(count) for count in range(self._count + 1)]
        eventually("the watch has shown the last count", lambda: self._shown()[-1:] == expected[-1:], 30)
        assert self._shown() == expected
        assert self._watch is not None
        assert self._watch.poll() is None

    def notes(self) -> str:
        return f"{self.calls} calls, the slowest {self.slowest_s:.1f} s"

    def _shown(self) -> list[str]:
        return self._log.read_text().splitlines()

    def _run(self) -> None:
        while not self._is_over.wait(PAUSE_S):
            with self._calling:
                if not all(self._call(call) for call in (self._count_up, self._read_back, self._list)):
                    return

    def _count_up(self) -> None:
        self._kubernetes.patch("configmap", COUNTER, {"data": {"count": str(self._count + 1)}})
        self._count += 1

    def _read_back(self) -> None:
        found = self._kubernetes.get("configmap", COUNTER)["data"]["count"]
        if found != str(self._count):
            raise CommandFailedError(("kubectl", "get"), f"{found} was read after {self._count} was written")

    def _list(self) -> None:
        self._kubernetes.list("pods")

    def _call(self, call: Callable[[], object]) -> bool:
        begun_s = time.monotonic()
        try:
            call()
        except CommandFailedError as error:
            self.failures.append(str(error))
        self.calls += 1
        self.slowest_s = max(self.slowest_s, time.monotonic() - begun_s)
        return not self.failures


def _counter(count: int) -> JsonObject:
    metadata = {"name": COUNTER}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"count": str(count)}}
