"""The operator's flows: the cluster before each, the step that begins it, and what holds at its end."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from kvoperator.clients.kube import CLAIMS, PODS, SNAPSHOTS
from kvoperator.model import names
from kvtest.operator.mistakes import annotate, storage_classes
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.world import NAMESPACE

__all__ = ["FLOWS", "STORAGE", "Flow", "snapshot_status"]

STORAGE: Final = {"size": "1Gi", "storageClassName": "standard"}
_PVC: Final = {"pvc": {"claimName": "backups"}}
_Step = Callable[[RestoringWorld], object]


@dataclass(frozen=True, kw_only=True)
class Flow:
    is_done: _Step
    """For an edit, this means that it is in effect."""
    victim: str
    """A pod that it needs."""
    edit: dict[str, Any] | None = None
    begin: _Step = lambda _: None
    prepare: _Step | None = None
    """Two minutes pass after this."""
    spec: dict[str, Any] = field(default_factory=dict)
    replicas: int = 3
    is_new: bool = False


def snapshot_status(world: RestoringWorld) -> dict[str, Any]:
    return (world.kube.find(SNAPSHOTS, NAMESPACE, "s") or {}).get("status", {})


def _has_voters(count: int) -> _Step:
    return lambda world: len(world.voters()) == count and world.has_quorum()


def _is_upgraded(world: RestoringWorld) -> bool:
    return all(
        pod["spec"]["containers"][0]["image"].endswith(":2") for pod in world.kube.all(PODS, NAMESPACE)
    )


def _is_replaced(world: RestoringWorld) -> bool:
    return bool(world.cluster.removed) and len(world.voters()) == 3


def _damage_all_but_one(world: RestoringWorld) -> None:
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        if pod["metadata"]["name"] != "demo-1":
            world._stop(pod["metadata"]["uid"])
            world.disks[world.claim_of(pod)["metadata"]["uid"]].is_damaged = True


def _lose_volumes(world: RestoringWorld) -> None:
    for resource in CLAIMS, PODS:
        for one in list(world.kube.all(resource, NAMESPACE)):
            world.kube.remove(resource, one)
    world.processes.clear()
    world.disks.clear()


def _ask_for_snapshot(world: RestoringWorld) -> None:
    head = {"apiVersion": SNAPSHOTS.api_version, "kind": SNAPSHOTS.kind}
    spec = {"clusterRef": {"name": "demo"}, "target": _PVC, "activeDeadlineSeconds": 900}
    world.kube.put(SNAPSHOTS, {**head, "metadata": {"name": "s", "namespace": NAMESPACE}, "spec": spec})


def _has_class(world: RestoringWorld) -> bool:
    return set(storage_classes(world).values()) == {"fast"}


FLOWS: Final = {
    "create": Flow(is_new=True, victim="demo-1", is_done=_has_voters(3)),
    "scale-out": Flow(edit={"replicas": 5}, victim="demo-4", is_done=_has_voters(5)),
    "scale-in": Flow(replicas=5, edit={"replicas": 3}, victim="demo-4", is_done=_has_voters(3)),
    "upgrade": Flow(edit={"version": "2"}, victim="demo-1", is_done=_is_upgraded),
    "upgrade-1": Flow(replicas=1, edit={"version": "2"}, victim="demo-0", is_done=_is_upgraded),
    "replace": Flow(
        begin=lambda world: annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1"),
        victim="demo-1",
        is_done=_is_replaced,
    ),
    "recover": Flow(
        prepare=_damage_all_but_one,
        begin=lambda world: annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-1"),
        victim="demo-2",
        is_done=lambda world: world.cluster.given_up and len(world.voters()) == 3,
    ),
    "restore": Flow(
        spec={"backup": {"continuous": True, "target": _PVC}},
        begin=RestoringWorld.ask_for_restore,
        victim="demo-0",
        is_done=lambda world: world.swaps,
    ),
    "auto-restore": Flow(
        spec={"backup": {"continuous": True, "autoRestore": True, "target": _PVC}},
        begin=_lose_volumes,
        victim="demo-1",
        is_done=lambda world: world.swaps,
    ),
    "storage": Flow(
        edit={"storage": {**STORAGE, "storageClassName": "fast"}}, victim="demo-1", is_done=_has_class
    ),
    "wake": Flow(
        prepare=lambda world: world.change_spec({"hibernated": True}),
        edit={"hibernated": False},
        victim="demo-1",
        is_done=RestoringWorld.has_quorum,
    ),
    "hibernate": Flow(
        edit={"hibernated": True},
        victim="demo-1",
        is_done=lambda world: not list(world.kube.all(PODS, NAMESPACE)),
    ),
    "readers": Flow(
        spec={"readers": 2},
        edit={"readers": 3, "version": "2"},
        victim="demo-reader-1",
        is_done=lambda world: not world.readers.unmet_promise(world),
    ),
    "snapshot": Flow(
        spec={"upgrade": {"snapshotTarget": _PVC}},
        begin=_ask_for_snapshot,
        victim="s-job-x",
        is_done=lambda world: snapshot_status(world).get("phase") == "Succeeded",
    ),
}
