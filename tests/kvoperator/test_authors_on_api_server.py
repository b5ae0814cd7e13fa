"""Whatever we write into a spec, its author's next apply works, and means what it says.

Each kind of write meets each way to apply a manifest, with the real operator, plugin, kubectl and helm.
"""

import asyncio
import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kvoperator.clients.kube import CLUSTERS
from kvoperator.cluster.plan.remedies import by_patch
from kvoperator.plugin import kubectl
from kvoperator.plugin.app import run
from kvtest.documents import ROOT
from kvtest.operator import advice
from kvtest.operator.apiserver import BINARIES, ApiServer, binaries_present, running_api_server
from kvtest.operator.appliers import APPLIERS, path_of
from kvtest.operator.installed import RefusedError, call, install_chart, operator_of
from kvtest.operator.mistakes import settled, the_cluster
from kvtest.operator.world import NAME, NAMESPACE
from kvtest.released.checkouts import unpack
from kvtest.waiting import wait_until

pytestmark = [
    pytest.mark.skipif(not binaries_present(), reason="needs the test cluster's tools"),
    pytest.mark.timeout(1200),
]

Manifest = dict[str, Any]
MERGE = "application/merge-patch+json"
ON, OFF = {"managed": True}, {"managed": False}
OPEN = {"tls": OFF, "auth": OFF}
OWN_TLS = {**OFF, "client": {"secretName": "c"}, "peer": {"secretName": "p"}}
NO_TLS = {**OFF, "allowPlaintext": True}
FOLLOW = {"endpoints": ["http://source.invalid:2379"]}
OLD_NAMES = {
    "podTemplate": {
        "nodeSelector": {"disk": "ssd"},
        "labels": {"a": "1"},
        "spec": {"priorityClassName": "p"},
    },
    "config": {
        "quotaBytes": "1Gi",
        "autoCompaction": {"mode": "Revision", "retention": "9"},
        "logLevel": "info",
    },
    "image": {"pullSecrets": ["login"], "repository": "r"},
}
# A field stays in each section, because all tools remove a section as a whole.
WITHOUT_THEM = {
    "podTemplate": {"spec": {"priorityClassName": "p"}},
    "config": {"logLevel": "info"},
    "image": {"repository": "r"},
}


def new_names(disk: str, quota: str, revisions: int) -> Manifest:
    pod = {"nodeSelector": {"disk": disk}, "priorityClassName": "p"}
    return {
        "podTemplate": {"metadata": {"labels": {"a": "1"}}, "spec": pod},
        "config": {"quota": quota, "autoCompaction": {"retentionRevisions": revisions}, "logLevel": "info"},
        "imagePullSecrets": [{"name": "login"}],
        "image": {"repository": "r"},
    }


def limits(**amounts: str) -> Manifest:
    return {"resources": {"limits": {"cpu": "1", **amounts}}}


# -- the writes of the plugin and of advice ----------------------------------------


def hibernate(server: ApiServer, cluster: Manifest) -> None:
    assert run(["hibernate", cluster["metadata"]["name"], "--yes", "--no-wait"]) == 0


def wake(server: ApiServer, cluster: Manifest) -> None:
    assert run(["wake", cluster["metadata"]["name"], "--no-wait"]) == 0


def promote(server: ApiServer, cluster: Manifest) -> None:
    report(server, cluster, {"follow": {"phase": "Following", "revision": 7}})
    assert run(["promote", cluster["metadata"]["name"], "--yes", "--no-wait"]) == 0


def advise(spec: Manifest) -> Callable[[ApiServer, Manifest], None]:
    def follow(server: ApiServer, cluster: Manifest) -> None:
        remedy = by_patch(SimpleNamespace(**cluster["metadata"]), "", spec)
        call(server, *shlex.split(remedy.command))

    return follow


async def securing_command() -> str:
    world = await settled()
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: [one["spec"].pop(name, 0) for name in OPEN])
    return (await advice.await_advice(world, "Open"))[0]["command"]


def secure(server: ApiServer, cluster: Manifest) -> None:
    place = f"{cluster['metadata']['name']} -n default"
    call(server, *shlex.split(asyncio.run(securing_command()).replace(f"{NAME} -n {NAMESPACE}", place)))


