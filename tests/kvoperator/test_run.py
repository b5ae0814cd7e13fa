"""The operator's process, with the real kopf."""

import asyncio
import contextlib
import getpass
import signal
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import test_utils, web
from kvoperator.clients.kube import CLUSTERS, SNAPSHOTS, Labels, Listing, Manifest, ResourceType, Trim
from kvoperator.clients.login import Configuration
from kvoperator.errors import KubeRefusedError
from kvoperator.model.names import API_VERSION, GROUP, VERSION
from kvoperator.runtime import kinds, run, watches
from kvoperator.runtime.settings import settings_from
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.folders import added_folder

ENVIRONMENT = {
    "KVOPERATOR_NODE_IMAGE": "n",
    "KVOPERATOR_AGENT_IMAGE": "a",
    "KVOPERATOR_HTTP_PORT": "0",
    "KVOPERATOR_WATCH_NAMESPACES": "apps,gone",
    "POD_NAME": "kvoperator-1",
}
VERSIONS = {"preferredVersion": {"version": VERSION}, "versions": [{"version": VERSION}]}
TYPE = {"singularName": "", "namespaced": True, "verbs": ["list", "watch", "patch"]}
ANSWERS = {
    "/api": {"versions": ["v1"]},
    "/api/v1": {"resources": [{**TYPE, "name": "namespaces", "kind": "Namespace"}]},
    "/apis": {"groups": [{"name": GROUP, **VERSIONS}]},
    f"/apis/{API_VERSION}": {
        "resources": [{**TYPE, "name": one.plural, "kind": one.kind} for one in (CLUSTERS, SNAPSHOTS)]
    },
}


class Kube(FakeKube):
    """Refuses to list the objects of a deleted namespace, because the operator has no Role there."""

    def __init__(self) -> None:
        super().__init__(time.time)
        self.kopf_watches: asyncio.Queue[str] = asyncio.Queue()

    async def list_all(
        self, resource: ResourceType, namespace: str | None, labels: Labels, trim: Trim = dict
    ) -> Listing:
        if namespace == "gone":
            raise KubeRefusedError(f"{resource.plural} is forbidden", code=403)
        return await super().list_all(resource, namespace, labels, trim)

    async def answer_kopf(self, request: web.BaseRequest) -> web.Response:
        """Show kopf no objects, and end each watch of KVClusters with an error."""
        if "watch" not in request.query:
            return web.json_response(ANSWERS.get(request.path, {"items": []}))
        if request.path.endswith(SNAPSHOTS.plural):
            await asyncio.Event().wait()
        self.kopf_watches.put_nowait(request.path)
        return web.json_response({"type": "ERROR", "object": {"code": 500}})

    async def close(self) -> None:
        pass


@contextlib.asynccontextmanager
async def running_operator(kube: Kube, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[None]:
    async def log_in() -> Configuration:
        return Configuration(host=str(server.make_url("")))

    monkeypatch.setattr(run, "log_in", log_in)
    monkeypatch.setattr(run, "KubeClient", lambda _configuration: kube)
    monkeypatch.setattr(watches, "_RESTART_S", 0)
    async with test_utils.RawTestServer(kube.answer_kopf) as server, asyncio.TaskGroup() as group:
        operator = group.create_task(run.run(settings_from(ENVIRONMENT)))
        yield
        signal.raise_signal(signal.SIGTERM)
    assert operator.result() == 0


async def test_a_user_without_a_name_can_run_the_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    """OpenShift gives each namespace its own user IDs, which /etc/passwd doesn't have."""

    def nobody() -> str:
        raise KeyError("getpwuid(): uid not found: 1000680000")

    monkeypatch.setattr(getpass, "getuser", nobody)
    async with running_operator(kube := Kube(), monkeypatch):
        await kube.kopf_watches.get()


async def test_after_an_error_kopf_watches_again_and_leaves_no_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    before = asyncio.all_tasks()
    async with running_operator(kube := Kube(), monkeypatch):
        for _ in range(3):
            await kube.kopf_watches.get()
    await asyncio.gather(*asyncio.all_tasks() - before, return_exceptions=True)


async def test_the_operator_serves_existing_clusters_although_another_namespace_is_gone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kube = Kube()
    manifest = {"apiVersion": CLUSTERS.api_version, "kind": CLUSTERS.kind, "spec": {}}
    kube.put(CLUSTERS, {**manifest, "metadata": {"name": "demo", "namespace": "apps"}})
    async with running_operator(kube, monkeypatch):
        while "status" not in (kube.find(CLUSTERS, "apps", "demo") or {}):
            assert await kube.kopf_watches.get() == CLUSTERS.path("apps")


NOTE_KIND = """
from kvoperator.base.kind import Kind
from kvoperator.clients.kube import ResourceType

NOTES = ResourceType("kvcluster.dev/v1beta1", "kvnotes", "KVNote")
MAPS = ResourceType("v1", "configmaps", "ConfigMap")
LABEL = "kvcluster.dev/note"


class Notes:
    def __init__(self, tools):
        self.tools = tools

    async def run_pass(self, namespace, name):
        cache = self.tools.cache
        note = await cache.get(NOTES, namespace, name)
        if note is not None and await cache.get(MAPS, namespace, name) is None:
            await self.tools.guard.confirm()
            metadata = {"name": name, "namespace": namespace, "labels": {LABEL: name}}
            data = note["spec"]
            await cache.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data})


KIND = Kind(resource=NOTES, make_reconciler=Notes, label=LABEL, watched={MAPS: {}})
"""


async def test_a_new_kind_is_one_folder_and_one_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The new kind keeps a ConfigMap for each KVNote. Only changes start its passes."""
    monkeypatch.setattr(kinds, "_FOLDERS", (*kinds._FOLDERS, "note"))
    kube = Kube()

    def write(name: str) -> None:
        manifest = {"apiVersion": API_VERSION, "kind": "KVNote", "spec": {"text": name}}
        kube.put(note.NOTES, {**manifest, "metadata": {"name": name, "namespace": "apps"}})

    async def config_map(name: str) -> Manifest:
        while (found := kube.find(note.MAPS, "apps", name)) is None:
            await kube.kopf_watches.get()
        assert found["data"] == {"text": name}
        return found

    with added_folder("kvoperator.note.kind", NOTE_KIND, tmp_path) as note:
        write("early")
        async with running_operator(kube, monkeypatch):
            kube.remove(note.MAPS, await config_map("early"))
            write("late")
            await config_map("early")
            await config_map("late")
