"""The ways in which a pod, a volume or a request fails for good, as Kubernetes shows them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kvoperator.clients.kube import CLAIMS, JOBS, PODS, STATEFUL_SETS, Manifest, ResourceType
from kvoperator.model.status import from_timestamp, to_timestamp
from kvtest.operator.pod_states import conditions_of, starting_status
from kvtest.operator.world import NAMESPACE, World

__all__ = ["CAUSES", "CORRECTION", "MENDED_BY_SPEC", "Obstacle"]

CAUSES: Final = {
    "unscheduled": "Insufficient cpu",
    "unpulled": "ImagePullBackOff",
    "unattached": "AttachVolume.Attach failed",
    "no-sandbox": "Failed to create pod sandbox",
    "native-sidecar": "container mesh",
    "sidecar": "container mesh",
    "evicted": "low on resource",
    "unstoppable": "doesn't stop",
    "pod-refused": "denied the request",
    "request-refused": "a policy refuses",
}
"""Each kind of obstacle, and the words by which a status must name it."""
MENDED_BY_SPEC: Final = (
    "unscheduled",
    "unpulled",
    "no-sandbox",
    "native-sidecar",
    "sidecar",
    "evicted",
    "pod-refused",
)
CORRECTION: Final = {"podTemplate": {"metadata": {"annotations": {"corrected": "true"}}}}
_EVICTED_AFTER_S: Final = 60
_WRITES: Final = [
    (verb, resource.plural)
    for verb in ("apply", "create", "delete")
    for resource in (STATEFUL_SETS, PODS, CLAIMS, JOBS)
]


@dataclass
class Obstacle:
    """It stands before the kubelets and the creation of pods, from `begin` until `end`."""

    world: World
    kind: str
    hits: Callable[[str], bool]
    """Whether it applies to the pods of this name."""
    spared: int = 0
    """So many pods pass before it begins."""
    is_on: bool = False
    _passed: set[str] = field(default_factory=set)
    _volumes: dict[str, str] = field(default_factory=dict)
    """The volume that can't be attached, by the name of its pod. Another one works."""

    def begin(self) -> None:
        world, self.is_on = self.world, True
        if self.kind != "unstoppable":
            self._passed = {pod["metadata"]["uid"] for pod in self._pods()}
        self._put = world.kube.put
        world.kube.put, world.lifecycle.obstacle = self._admit, self._holds
        if self.kind == "request-refused" and not self.spared:
            world.forbidden = dict.fromkeys(_WRITES, 403)

    def end(self) -> None:
        self.is_on, self.world.forbidden = False, {}
        for pod in self._pods():  # the simulated kubelets know no sidecars
            if (inits := pod["spec"].get("initContainers")) and inits[0]["name"] == "mesh":
                self.world.kube.update(PODS, pod, lambda live: live["spec"]["initContainers"].pop(0))
        for pod in self._pods():
            if pod["status"]["phase"] == "Pending" and self.kind == "evicted":
                self.world.kube.update(PODS, pod, lambda live: live.update(status={"phase": "Pending"}))

    def _pods(self) -> list[Manifest]:
        return [obj for (plural, _, _), obj in self.world.kube._objects.items() if plural == PODS.plural]

    def _applies(self, pod: Manifest) -> bool:
        metadata = pod["metadata"]
        is_corrected = self.kind in MENDED_BY_SPEC and "corrected" in (metadata.get("annotations") or {})
        if not self.is_on or is_corrected or metadata.get("uid") in self._passed:
            return False
        if self.spared and self.hits(metadata["name"]):
            self.spared -= 1
            self._passed.add(metadata.get("uid", ""))
            return False
        return self.hits(metadata["name"])

    def _admit(self, resource: ResourceType, manifest: Manifest) -> Manifest:
        world, kube, name = self.world, self.world.kube, manifest["metadata"]["name"]
        if self.kind == "request-refused" and resource is PODS and self._applies(manifest):
            world.forbidden = dict.fromkeys(_WRITES, 403)
        if (
            resource is CLAIMS
            and name.endswith("-trial")
            and not kube.find(PODS, NAMESPACE, name.removesuffix("-trial"))
        ):
            return manifest  # an ephemeral volume is made for a pod
        self._passed.discard("")
        if not (self.kind == "pod-refused" and resource is PODS and self._applies(manifest)):
            return self._put(resource, manifest)
        uid = manifest["metadata"]["ownerReferences"][0]["uid"]
        owners = (*kube.all(STATEFUL_SETS, NAMESPACE), *kube.all(JOBS, NAMESPACE))
        owner = next(one for one in owners if one["metadata"]["uid"] == uid)
        world._warn(owner, "FailedCreate", 'admission webhook "policy.example.com" denied the request')
        return manifest

    def _holds(self, pod: Manifest) -> bool:
        is_deleted = "deletionTimestamp" in pod["metadata"]
        if self.kind.endswith("refused") or is_deleted != (self.kind == "unstoppable"):
            return False
        if pod["status"]["phase"] in ("Failed", "Succeeded") or not self._applies(pod):
            return False
        return getattr(self, f"_{self.kind.replace('-', '_')}")(pod) is not False

    def _show(self, pod: Manifest, status: Manifest) -> None:
        if "nodeName" not in pod["spec"] and self.kind != "unscheduled":
            self.world.lifecycle.bind(self.world, pod, f"node-of-{pod['metadata']['name']}")
        self.world.kube.update(PODS, pod, lambda live: live.update(status=status))

    def _warn(self, pod: Manifest, reason: str, message: str, *, for_s: float = 1e9) -> None:
        if self.world.now_s - from_timestamp(pod["metadata"]["creationTimestamp"]) <= for_s:
            self.world._warn(pod, reason, message)

    def _unscheduled(self, pod: Manifest) -> None:
        refusal = {
            "type": "PodScheduled",
            "status": "False",
            "message": "0/3 nodes are available: 3 Insufficient cpu.",
        }
        self._show(pod, {"phase": "Pending", "conditions": [refusal]})

    def _unpulled(self, pod: Manifest) -> None:
        self._show(pod, starting_status(pod, self.world.now_s, {"waiting": {"reason": "ImagePullBackOff"}}))
        self._warn(pod, "Failed", "Error: ImagePullBackOff", for_s=120)

    def _unattached(self, pod: Manifest) -> bool:
        name = pod["metadata"]["name"]
        claim = self.world.kube.find(CLAIMS, NAMESPACE, f"data-{name}")
        volume = claim["metadata"]["uid"] if claim else name
        if self._volumes.setdefault(name, volume) != volume:
            return False
        self._show(pod, starting_status(pod, self.world.now_s))
        self._warn(pod, "FailedAttachVolume", "AttachVolume.Attach failed for volume: DeadlineExceeded")
        return True

    def _no_sandbox(self, pod: Manifest) -> None:
        self._show(pod, starting_status(pod, self.world.now_s))
        self._warn(pod, "FailedCreatePodSandBox", "Failed to create pod sandbox: the network is unknown")

    def _native_sidecar(self, pod: Manifest) -> None:
        """An injected sidecar never passes its startup probe, so no later container starts."""
        sidecar = {"name": "mesh", "restartPolicy": "Always"}
        inits = [sidecar, *(pod["spec"].get("initContainers") or ())]
        running = {"running": {"startedAt": pod["metadata"]["creationTimestamp"]}}
        if sidecar not in (pod["spec"].get("initContainers") or ()):
            self.world.kube.update(PODS, pod, lambda live: live["spec"].update(initContainers=inits))
            status = starting_status(
                {**pod, "spec": {**pod["spec"], "initContainers": inits}}, self.world.now_s, running
            )
            self._show(pod, status)

    def _sidecar(self, pod: Manifest) -> bool:
        """The member runs, but an injected container beside it doesn't, so the pod never gets ready."""
        world, name = self.world, pod["metadata"]["name"]
        if not name.removeprefix("demo-").isdecimal():
            return False
        if world.lifecycle.is_on_its_way(world, pod):
            return True
        world.run_kubelet(pod)
        status = dict(world.kube.find(PODS, NAMESPACE, name)["status"])
        if status["phase"] == "Running":
            sidecar = {"name": "mesh", "ready": False, "state": {"waiting": {"reason": "ErrImageNeverPull"}}}
            status["containerStatuses"] = [status["containerStatuses"][0], sidecar]
            status["conditions"] = conditions_of(
                pod, world.now_s, Ready=False, PodReadyToStartContainers=True
            )
            self._show(pod, status)
        return True

    def _evicted(self, pod: Manifest) -> None:
        """Its first container runs for a while, and gets no work done."""
        created, now_s = pod["metadata"]["creationTimestamp"], self.world.now_s
        status = starting_status(pod, now_s, {"running": {"startedAt": created}})
        if now_s - from_timestamp(created) >= _EVICTED_AFTER_S:
            status = starting_status(
                pod, now_s, {"terminated": {"exitCode": 137, "finishedAt": to_timestamp(now_s)}}
            )
            status |= {
                "phase": "Failed",
                "reason": "Evicted",
                "message": "The node was low on resource: memory.",
            }
        self._show(pod, status)

    def _unstoppable(self, pod: Manifest) -> bool:
        """Its process is frozen in a call to its volume, and survives SIGKILL. The node is Ready."""
        if not pod["status"].get("containerStatuses"):
            return False
        self.world._stop(pod["metadata"]["uid"])
        conditions = conditions_of(pod, self.world.now_s, Ready=False, ContainersReady=False)
        self._show(pod, {**pod["status"], "conditions": conditions})
        return True
