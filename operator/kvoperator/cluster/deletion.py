"""One pass over a KVCluster that is being deleted."""

import logging
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLUSTERS, Manifest
from kvoperator.cluster.act import act
from kvoperator.cluster.execute import RETRY_CONFLICT_S, RETRY_UNAVAILABLE_S, key_of
from kvoperator.cluster.memory import PassHistory
from kvoperator.cluster.metadata import finalizers_of, patch_metadata
from kvoperator.cluster.observe import observe_objects
from kvoperator.cluster.plan.deletion import plan_deletion
from kvoperator.errors import KubeError
from kvoperator.model.actions import describe
from kvoperator.model.names import FINALIZER
from kvoperator.model.reading import SpecError
from kvoperator.model.spec import ClusterSpec, parse_cluster_spec

__all__ = ["continue_deletion"]

logger = logging.getLogger(__name__)

_DELETE_LIMIT_S: Final = 300.0
"""Seconds after which the operator stops deleting the cluster's objects. An Event names the next step."""

_ORPHAN_FINALIZER: Final = "orphan"
"""Set by `kubectl delete --cascade=orphan`, until Kubernetes has removed the owner from all dependents."""


async def continue_deletion(tools: Tools, cluster: Manifest, memory: PassHistory) -> float | None:
    """Take one step of a deletion. After the last step, remove the finalizer."""
    if FINALIZER not in finalizers_of(cluster):
        return None
    live = await tools.kube.get(CLUSTERS, cluster["metadata"]["namespace"], cluster["metadata"]["name"])
    if live is None or live["metadata"]["uid"] != cluster["metadata"]["uid"]:
        return RETRY_CONFLICT_S
    cluster = live
    spec: ClusterSpec | None
    try:
        spec = parse_cluster_spec(cluster["spec"], cluster["metadata"]["name"])
    except SpecError:
        spec = None
    now_s = tools.clock()
    observed = await observe_objects(tools.kube, cluster, tools.default_images, now_s)
    action = None if _ORPHAN_FINALIZER in finalizers_of(cluster) else plan_deletion(spec, observed)
    if action is None:
        await patch_metadata(tools, cluster, needs_finalizer=False)
        return RETRY_CONFLICT_S
    # Don't count from the user's request: perhaps no operator ran then.
    memory.deleting_since_s = memory.deleting_since_s or now_s
    if now_s - memory.deleting_since_s > _DELETE_LIMIT_S:
        message = f"gave up after {_DELETE_LIMIT_S:.0f} s; the next step was: {describe(action)}"
        await tools.events.post(cluster, Event(reason="DeletionAbandoned", message=message, is_warning=True))
        await patch_metadata(tools, cluster, needs_finalizer=False)
        return RETRY_CONFLICT_S
    await tools.guard.confirm()
    try:
        for event in await act(action, observed, tools.cache):
            await tools.events.post(cluster, event)
    except KubeError as error:
        logger.warning(
            "a step of the deletion failed; will retry",
            extra={"cluster": key_of(cluster), "error": str(error)},
        )
        return RETRY_UNAVAILABLE_S
    return RETRY_CONFLICT_S
