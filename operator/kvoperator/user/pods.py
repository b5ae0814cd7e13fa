"""Makes kubelets update a changed Secret at once in the pods that mount it."""

from contextlib import suppress

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import PODS, Manifest
from kvoperator.errors import KubeError
from kvoperator.model.names import ANNOTATION_SECRET_VERSION

__all__ = ["refresh_mounts"]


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
