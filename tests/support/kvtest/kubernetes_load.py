"""Load on a Kubernetes whose API server is replaced: writers, watches, and a rolling Deployment."""

import json
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

from kvtest.one_address import OneAddress
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.kube_client import Connection, JsonObject, ResourceWatch
from kvtest.waiting import wait_until

__all__ = ["Balancer", "Call", "Load", "version_of"]

CORE = "/api/v1/namespaces/default"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
COUNTERS = (f"{CORE}/configmaps", f"{CORE}/secrets")
TIMEOUT_S = 400.0
_MERGE = "application/merge-patch+json"
_REPLICAS = 4
_WRITERS = 2
"""For each kind of counter."""


def version_of(resource: JsonObject) -> int:
    return int(resource["metadata"]["resourceVersion"])


class Balancer(OneAddress):
    """The one address of all API servers. ``api`` is for its clients."""

    def __init__(self, first: ApiServer, directory: Path) -> None:
        super().__init__()
        self.current = first
        # A server's own folder is deleted when it stops.
        ca_file = shutil.copytree(first.ca_file.parent, directory / "pki") / first.ca_file.name
        url = f"https://127.0.0.1:{self.server_address[1]}"
        self.api = replace(first, url=url, ca_file=ca_file, directory=directory)

    def next_port(self) -> int:
        return urlsplit(self.current.url).port


@dataclass(frozen=True, slots=True)
class Call:
    begun_s: float
    took_s: float


@dataclass(slots=True)
class _Counters:
    """The objects of one kind that writers change, and what a watch has seen of them."""

    written: list[int] = field(default_factory=list)
    seen: list[JsonObject] = field(default_factory=list)
    objects: dict[int, JsonObject] = field(default_factory=dict)
    start: int = 0


class Load:
    """No request is repeated, so each failure fails the test."""

    def __init__(self, api: ApiServer) -> None:
        self.writes: list[Call] = []
        self.rollouts = 0
        self._counters = {path: _Counters() for path in COUNTERS}
        self._watches: dict[str, ResourceWatch] = {}
        self._api = api
        self._stack = ExitStack()
        self._failures: list[BaseException] = []
        self._is_running, self._is_over = threading.Event(), False
        self._using: dict[int, ApiServer | None] = {}

    def __enter__(self) -> Self:
        with Connection(self._api) as client:
            _ok(client.request("POST", DEPLOYMENTS, _deployment()))
            for path, counters in self._counters.items():
                for number in range(_WRITERS):
                    metadata = {"name": f"counter-{number}", "labels": {"is": "counter"}}
                    counters.objects[number] = _ok(client.request("POST", path, {"metadata": metadata}))
                counters.start = version_of(counters.objects[_WRITERS - 1])
        works = [partial(self._write, path, number) for path in COUNTERS for number in range(_WRITERS)]
        pool = self._stack.enter_context(ThreadPoolExecutor(len(works) + 1))
        self._using = dict.fromkeys(range(len(works) + 1))
        for number, work in enumerate([*works, self._roll]):
            pool.submit(self._repeat, number, work)
        self.use(self._api)
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._is_over = True
        self._stack.close()

    def use(self, api: ApiServer, paths: tuple[str, ...] = COUNTERS) -> None:
        """Go on with this server. The watches of ``paths`` resume from their last version."""
        self._api = api
        self._is_running.set()
        self.wait(lambda: all(one is api for one in self._using.values()), "all clients have moved")
        for path, counters in self._counters.items():
            if (old := self._watches.pop(path, None)) is not None:
                old.__exit__()
                counters.seen += old.events
            if path in paths:
                version = version_of(counters.seen[-1]["object"]) if counters.seen else counters.start
                watch = ResourceWatch(api, path, resourceVersion=version, labelSelector="is=counter")
                self._watches[path] = self._stack.enter_context(watch)

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._is_running.clear()
        self.wait(lambda: not any(self._using.values()), "all clients have stopped")
        yield
        self._is_running.set()

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        wait_until(lambda: bool(self._failures) or condition(), what=what, timeout_s=TIMEOUT_S)
        if self._failures:
            raise self._failures[0]

    def go_on(self, what: str, writes: int) -> None:
        """Wait until a whole rollout has begun and ended, and this many writes have succeeded."""
        rollouts, count = self.rollouts + 2, len(self.writes) + writes
        self.wait(lambda: self.rollouts >= rollouts and len(self.writes) >= count, what)

    def check_watches(self) -> int:
        """Check that the open watches have seen each write once and in order. Return how many there were."""
        for path, watch in self._watches.items():
            counters = self._counters[path]
            watch.wait_for(len(counters.written) - len(counters.seen), what=f"all events of {path}")
            events = [*counters.seen, *watch.events]
            assert [one for one in events if one["type"] != "MODIFIED"] == []
            assert [version_of(one["object"]) for one in events] == sorted(counters.written)
            assert not watch.is_over
        return sum(len(self._counters[path].written) for path in self._watches)

    def _repeat(self, number: int, work: Callable[[Connection], None]) -> None:
        try:
            while not self._is_over:
                if not self._is_running.wait(0.05):
                    continue
                api = self._using[number] = self._api
                with Connection(api) as client:
                    while api is self._api and self._is_running.is_set() and not self._is_over:
                        work(client)
                self._using[number] = None
        except Exception as error:
            self._failures.append(error)

    def _write(self, path: str, number: int, client: Connection) -> None:
        """The request names the version from the last answer, whichever server and store gave that."""
        counters, begun_s = self._counters[path], time.monotonic()
        body = counters.objects[number]
        body["metadata"]["annotations"] = {"after": body["metadata"]["resourceVersion"]}
        counters.objects[number] = _ok(client.request("PUT", f"{path}/counter-{number}", body))
        counters.written.append(version_of(counters.objects[number]))
        self.writes.append(Call(begun_s, time.monotonic() - begun_s))
        time.sleep(0.02)

    def _roll(self, client: Connection) -> None:
        """Play the kubelets, and begin the next rollout when one has ended."""
        ready = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
        for pod in _ok(client.get(f"{CORE}/pods"))["items"]:
            if pod["status"]["phase"] == "Pending":
                path = f"{CORE}/pods/{pod['metadata']['name']}/status"
                _ok(client.request("PATCH", path, ready, content_type=_MERGE), 404)
        live = _ok(client.get(f"{DEPLOYMENTS}/rolling"))
        status = live["status"]
        counts = {status.get(name) for name in ("replicas", "updatedReplicas", "availableReplicas")}
        if status.get("observedGeneration") == live["metadata"]["generation"] and counts == {_REPLICAS}:
            self.rollouts += 1
            template = {"metadata": {"annotations": {"rollout": str(self.rollouts)}}}
            change = {"spec": {"template": template}}
            _ok(client.request("PATCH", f"{DEPLOYMENTS}/rolling", change, content_type=_MERGE))
        time.sleep(0.2)


def _ok(answer: tuple[int, JsonObject], *others: int) -> JsonObject:
    assert answer[0] in (200, 201, *others), json.dumps(answer)
    return answer[1]


def _deployment() -> JsonObject:
    labels = {"app": "rolling"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "app"}]}}
    spec = {"replicas": _REPLICAS, "selector": {"matchLabels": labels}, "template": template}
    return {"metadata": {"name": "rolling"}, "spec": {**spec, "revisionHistoryLimit": 2}}
