"""Requests to Kubernetes for the lanes that plan with ``single_pod``."""

from collections.abc import Mapping

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import resource_of
from kvoperator.clients.pod_state import PodState
from kvoperator.clients.warning_events import WarningEvent, latest_warnings, with_warning
from kvoperator.cluster.lanes.single_pod import Apply, Delete
from kvoperator.cluster.plan.decision import START_S, Context
from kvoperator.manifests.metadata import Manifest
from kvoperator.model.pod_life import PodLife

__all__ = ["apply_or_delete", "life_of", "recent_warnings"]


async def apply_or_delete(action: Apply | Delete, context: Context, tools: Tools) -> None:
    if isinstance(action, Apply):
        await tools.cache.apply(action.manifest, resource_version=action.version)
    else:
        resource = resource_of({"kind": action.kind})
        grace_s = 0 if action.is_forced else None
        await tools.cache.delete(
            resource, context.observed.namespace, action.name, uid=action.uid, grace_s=grace_s
        )


async def life_of(
    pod: Manifest | None, main: str, workload: Manifest, context: Context, tools: Tools
) -> PodLife:
    """Judge the StatefulSet's only pod. If that is missing, the result has no uid, and says why."""
    now_s, deadline_s = context.now_s, context.spec.progress_deadline_s
    life, uid = PodState(pod, main).life(), workload["metadata"]["uid"]
    refusal = None
    if workload["spec"]["replicas"] and not life.is_running:
        # Only Events say why a pod can't be created, or can't mount a volume.
        warnings = await recent_warnings(context, tools)
        life, refusal = with_warning(life, warnings), warnings[uid].message if pod is None else None
    is_stuck = tools.pods.is_creation_stuck(uid, refusal, now_s, deadline_s)
    if pod is None:
        return PodLife(message=refusal or "", detail=refusal or "", is_stuck=is_stuck)
    return await tools.pods.judge(life, tools.kube, now_s, deadline_s, owner_uid=context.observed.uid)


async def recent_warnings(context: Context, tools: Tools) -> Mapping[str, WarningEvent]:
    """The latest warning about each object of the namespace, by uid."""
    return await latest_warnings(tools.cache, context.observed.namespace, context.now_s - 30 * START_S)
