"""Lets pods, PVCs and Jobs pass through the states that Kubernetes reports, at a `Pace`.

`Lifecycle.holds` stands before every simulated kubelet, and `Lifecycle.delays` before the volumes' driver.
The delays come from a generator of their own.
"""

import json
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final

from kvoperator.clients.kube import CLAIMS, JOBS, PODS, Manifest, ResourceType
from kvoperator.model import names
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.status import from_timestamp, to_timestamp
from kvtest.operator.pace import BRIEF, Pace, Span
from kvtest.operator.pod_states import starting_status, stopped_status

if TYPE_CHECKING:
    from kvtest.operator.world import World

__all__ = ["MISSING_VERSION", "NODES", "Lifecycle"]

NODES: Final = ResourceType("v1", "nodes", "Node")
MISSING_VERSION: Final = "missing"
"""No registry has this tag."""
_NO_ROOM: Final = "0/3 nodes are available: 3 Insufficient cpu."
_NO_ADDRESS: Final = "Failed to create pod sandbox: failed to assign an IP address to container"
_NO_DRIVER: Final = 'failed to provision volume: csinode.storage.k8s.io "new-node" not found'
_PULL_ERRORS: Final = ("pull QPS exceeded", "unexpected status: 503 Service Unavailable", "connection reset")
_START_ERRORS: Final = {
    "CreateContainerConfigError": "failed to sync secret cache: timed out waiting for the condition",
    "CreateContainerError": "context deadline exceeded",
    "RunContainerError": "failed to create containerd task: ttrpc: closed",
}
_RETRY_S: Final = (10, 15)
_WARNINGS_S: Final = 90
"""After this long, Kubernetes drops the warnings about a pull that keeps failing."""


@dataclass(slots=True)
class _Stage:
    name: str
    span: Span = (0, 0)
    state: Manifest | None = None
    """Of the pod's first container."""
    warning: tuple[str, str] | None = None
    until_s: float | None = None


