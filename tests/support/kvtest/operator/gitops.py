"""Those who write a simulated KVCluster's annotations: a person with kubectl, and a controller like Flux."""

from collections.abc import Mapping

from kvoperator.clients.kube import CLUSTERS, Manifest
from kvtest.operator.world import NAME, NAMESPACE, World

__all__ = ["GitController", "is_ready_for_flux", "kubectl_annotate"]

_FLUX = "kustomize-controller"


def kubectl_annotate(world: World, name: str, value: str | None, manager: str = "kubectl-annotate") -> None:
    """As on the API server, setting the present value changes nothing, not even the field's manager."""
    if (live := _cluster(world)) and live["metadata"].get("annotations", {}).get(name) != value:
        _set(world, name, value, manager, "Update")


def is_ready_for_flux(obj: Manifest) -> bool:
    """The check of charts/kvcluster/files/flux-health.yaml."""
    status, generation = obj.get("status", {}), obj["metadata"]["generation"]
    holds = {one["type"]: one["status"] == "True" for one in status.get("conditions", ())}
    is_settled = status.get("settledGeneration") == generation and holds.get("Available", True)
    is_ready = is_settled or any(map(holds.get, ("Ready", "Hibernated", "Paused")))
    return status.get("observedGeneration") == generation and is_ready


class GitController:
    """Applies the annotations that are in Git, and removes those of kubectl, as a Kustomization does."""

    def __init__(self, world: World, annotations: Mapping[str, str] | None = None) -> None:
        self.world = world
        self.annotations = dict(annotations or {})

    def sync(self) -> None:
        live = _cluster(self.world)
        for entry in live["metadata"].get("managedFields", ()) if live else ():
            if entry["manager"].startswith(("kubectl", _FLUX)):
                for name in {key.removeprefix("f:") for key in _owned(entry)} - self.annotations.keys():
                    _set(self.world, name, None, _FLUX, "Apply")
        for name, value in self.annotations.items():
            _set(self.world, name, value, _FLUX, "Apply")


def _cluster(world: World) -> Manifest | None:
    return world.kube.find(CLUSTERS, NAMESPACE, NAME)


def _owned(entry: Manifest) -> Manifest:
    owned: Manifest = entry["fieldsV1"]["f:metadata"]["f:annotations"]
    return owned


def _set(world: World, name: str, value: str | None, manager: str, operation: str) -> None:
    def change(live: Manifest) -> None:
        annotations = live["metadata"].setdefault("annotations", {})
        annotations[name] = value
        if value is None:
            del annotations[name]

    def own(live: Manifest) -> None:
        entries = live["metadata"].setdefault("managedFields", [])
        if all(entry["manager"] != manager for entry in entries):
            fields: Manifest = {"f:metadata": {"f:annotations": {}}}
            entries.append({"manager": manager, "operation": operation, "fieldsV1": fields})
        for entry in entries:
            if entry["manager"] == manager:
                _owned(entry)[f"f:{name}"] = {}
            elif manager == _FLUX and entry["manager"].startswith("kubectl"):
                _owned(entry).pop(f"f:{name}", None)

    for step in (change,) if value is None else (change, own):
        if live := _cluster(world):
            world.kube.update(CLUSTERS, live, step)