def report(server: ApiServer, cluster: Manifest, status: Manifest) -> None:
    code, answer = server.request("PATCH", f"{path_of(cluster)}/status", {"status": status}, MERGE)
    assert code == 200, answer


# -- the matrix --------------------------------------------------------------------


@dataclass(frozen=True)
class Story:
    first: Manifest
    """The author's spec before the write."""
    applies: Sequence[tuple[Manifest, Manifest]]
    """Each later spec of the author, and the sections that the stored spec then has. None means absent."""
    write: Callable[[ApiServer, Manifest], None] | None = None
    """None if the operator writes."""
    by_0_11: bool = False
    """The operator of 0.11.0 runs first."""
    is_created_by_plugin: bool = False
    status_before: Manifest | None = None
    status_after: Manifest | None = None


def exactly(spec: Manifest, *absent: str) -> tuple[Manifest, Manifest]:
    return spec, spec | dict.fromkeys(absent)


DEFAULTS = [({}, {"tls": ON, "auth": ON}), exactly({"tls": OWN_TLS}), exactly({"tls": NO_TLS})]
REMOVAL = exactly(WITHOUT_THEM, "imagePullSecrets")
RENAMING = [exactly(new_names("ssd", "1Gi", 9)), exactly(new_names("hdd", "2Gi", 8)), REMOVAL]
FIRST_QUOTA = {"logLevel": "info", "quota": "2Gi", "quotaCompaction": {"enabled": False}}
STORIES = {
    "defaults": Story({}, DEFAULTS),
    "defaults-of-0-11": Story({}, DEFAULTS, by_0_11=True),
    "rename": Story(OLD_NAMES, RENAMING),
    "rename-of-0-11": Story(OLD_NAMES, RENAMING, by_0_11=True),
    "rename-removed": Story(OLD_NAMES, [REMOVAL]),
    "first-quota": Story(
        {"config": {"logLevel": "info"}},
        [
            ({"config": {"logLevel": "info"}}, {"config": FIRST_QUOTA}),
            exactly({"config": FIRST_QUOTA | {"quota": "4Gi", "quotaCompaction": {"enabled": True}}}),
            exactly({"config": {"logLevel": "info"}}),
        ],
        status_before={"clusterID": "c0ffee"},
    ),
    "hibernate": Story(
        {}, [({}, {"hibernated": True}), exactly({"hibernated": False}), exactly({}, "hibernated")], hibernate
    ),
    "wake": Story({"hibernated": True}, [exactly({"hibernated": False}), exactly({}, "hibernated")], wake),
    "promote": Story(
        {"follow": FOLLOW},
        [({"follow": FOLLOW}, {"follow": FOLLOW | {"promote": "Switch"}}), exactly({}, "follow")],
        promote,
        status_after={"follow": {"phase": "Promoted"}},
    ),
    "restore": Story(
        {"tls": ON, "auth": ON, **limits(memory="1Gi")},
        [
            (limits(memory="1Gi"), {"tls": ON, "auth": ON}),
            exactly(limits(memory="2Gi")),
            exactly(limits()),
        ],
        is_created_by_plugin=True,
    ),
    "secure": Story({}, DEFAULTS, secure, status_before={"clusterID": "c0ffee"}),
    "advised-field": Story(
        limits(),
        [(limits(), limits(memory="2Gi")), exactly(limits(memory="3Gi")), exactly(limits())],
        advise({"resources": {"limits": {"memory": "2Gi"}}}),
    ),
    "advised-value": Story(
        limits(memory="1Gi"),
        [(limits(memory="1Gi"), {}), exactly(limits(memory="3Gi")), exactly(limits())],
        advise({"resources": {"limits": {"memory": "2Gi"}}}),
    ),
}
#: Helm 3 compares only its own manifests, which never had the new name. upgrade.md says to rename first.
IMPOSSIBLE = {"rename-removed-helm-3"}


