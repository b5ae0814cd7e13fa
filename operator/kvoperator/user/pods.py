"""The pods that use a KVUser's Secret: gets a change to them, and finds those that started before it."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import PODS, Manifest
from kvoperator.errors import KubeError
from kvoperator.model.names import ANNOTATION_SECRET_VERSION
from kvoperator.model.status import from_timestamp, to_timestamp
from kvoperator.user.account import UserState
from kvoperator.user.secret import change_time

__all__ = ["refresh_mounts", "restart_advice", "stale_pods"]

_MAX_NAMED: Final = 10
_MAX_RELIST_S: Final = 3600.0


async def refresh_mounts(tools: Tools, secret: Manifest) -> None:
    """Annotate each pod that mounts the Secret.

    A kubelet updates a pod's volumes when the pod changes, and otherwise only after a minute or more.
    """
    metadata = secret["metadata"]
    patch = {"metadata": {"annotations": {ANNOTATION_SECRET_VERSION: metadata["resourceVersion"]}}}
    pods, _ = await tools.kube.list_all(
        PODS, metadata["namespace"], {}, lambda pod: _name_if_it_mounts(pod, metadata["name"])
    )
    for pod in filter(None, pods):
        await tools.guard.confirm(is_harmless=True)
        with suppress(KubeError):  # this pod gets the Secret at the usual time
            await tools.kube.patch(PODS, metadata["namespace"], pod["name"], patch)


def _name_if_it_mounts(pod: Manifest, secret: str) -> Manifest:
    """The namespace may have many large pods, and one above the operator's limit has no spec."""
    volumes = pod.get("spec", {}).get("volumes") or ()
    return {"name": pod["metadata"]["name"]} if any(_has_secret(one, secret) for one in volumes) else {}


def _has_secret(volume: Manifest, name: str) -> bool:
    projected = (
        source.get("secret", {}).get("name") for source in volume.get("projected", {}).get("sources") or ()
    )
    return name in (volume.get("secret", {}).get("secretName"), *projected)


async def stale_pods(tools: Tools, user: Manifest, secret: Manifest, state: UserState) -> Manifest:
    """The status fields that name the pods which are older than the credentials.

    A list of pods is costly, and programs that reload their files never need a restart. So the lists get
    rarer as the change ages, and end when one finds no such pod.
    """
    status, now_s, changed_s = user.get("status") or {}, tools.clock(), change_time(secret)
    pods, known_s = status.get("stalePods"), from_timestamp(status.get("credentialsChangeTime"))
    is_due = now_s - state.pods_listed_s >= min((now_s - changed_s) / 5, _MAX_RELIST_S)
    if changed_s != known_s or (pods and is_due):
        with suppress(KubeError):  # the rest of the status matters more, and the next pass tries again
            pods, known_s = await _started_before(tools, secret, changed_s), changed_s
            state.pods_listed_s = now_s
    return {"stalePods": pods or None, "credentialsChangeTime": to_timestamp(known_s) if known_s else None}


def restart_advice(status: Manifest) -> str:
    """The end of the status message."""
    if not status["stalePods"]:
        return ""
    return (
        f". The credentials changed at {status['credentialsChangeTime']}. Restart these older pods, unless "
        f"they reload the Secret: {', '.join(status['stalePods'])}"
    )


async def _started_before(tools: Tools, secret: Manifest, changed_s: float) -> list[str]:
    """The first few pods with a container that has used the Secret since before ``changed_s``."""
    metadata = secret["metadata"]

    def name_if_older(pod: Manifest) -> Manifest:
        is_older = any(0 < started_s < changed_s for started_s in _start_times(pod, metadata["name"]))
        return {"name": pod["metadata"]["name"]} if is_older else {}

    pods, _ = await tools.kube.list_all(PODS, metadata["namespace"], {}, name_if_older)
    return sorted(pod["name"] for pod in pods if pod)[:_MAX_NAMED]


def _start_times(pod: Manifest, secret: str) -> Iterator[float]:
    """When each container that reads the Secret was started; 0 if it doesn't run."""
    spec, status = pod.get("spec", {}), pod.get("status", {})
    volumes = {volume.get("name") for volume in spec.get("volumes") or () if _has_secret(volume, secret)}
    states = {
        one.get("name"): one.get("state", {})
        for one in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    }
    for container in (*spec.get("initContainers", ()), *spec.get("containers", ())):
        is_mounted = any(mount.get("name") in volumes for mount in container.get("volumeMounts", ()))
        if is_mounted or _has_variables_from(container, secret):
            yield from_timestamp(states.get(container.get("name"), {}).get("running", {}).get("startedAt"))


def _has_variables_from(container: Manifest, secret: str) -> bool:
    references = [source.get("secretRef", {}) for source in container.get("envFrom", ())]
    references += (one.get("valueFrom", {}).get("secretKeyRef", {}) for one in container.get("env", ()))
    return any(reference.get("name") == secret for reference in references)
