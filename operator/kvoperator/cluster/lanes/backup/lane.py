"""Observes the archiver, the pod that writes a cluster's backups, and applies the changes from `plan`.

For a cluster without backups, this sends no request to the API server.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Final

from kvoperator.base.kind import Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import NETWORK_POLICIES, PODS, SECRETS, SERVICES, STATEFUL_SETS
from kvoperator.cluster.act import healthy_endpoints
from kvoperator.cluster.lanes.backup.fence import SetFence, fence_changes
from kvoperator.cluster.lanes.backup.others import archive_conditions, sole_writer_conditions
from kvoperator.cluster.lanes.backup.plan import (
    Action,
    Apply,
    Delete,
    ObservedArchiver,
    archiver_of,
    changes,
    is_own,
)
from kvoperator.cluster.lanes.backup.report import report
from kvoperator.cluster.lanes.single_pod_requests import apply_or_delete, life_of
from kvoperator.cluster.lanes.table import Lane
from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context
from kvoperator.errors import KubeRefusedError, OperatorError
from kvoperator.manifests.archiver import Archiver, selector_labels
from kvoperator.manifests.metadata import short_hash
from kvoperator.model.backup import ARCHIVER_CONTAINER, archiver_name
from kvoperator.model.conditions import ConditionStatus, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_BACKUP_NOW

__all__ = ["LANE"]

_POLL_INTERVAL_S: Final = 2.0
"""Used while the archiver starts or takes a requested snapshot. No watch reports its progress."""


async def _propose(context: Context, tools: Tools) -> Proposal[Action | SetFence]:
    observed, backup = context.observed, context.spec.backup
    old_condition = observed.status.condition(ConditionType.BACKUP_READY)
    if backup is None and old_condition is None and not await _has_archiver(context, tools):
        writer_conditions = sole_writer_conditions(context, None)
        fencing = tuple(fence_changes(context, writer_conditions))
        return Proposal(changes=fencing, conditions=writer_conditions, sections={"backup": None})
    if old_condition is not None and old_condition.status == ConditionStatus.FALSE:
        tools.cache.forget_secrets(observed.namespace)  # the user may be correcting a Secret
    live = await _observe(context, tools)
    writer_conditions = sole_writer_conditions(context, live.report)
    fencing = tuple(fence_changes(context, writer_conditions))
    planned_changes = tuple(changes(context, live))
    if backup is None:
        tools.metrics.backups.show(observed.namespace, observed.name, {})  # removes the metrics
        # The condition reminds the next pass to look for the archiver's objects.
        stopping_condition = context.condition(
            ConditionType.BACKUP_READY, ConditionStatus.UNKNOWN, Reason.PENDING, "stopping"
        )
        return Proposal(
            changes=(*fencing, *planned_changes),
            conditions=(stopping_condition, *writer_conditions) if planned_changes else writer_conditions,
            sections={"backup": None},
        )
    summary = report(context, backup, live)
    tools.metrics.backups.show(observed.namespace, observed.name, summary.metrics)
    is_snapshot_requested = ANNOTATION_BACKUP_NOW in (
        (live.pod or {}).get("metadata", {}).get("annotations") or {}
    )
    status = summary.condition.status
    is_busy = status == ConditionStatus.UNKNOWN or (status == ConditionStatus.TRUE and is_snapshot_requested)
    return Proposal(
        changes=(*fencing, *planned_changes),
        conditions=(summary.condition, *writer_conditions, *archive_conditions(context, live.report)),
        sections={"backup": summary.status or None},
        requeue_after_s=_POLL_INTERVAL_S if is_busy or planned_changes else inf,
    )


async def _has_archiver(context: Context, tools: Tools) -> bool:
    """Whether the archiver's StatefulSet exists. A lost or restored status may not mention it."""
    observed = context.observed
    return bool(
        await tools.cache.list(STATEFUL_SETS, observed.namespace, labels=selector_labels(observed.name))
    )


async def _observe(context: Context, tools: Tools) -> ObservedArchiver:
    cache = tools.cache
    namespace = context.observed.namespace
    name = archiver_name(context.observed.name)
    workload = await cache.get(STATEFUL_SETS, namespace, name)
    live = ObservedArchiver(workload=workload, policy=await cache.get(NETWORK_POLICIES, namespace, name))
    services = await cache.list(SERVICES, namespace, labels=selector_labels(context.observed.name))
    live = replace(
        live, service=next((service for service in services if service["metadata"]["name"] == name), None)
    )
    archiver = archiver_of(context)
    if archiver is None:
        return live
    live = replace(live, secrets_hash=await _secrets_hash(archiver, tools))
    if workload is None or not is_own(context, workload):
        return live
    should_run = workload["spec"]["replicas"] > 0
    # Try `list` first, which is served from the cache. `get` also finds a pod that has lost its labels, but a
    # cache miss costs an API request, so use it only if a pod should exist.
    listed = await cache.list(PODS, namespace, stem=name)
    pod = next((candidate for candidate in listed if candidate["metadata"]["name"] == f"{name}-0"), None)
    if pod is None and should_run:
        pod = await cache.get(PODS, namespace, f"{name}-0")
    address = ((pod or {}).get("status") or {}).get("podIP")
    life = await life_of(pod, ARCHIVER_CONTAINER, workload, context, tools)
    live = replace(live, pod=pod, life=life)
    if address and life.is_running and not life.is_terminating:
        try:
            return replace(live, report=await tools.ask_archiver(address))
        except OperatorError as error:
            return replace(live, problem=str(error))
    return live


async def _secrets_hash(archiver: Archiver, tools: Tools) -> str:
    """Hash the passwords, keys and certificates that the pod reads at startup, so that a change restarts it.

    The hash is salted with each Secret's uid, so that somebody who can read only pods can't use it to guess a
    password.
    """
    parts = []
    for name, keys in archiver.secret_keys().items():
        # Without the right to read the Secret, the user has to restart the pod after a change.
        with suppress(KubeRefusedError):
            if secret := await tools.cache.get(SECRETS, archiver.namespace, name):
                parts.append(
                    [secret["metadata"]["uid"], [(secret.get("data") or {}).get(key) for key in keys]]
                )
    return short_hash(parts)


async def _act(action: Action | SetFence, context: Context, tools: Tools) -> Sequence[Event]:
    if isinstance(action, SetFence):
        members = await tools.connect(context.observed.namespace, context.spec)
        async with members.following(healthy_endpoints(context)) as following:
            await following.set_fence(action.fence)
        return []
    if isinstance(action, Apply | Delete):
        await apply_or_delete(action, context, tools)
    else:
        patch = {"metadata": {"annotations": {ANNOTATION_BACKUP_NOW: action.request}}}
        await tools.cache.patch(PODS, context.observed.namespace, action.name, patch, uid=action.uid)
    return []


LANE: Final[Lane[Action | SetFence]] = Lane(
    propose_live=_propose,
    act=_act,
    conditions=(ConditionType.BACKUP_READY, ConditionType.ARCHIVE_CONTINUED, ConditionType.SOLE_WRITER),
)
