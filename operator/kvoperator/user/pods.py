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
    for pod in await tools.kube.list(PODS, metadata["namespace"]):
        if any(_has_secret(volume, metadata["name"]) for volume in pod["spec"].get("volumes") or ()):
            await tools.guard.confirm(is_harmless=True)
            with suppress(KubeError):  # this pod gets the Secret at the usual time
                await tools.kube.patch(PODS, metadata["namespace"], pod["metadata"]["name"], patch)


def _has_secret(volume: Manifest, name: str) -> bool:
    projected = (
        source.get("secret", {}).get("name") for source in volume.get("projected", {}).get("sources") or ()
    )
    return name in (volume.get("secret", {}).get("secretName"), *projected)