@dataclass(frozen=True)
class Cell:
    name: str
    story: Story
    apply: Callable[[ApiServer, Manifest], None]
    first_apply: Callable[[ApiServer, Manifest], None] | None = None

    def manifest(self, spec: Manifest | None = None) -> Manifest:
        metadata = {"name": self.name, "namespace": "former" if self.story.by_0_11 else "default"}
        spec = {"replicas": 1, **(self.story.first if spec is None else spec)}
        return {
            "apiVersion": "kvcluster.dev/v1beta1",
            "kind": "KVCluster",
            "metadata": metadata,
            "spec": spec,
        }

    def create(self, server: ApiServer) -> None:
        if self.story.is_created_by_plugin:
            kubectl.Kubectl().create(self.manifest())
        else:
            (self.first_apply or self.apply)(server, self.manifest())
        if self.story.status_before:
            report(server, self.manifest(), self.story.status_before)

    def is_reconciled(self, server: ApiServer) -> bool:
        live = server.request("GET", path_of(self.manifest()))[1]
        return live.get("status", {}).get("observedGeneration") == live["metadata"]["generation"]

    def trouble(self, server: ApiServer) -> str:
        if self.story.status_after:
            report(server, self.manifest(), self.story.status_after)
        for number, (spec, wanted) in enumerate(self.story.applies, 1):
            try:
                self.apply(server, self.manifest(spec))
            except RefusedError as error:
                return f"apply {number} failed: {error}"
            stored = server.request("GET", path_of(self.manifest()))[1]["spec"]
            stored.get("tls", {}).pop("clientAuth", None)  # the CRD's default
            if (found := {name: stored.get(name) for name in wanted}) != wanted:
                return f"apply {number} left {found}"
        return ""


CELLS = [Cell(f"{name}-{way}", story, APPLIERS[way]) for name, story in STORIES.items() for way in APPLIERS]
_EDIT = exactly(new_names("ssd", "1Gi", 9) | {"image": {"repository": "other"}})
_NEW_TOOL = Story(OLD_NAMES, [RENAMING[0], _EDIT])
CELLS.append(Cell("rename-then-server-side", _NEW_TOOL, APPLIERS["server-side"], APPLIERS["kubectl"]))
#: CI has each story once, and a server-side apply wherever it doesn't test one of the other ways.
_SAMPLED_WAYS = {"defaults": "helm-4", "first-quota": "helm-3", "secure": "flux", "promote": "flux"}
_SAMPLE = {
    "rename-removed-kubectl",
    "rename-then-server-side",
    *(f"{name}-{_SAMPLED_WAYS.get(name, 'server-side')}" for name in STORIES),
}


@pytest.mark.parametrize(
    "cells",
    [
        pytest.param([cell for cell in CELLS if cell.name in _SAMPLE], id="sample"),
        pytest.param(CELLS, id="all", marks=pytest.mark.nightly),
    ],
)
def test_the_authors_next_apply_works(
    cells: list[Cell], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = [cell for cell in cells if cell.story.first is OLD_NAMES]

    def reconcile(checkout: Path, namespaces: str, some: list[Cell]) -> None:
        for cell in some:
            report(server, cell.manifest(), {"observedGeneration": None})
        monkeypatch.setenv("KVOPERATOR_WATCH_NAMESPACES", namespaces)
        with operator_of(checkout, login, tmp_path / "operator.log"):
            for cell in some:
                wait_until(lambda cell=cell: cell.is_reconciled(server), f"{cell.name} is reconciled")

    with running_api_server() as server:
        monkeypatch.setenv("KUBECONFIG", str(server.kubeconfig()))
        monkeypatch.setenv("KUBECACHEDIR", str(tmp_path / "cache"))
        monkeypatch.setenv("PATH", str(BINARIES), prepend=":")
        server.request("POST", "/api/v1/namespaces", {"metadata": {"name": "former"}})
        login = install_chart(server, checkout=unpack("ef515926", tmp_path))
        for cell in old:
            cell.create(server)
        call(server, "helm", "upgrade", "kvcluster", ROOT / "charts/kvcluster")
        path = "/apis/kvcluster.dev/v1alpha1/kvclusters"
        wait_until(lambda: server.request("GET", path)[0] == 404, "today's CRDs are served")
        for cell in cells:
            if cell not in old:
                cell.create(server)
            if cell.story.write:
                cell.story.write(server, cell.manifest())
        reconcile(unpack("dad3bbbc", tmp_path), "former", [cell for cell in cells if cell.story.by_0_11])
        reconcile(ROOT, "former,default", cells)
        failed = {cell.name: trouble for cell in cells if (trouble := cell.trouble(server))}
    report_lines = (f"{name}: {why.strip()}" for name, why in failed.items())
    assert failed.keys() == IMPOSSIBLE & {cell.name for cell in cells}, "\n".join(report_lines)
