"""Requests to Kubernetes for the lanes that plan with ``single_pod``."""

from collections.abc import Mapping
from contextlib import suppress

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import resource_of
from kvoperator.clients.warning_events import latest_warnings
from kvoperator.cluster.lanes.single_pod import Apply, Delete
from kvoperator.cluster.plan.decision import START_S, Context
from kvoperator.errors import KubeError
from kvoperator.manifests.metadata import Manifest

__all__ = ["apply_or_delete", "latest_warning", "recent_warnings"]


async def apply_or_delete(action: Apply | Delete, context: Context, tools: Tools) -> None:
    if isinstance(action, Apply):
        await tools.cache.apply(action.manifest, resource_version=action.version)
    else:
        resource = resource_of({"kind": action.kind})
        grace_s = 0 if action.is_forced else None
        await tools.cache.delete(
            resource, context.observed.namespace, action.name, uid=action.uid, grace_s=grace_s
        )


async def latest_warning(obj: Manifest, context: Context, tools: Tools) -> str:
    """The latest warning Event about the object, or "".

    Only Events say why a pod can't be created, or can't mount a volume.
    """
    return (await recent_warnings(context, tools)).get(obj["metadata"]["uid"], "")


async def recent_warnings(context: Context, tools: Tools) -> Mapping[str, str]:
    """The latest warning about each object of the namespace, by uid."""
    with suppress(KubeError):
        since_s = context.now_s - 30 * START_S
        return await latest_warnings(tools.cache, context.observed.namespace, since_s)
    return {}
