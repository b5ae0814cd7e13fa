"""kopf is the source of the three kinds' events, and lists make up for what it misses."""

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from kvoperator.clients.cache import Cache
from kvoperator.clients.feeds import HandledFeed
from kvoperator.clients.kube import CLUSTERS, SNAPSHOTS, USERS, Manifest, ResourceType
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.runtime import watches
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.fake_kube import FakeKube

SPECS = {
    CLUSTERS: {},
    USERS: {"clusterRef": {"name": "demo"}},
    SNAPSHOTS: {"clusterRef": {"name": "demo"}, "target": {"pvc": {"claimName": "a"}}},
}


def manifest(kind: ResourceType, namespace: str = "apps") -> Manifest:
    metadata = {"name": "demo", "namespace": namespace}
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, "spec": SPECS[kind]}


class Stage:
    def __init__(self, kube: KubeClient, namespace: str) -> None:
        self.kube, self.namespace = kube, namespace
        self.changed, self.starts = asyncio.Event(), asyncio.Semaphore(0)
        self.cache = Cache(kube, [namespace], handled=list(SPECS), on_change=lambda *_: self.changed.set())

    async def reported(self, kind: ResourceType, wanted: Manifest | None) -> None:
        def version(obj: Manifest | None) -> object:
            return obj and obj["metadata"]["resourceVersion"]

        while version(await self.cache.get(kind, self.namespace, "demo")) != version(wanted):
            self.changed.clear()
            await self.changed.wait()


@asynccontextmanager
async def watching(
    server: ApiServer, namespace: str, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Stage]:
    server.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    monkeypatch.setenv("KUBECONFIG", str(server.kubeconfig()))
    configuration = await log_in()
    stage = Stage(KubeClient(configuration), namespace)
    task = asyncio.create_task(
        watches.Watches(stage.cache, configuration, "test", stage.starts.release).run()
    )
    try:
        await stage.starts.acquire()
        yield stage
    finally:
        task.cancel()
        await asyncio.wait([task])
        await stage.kube.close()


@pytest.mark.outside
async def test_kopf_alone_reports_every_change(
    api_server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "_DELIVERY_S", 3600)  # no further list
    async with watching(api_server, namespace := "heard", monkeypatch) as stage:
        assert not SPECS.keys() & {kind for kind, _ in stage.cache.feeds}
        for kind in SPECS:
            await stage.reported(kind, await stage.kube.create(kind, namespace, manifest(kind, namespace)))
            live = await stage.kube.patch(kind, namespace, "demo", {"metadata": {"labels": {"a": "b"}}})
            await stage.reported(kind, live)
            assert not live["metadata"].keys() & {"annotations", "finalizers"}
            await stage.kube.delete(kind, namespace, "demo", uid=live["metadata"]["uid"])
            await stage.reported(kind, None)


@pytest.mark.outside
async def test_lists_replace_lost_events_and_restart_kopf(
    api_server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("_DELIVERY_S", "_RELIST_S", "_RESTART_S"):
        monkeypatch.setattr(watches, name, 0.2)
    monkeypatch.setattr(HandledFeed, "handle", lambda *_, **__: None)
    async with watching(api_server, namespace := "unheard", monkeypatch) as stage:
        live = await stage.kube.create(USERS, namespace, manifest(USERS, namespace))
        await stage.reported(USERS, live)
        await stage.starts.acquire()
        await stage.kube.delete(USERS, namespace, "demo", uid=live["metadata"]["uid"])
        await stage.reported(USERS, None)
        assert await stage.cache.list(USERS, namespace) == []


async def test_an_answer_that_overtakes_its_event_starts_a_pass_unless_only_the_status_is_new() -> None:
    kube, changed = FakeKube(lambda: 0.0), asyncio.Event()
    cache = Cache(kube, handled=[SNAPSHOTS], on_change=lambda *_: changed.set())
    await cache.handled[SNAPSHOTS, None].relist()
    await cache.create(SNAPSHOTS, "apps", manifest(SNAPSHOTS))
    assert changed.is_set()
    changed.clear()
    await cache.patch(SNAPSHOTS, "apps", "demo", {"status": {"phase": "Pending"}}, subresource="status")
    assert not changed.is_set()
    await kube.patch(SNAPSHOTS, "apps", "demo", {"metadata": {"labels": {"edited": "yes"}}})
    await cache.patch(SNAPSHOTS, "apps", "demo", {"status": {"phase": "Running"}}, subresource="status")
    assert changed.is_set()


async def test_no_late_event_or_answer_brings_a_deleted_object_back() -> None:
    kube = FakeKube(lambda: 0.0)
    feed = HandledFeed(kube, USERS, None, lambda *_: None)
    await feed.relist()
    created = copy.deepcopy(live := kube.put(USERS, manifest(USERS)))
    kube.remove(USERS, live)
    feed.handle(live, is_deleted=True)
    feed.learn(created)
    assert await feed.get(("apps", "demo")) is None
    await feed.relist()
    feed.handle(created, is_deleted=False)
    assert await feed.get(("apps", "demo")) is None


async def test_a_restored_kubernetes_needs_a_new_watch() -> None:
    kube = FakeKube(lambda: 0.0)
    feed, backup = HandledFeed(kube, USERS, None, lambda *_: None), copy.deepcopy(kube)
    feed.handle(kube.put(USERS, manifest(USERS)), is_deleted=False)
    await feed.relist()
    assert not feed.has_missed_events
    vars(kube).update(vars(backup))
    await feed.relist()
    assert feed.has_missed_events
    assert await feed.get(("apps", "demo")) is None