@dataclass(slots=True)
class Lifecycle:
    random: random.Random
    pace: Pace = BRIEF
    starts: dict[str, list[_Stage]] = field(default_factory=dict)
    """The stages that each pod has yet to finish, by uid."""
    times_s: dict[tuple[str, ...], float] = field(default_factory=dict)
    """When something ends, by its name and the object's uid."""
    nodes: dict[str, str] = field(default_factory=dict)
    """Where each pod ran last, by name. A node that is still on its way is kept for the next pod."""
    images: set[tuple[str, str]] = field(default_factory=set)
    placed: set[str] = field(default_factory=set)
    """The PVCs for which the scheduler has chosen a node."""
    drained: set[str] = field(default_factory=set)
    """Names of pods whose successors need a new node."""
    attached: set[str] = field(default_factory=set)
    """Names of pods whose volumes are still attached to a lost node."""
    abandoned: set[str] = field(default_factory=set)
    """The uids of pods on lost nodes. They pass through no more states."""
    mounts: dict[str, tuple[str, str]] = field(default_factory=dict)
    """The name and uid of the pod that has last got each PVC. All volumes are ReadWriteOnce."""
    obstacle: Callable[[Manifest], bool] | None = None
    """It may hold up any pod for good."""

    def _is_over(self, world: "World", span: Span, *key: str) -> bool:
        """False when it is first asked."""
        if key not in self.times_s:
            self.times_s[key] = world.now_s + self.random.uniform(*span)
            return False
        return world.now_s >= self.times_s[key]

    def is_busy(self, world: "World") -> bool:
        """Whether a delay is still running."""
        stages = (stages[0].until_s or 0 for stages in self.starts.values() if stages)
        return any(world.now_s <= end_s < inf for end_s in (*self.times_s.values(), *stages))

    def _hiccups(self) -> bool:
        return self.random.random() < self.pace.hiccup_odds

    # -- pods ------------------------------------------------------------------

    def holds(self, world: "World", pod: Manifest) -> bool:
        """Report the state that the pod is passing through. Return False if the kubelet may go on."""
        return bool(self.obstacle and self.obstacle(pod)) or self.is_on_its_way(world, pod)

    def is_on_its_way(self, world: "World", pod: Manifest) -> bool:
        if pod["metadata"]["uid"] in self.abandoned:
            return False
        if "deletionTimestamp" in pod["metadata"]:
            return self._is_stopping(world, pod)
        if pod["status"]["phase"] in ("Failed", "Succeeded"):
            return False
        uid = pod["metadata"]["uid"]
        if uid not in self.starts:
            is_new = pod["status"]["phase"] == "Pending" and pod["status"].keys() <= {"phase", "conditions"}
            self.starts[uid] = self._stages(world, pod) if is_new else []
        stages = self.starts[uid]
        while stages:
            stage = stages[0]
            if stage.name == "volume":
                if not (self._has_volume(world, pod) and self._may_attach(world, pod)):
                    return True
            elif stage.until_s is None:
                stage.until_s = world.now_s + (inf if inf in stage.span else self.random.uniform(*stage.span))
                self.times_s["warnings", uid] = world.now_s + _WARNINGS_S * (stage.until_s == inf)
                self._enter(world, pod, stage)
                return True
            elif world.now_s < stage.until_s:
                if stage.until_s == inf and world.now_s < self.times_s["warnings", uid]:
                    world._warn(pod, "Failed", "Error: ImagePullBackOff")
                return True
            stages.pop(0)
        return False

    def _stages(self, world: "World", pod: Manifest) -> list[_Stage]:
        pace, name, spec = self.pace, pod["metadata"]["name"], pod["spec"]
        is_ordered = self.times_s.get(("node", name), 0) > world.now_s
        if not is_ordered and (name in self.drained or self.random.random() < pace.new_node_odds):
            self.drained.discard(name)
            self.times_s["node", name] = world.now_s + self.random.uniform(*pace.node_s)
            self.nodes[name] = f"node-{pod['metadata']['uid']}"
        node = self.nodes.setdefault(name, f"node-of-{name}")
        wait_s = 0 if world.has_scheduler else self.times_s.get(("node", name), 0) - world.now_s
        stages = [_Stage("node", (wait_s, wait_s))] if wait_s > 0 else []
        has_volume = any("persistentVolumeClaim" in one or "ephemeral" in one for one in _volumes(pod))
        stages += [_Stage("volume"), _Stage("attach", pace.attach_s if has_volume else (0, 0))]
        if name in self.attached:
            self.attached.discard(name)
            stages[-1] = _Stage("attach", (360, 360), warning=("FailedAttachVolume", "Multi-Attach error"))
        if self._hiccups():
            stages.append(_Stage("address", (10, 40), warning=("FailedCreatePodSandBox", _NO_ADDRESS)))
        first = (spec.get("initContainers") or spec["containers"])[0]
        stages += self._pull(
            node, first, "PodInitializing" if spec.get("initContainers") else "ContainerCreating"
        )
        if self._hiccups():
            stages.append(_Stage("start", _RETRY_S, _waiting(*self.random.choice([*_START_ERRORS.items()]))))
        if spec.get("initContainers"):
            return [*stages, _Stage("init", pace.init_s)]  # the restoring worlds report its end themselves
        is_late = pace.dns_s != (0, 0) and names.ordinal_of("demo", name) is not None
        return [*stages, _Stage("dns", pace.dns_s)] if is_late else stages

    def _pull(self, node: str, container: Manifest, waiting_reason: str) -> list[_Stage]:
        image = container.get("image", "")
        is_missing = image.endswith(f":{MISSING_VERSION}")
        if is_missing and container.get("imagePullPolicy") == "Never":
            return [_Stage("pull", (inf, inf), _waiting("ErrImageNeverPull", "not present"))]
        if not is_missing and ((node, image) in self.images or self.pace.pull_s == (0, 0)):
            return []
        self.images.add((node, image))
        if not (is_missing or self._hiccups()):
            # Older kubelets don't report the sandbox before the first pull has ended.
            return [_Stage("pull", self.pace.pull_s, self.random.choice([None, _waiting(waiting_reason)]))]
        error = "not found" if is_missing else self.random.choice(_PULL_ERRORS)
        # The kubelet reports nothing new while its second attempt runs.
        back_off = _waiting("ImagePullBackOff", f"Back-off pulling image {image}")
        return [
            _Stage("pull", _RETRY_S, _waiting("ErrImagePull", error), ("Failed", "Error: ErrImagePull")),
            _Stage("pull", (inf, inf) if is_missing else self.pace.pull_s, back_off),
        ]

    def _enter(self, world: "World", pod: Manifest, stage: _Stage) -> None:
        name = pod["metadata"]["name"]
        if stage.warning:
            world._warn(pod, *stage.warning)
        if stage.name == "node":
            refusal = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}
            _show(world, pod, {"phase": "Pending", "conditions": [{**refusal, "message": _NO_ROOM}]})
        elif stage.name == "dns":
            world._show_running(pod)
        else:
            state = (
                {"running": {"startedAt": to_timestamp(world.now_s)}} if stage.name == "init" else stage.state
            )
            _show(world, pod, starting_status(pod, world.now_s, state))
        if stage.name == "attach" and self.pace != BRIEF and not world.has_scheduler:
            self.bind(world, world.kube.find(PODS, pod["metadata"]["namespace"], name), self.nodes[name])

    def bind(self, world: "World", pod: Manifest, node: str) -> None:
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        world.kube.put(NODES, {"metadata": {"name": node, "namespace": ""}, "status": status})
        world.kube.update(PODS, pod, lambda live: live["spec"].update(nodeName=node))

    def _has_volume(self, world: "World", pod: Manifest) -> bool:
        """A volume is made once its pod has a node, and only then is the pod bound to that node."""
        name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        claims = [(one.get("persistentVolumeClaim") or {}).get("claimName", "") for one in _volumes(pod)]
        found = (world.kube.find(CLAIMS, namespace, one) for one in (*claims, f"{name}-trial") if one)
        pending = [claim for claim in found if claim and claim["status"]["phase"] == "Pending"]
        for claim in pending:
            if claim["metadata"]["uid"] not in self.placed and self._hiccups():
                world._warn(claim, "ProvisioningFailed", _NO_DRIVER)
            self.placed.add(claim["metadata"]["uid"])
        return not pending

    def _may_attach(self, world: "World", pod: Manifest) -> bool:
        """A volume stays on its node until its pod has ended. Only a pod with an affinity joins that one."""
        metadata, affinity = pod["metadata"], pod["spec"].get("affinity") or {}
        for claim in filter(None, (one.get("persistentVolumeClaim") for one in _volumes(pod))):
            name, uid = self.mounts.get(claim["claimName"], ("", ""))
            user = world.kube.find(PODS, metadata["namespace"], name) if name != metadata["name"] else None
            if (
                not user
                or user["metadata"]["uid"] != uid
                or user["status"]["phase"] in ("Succeeded", "Failed")
            ):
                self.mounts[claim["claimName"]] = metadata["name"], metadata["uid"]
            elif "podAffinity" not in affinity:
                if not pod["status"].get("containerStatuses"):
                    world._warn(
                        pod, "FailedAttachVolume", f"Multi-Attach error: the volume is used by {name}"
                    )
                    _show(world, pod, starting_status(pod, world.now_s))
                return False
        return True

    def _is_stopping(self, world: "World", pod: Manifest) -> bool:
        """The containers end at once. The object stays until the network and the volumes are released."""
        uid = pod["metadata"]["uid"]
        if not pod["status"].get("containerStatuses"):
            return False
        if ("stop", uid) not in self.times_s:
            if uid in world.processes:
                world._stop(uid)
            _show(world, pod, stopped_status(pod, world.now_s))
        return not self._is_over(world, self.pace.stop_s, "stop", uid)

    # -- PVCs ------------------------------------------------------------------

    def delays(self, world: "World", claim: Manifest) -> bool:
        """Report how far a new or growing volume has come. Return False if the driver may finish it."""
        uid, wanted = claim["metadata"]["uid"], claim["spec"]["resources"]["requests"]["storage"]
        if claim["status"]["phase"] == "Pending":
            if not claim["spec"].get("storageClassName"):
                return (
                    False  # the API server would have filled in the default class, as the simulation doesn't
                )
            is_placed = uid in self.placed or world.has_scheduler or self.pace == BRIEF
            return not is_placed or not self._is_over(world, self.pace.provision_s, "make", uid)
        capacity = claim["status"].get("capacity", {}).get("storage", wanted)
        if parse_quantity(capacity) >= parse_quantity(wanted):
            return False
        for kind, step in (
            ("Resizing", "ControllerResizeInProgress"),
            ("FileSystemResizePending", "NodeResizePending"),
        ):
            if not self._is_over(world, self.pace.grow_s, kind, uid, wanted):
                state = {"conditions": [{"type": kind, "status": "True"}]}
                state["allocatedResourceStatuses"] = {"storage": step}
                world.kube.update(CLAIMS, claim, lambda one, state=state: one["status"].update(state))
                return True
        return False

    def keeps(self, world: "World", claim: Manifest) -> bool:
        """Whether a deleted PVC that no pod uses is still there."""
        return not self._is_over(world, self.pace.claim_stop_s, "delete", claim["metadata"]["uid"])

    # -- the Jobs of KVSnapshots -------------------------------------------------

    def run_snapshot_jobs(self, world: "World", namespace: str) -> None:
        kube = world.kube
        for job in list(kube.all(JOBS, namespace)):
            metadata, name = job["metadata"], f"{job['metadata']['name']}-job-x"
            if names.LABEL_SNAPSHOT not in metadata.get("labels", {}) or job.get("status"):
                continue
            pod = kube.find(PODS, namespace, name)
            age_s = world.now_s - from_timestamp(metadata["creationTimestamp"])
            if age_s > job["spec"].get("activeDeadlineSeconds", inf):
                failed = {"type": "Failed", "status": "True", "reason": "DeadlineExceeded"}
                kube.update(JOBS, job, lambda one, failed=failed: one.update(status={"conditions": [failed]}))
                if pod is not None:
                    kube.remove(PODS, pod)
            elif pod is None:
                template, owners = job["spec"]["template"], [{"kind": "Job", "uid": metadata["uid"]}]
                own = {
                    **template["metadata"],
                    "name": name,
                    "namespace": namespace,
                    "ownerReferences": owners,
                }
                pod = {"apiVersion": "v1", "kind": "Pod", "metadata": own, "spec": template["spec"]}
                kube.put(PODS, {**pod, "status": {"phase": "Pending"}})
            elif pod["status"]["phase"] == "Succeeded":
                done = {"succeeded": 1, "conditions": [{"type": "Complete", "status": "True"}]}
                kube.update(JOBS, job, lambda one, done=done: one.update(status=done))
            elif pod["status"]["phase"] == "Failed":
                failed = {"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}
                kube.update(JOBS, job, lambda one, failed=failed: one.update(status={"conditions": [failed]}))
            elif not self.holds(world, pod):
                state, phase = {"running": {}}, "Running"
                if self._is_over(world, self.pace.init_s, "snapshot", metadata["uid"]):
                    result = json.dumps(
                        {"bytes": 4096, "sha256": "ab" * 32, "revision": 12, "clusterID": "c0ffee"}
                    )
                    state, phase = {"terminated": {"exitCode": 0, "message": result}}, "Succeeded"
                _show(
                    world, pod, {"phase": phase, "containerStatuses": [{"name": "snapshot", "state": state}]}
                )


def _waiting(reason: str, message: str = "") -> Manifest:
    return {"waiting": {"reason": reason, "message": message}}


def _volumes(pod: Manifest) -> list[Manifest]:
    return pod["spec"].get("volumes") or []


def _show(world: "World", pod: Manifest, status: Manifest) -> None:
    world.kube.update(PODS, pod, lambda one: one.update(status=status))
