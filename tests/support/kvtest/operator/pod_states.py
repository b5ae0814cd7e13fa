"""The statuses that a kubelet reports while a pod starts and stops, and the list of all simulated states."""

from collections.abc import Iterator
from typing import Final

from kvoperator.clients.kube import Manifest
from kvoperator.model.status import to_timestamp

__all__ = ["SIMULATED_STATES", "conditions_of", "starting_status", "states_of", "stopped_status"]

SIMULATED_STATES: Final = frozenset(
    {
        *(f"Pod {phase}" for phase in ("Pending", "Running", "Succeeded", "Failed")),
        *(f"PersistentVolumeClaim {phase}" for phase in ("Pending", "Bound")),
        "ContainerCreating",
        "PodInitializing",
        "CrashLoopBackOff",
        "CreateContainerConfigError",
        "CreateContainerError",
        "ErrImageNeverPull",
        "ErrImagePull",
        "ImagePullBackOff",
        "RunContainerError",
    }
)
"""`test_slow_cloud.py` checks that the simulation produces each. The end-to-end tests fail on any other."""


def states_of(obj: Manifest) -> Iterator[str]:
    """The phase of a pod or PVC, and the reasons for which its containers wait."""
    status = obj.get("status") or {}
    if phase := status.get("phase"):
        yield f"{obj['kind']} {phase}"
    for container in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        if reason := (container["state"].get("waiting") or {}).get("reason"):
            yield reason


def conditions_of(pod: Manifest, now_s: float, **wanted: bool) -> list[Manifest]:
    """These conditions, each with the time since which it has had its status."""
    present = {(one["type"], one["status"]): one for one in pod["status"].get("conditions", ())}
    return [
        present.get((kind, str(holds)))
        or {"type": kind, "status": str(holds), "lastTransitionTime": to_timestamp(now_s)}
        for kind, holds in wanted.items()
    ]


def starting_status(pod: Manifest, now_s: float, first: Manifest | None = None) -> Manifest:
    """The status of a pod on a node. All containers wait, except that the first may have another state.

    Without such a state, the pod still waits for its volumes or its network.
    """
    inits, mains = pod["spec"].get("initContainers") or [], pod["spec"]["containers"]
    waiting = {"waiting": {"reason": "PodInitializing" if inits else "ContainerCreating"}}
    states = [
        {"name": one["name"], "image": one.get("image", ""), "state": waiting} for one in (*inits, *mains)
    ]
    states[0]["state"] = first or waiting
    return {
        "phase": "Pending",
        "conditions": conditions_of(pod, now_s, Ready=False, PodReadyToStartContainers=first is not None),
        "initContainerStatuses": states[: len(inits)],
        "containerStatuses": states[len(inits) :],
    }


def stopped_status(pod: Manifest, now_s: float) -> Manifest:
    """A member ends well, and an init container is killed. One that never began stays as it is."""
    stamp, status = to_timestamp(now_s), {}
    for key, code in ("initContainerStatuses", 143), ("containerStatuses", 0):
        ended = {"state": {"terminated": {"exitCode": code, "finishedAt": stamp}}}
        status[key] = [
            one | ended if "running" in one["state"] else one for one in pod["status"].get(key, ())
        ]
    has_run = pod["status"]["phase"] in ("Running", "Succeeded")
    unready = {
        "status": "False",
        "reason": "PodCompleted" if has_run else "PodFailed",
        "lastTransitionTime": stamp,
    }
    conditions = [{"type": kind, **unready} for kind in ("Ready", "ContainersReady")]
    return {"phase": "Succeeded" if has_run else "Failed", "conditions": conditions, **status}
