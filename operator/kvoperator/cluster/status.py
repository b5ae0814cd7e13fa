"""Writes the status of a KVCluster, and posts Events for the conditions that changed."""

from collections.abc import Iterator
from typing import Any, Final

from kvoperator.base.kind import Tools
from kvoperator.base.patch import merge_patch
from kvoperator.clients.events import Event
from kvoperator.clients.feeds import key_of
from kvoperator.clients.kube import CLUSTERS, Manifest
from kvoperator.model import conditions
from kvoperator.model.conditions import (
    Condition,
    ConditionType,
    Reason,
    Trait,
    merge_conditions,
    parse_conditions,
)
from kvoperator.model.edits import edit_fields
from kvoperator.model.restore import Phase
from kvoperator.model.risk import STATUS_REFRESH_S, unchecked
from kvoperator.model.status import ClusterStatus, from_timestamp, to_timestamp

__all__ = ["expire_users_match", "report_unread", "write_status"]

_ALWAYS_REPORTED: Final = (Reason.SHARED_NODE, Reason.SHARED_ZONE)
"""Reasons that get an Event even though their conditions have `Trait.QUIET`.

Every restart briefly reduces redundancy, which isn't worth an Event. But voters that share a node or zone
stay there until somebody moves them.
"""
_OTHER_LEASE_S: Final = 15.0
"""The minimum age at which to refresh a `checkTime` written by an operator with a different Lease.

Two installations of the operator may watch the same cluster. If each wrote its own Lease name into the status
at once, they would trigger each other's writes in a tight loop.
"""


async def write_status(tools: Tools, cluster: Manifest, status: ClusterStatus) -> None:
    """Write the status if it has changed, or if its `checkTime` is due for a refresh."""
    before: dict[str, Any] = cluster.get("status") or {}
    stamp = {key: before[key] for key in ("checkTime", "operatorLease") if key in before}
    edit = edit_fields(
        before, status.conditions, status.observed_generation, is_applied=status.is_spec_applied
    )
    patch = merge_patch(before, stamp | status.to_json() | {key: edit[key] for key in edit if edit[key]})
    if status.checked_s is not None:
        lease = f"{tools.operator_namespace}/{tools.lease_name}"
        age_s = abs(status.checked_s - from_timestamp(stamp.get("checkTime")))
        if patch or age_s >= (STATUS_REFRESH_S if stamp.get("operatorLease") == lease else _OTHER_LEASE_S):
            patch |= {"checkTime": to_timestamp(status.checked_s), "operatorLease": lease}
    if not patch:
        return
    await _patch_status(tools, cluster, patch)
    await _post_events(tools, cluster, before, status, patch)


async def _post_events(
    tools: Tools, cluster: Manifest, before: Manifest, status: ClusterStatus, patch: Manifest
) -> None:
    for event in _condition_events(before, status):
        await tools.events.post(cluster, event)
    if (patch.get("restore") or {}).get("phase") == Phase.RESTORED:
        message = (
            f"the cluster has the restored data, at revision {status.sections['restore'].get('revision')}"
        )
        await tools.events.post(cluster, Event(reason="Restored", message=message))
    if warning := _open_warning(before, status):
        await tools.events.post_once(cluster, warning)
    if status.why_empty:
        message = f"autoRestore has restored nothing: {status.why_empty}"
        await tools.events.post(cluster, Event(reason="NoArchiveFound", message=message))


async def expire_users_match(tools: Tools, cluster: Manifest, why: str) -> None:
    """Stop claiming that withdrawn access has ended, when no pass gets as far as a new status."""
    old = parse_conditions((cluster.get("status") or {}).get("conditions") or ())
    new = [unchecked([one], why)[0] if one.type == ConditionType.USERS_MATCH else one for one in old]
    if new != list(old):
        merged = merge_conditions(old, new, now_text=to_timestamp(tools.clock()))
        await _patch_status(tools, cluster, {"conditions": [one.to_json() for one in merged]})


async def report_unread(tools: Tools, cluster: Manifest, why: str) -> None:
    """Show that an object which the operator refuses to read holds the cluster up."""
    cluster = await tools.cache.get(CLUSTERS, *key_of(cluster)) or cluster
    generation = cluster["metadata"].get("generation", 0)
    old = parse_conditions((cluster.get("status") or {}).get("conditions") or ())
    new = {one.type: one for one in unchecked(old, why)}
    for kind, holds in ((ConditionType.READY, False), (ConditionType.DEGRADED, True)):
        new[kind] = conditions.condition(kind, holds, Reason.REFUSED, why, generation=generation)
    merged = merge_conditions(old, list(new.values()), now_text=to_timestamp(tools.clock()))
    if list(merged) != list(old):
        patch = {"conditions": [one.to_json() for one in merged], "observedGeneration": generation}
        await _patch_status(tools, cluster, patch)


async def _patch_status(tools: Tools, cluster: Manifest, patch: Manifest) -> None:
    metadata = cluster["metadata"]
    await tools.cache.patch(
        CLUSTERS,
        metadata["namespace"],
        metadata["name"],
        {"status": patch},
        resource_version=metadata["resourceVersion"],
        subresource="status",
    )


def _condition_events(before: dict[str, Any], status: ClusterStatus) -> Iterator[Event]:
    """Yield an Event when a problem begins, changes or ends, or a `Trait.ANNOUNCED` condition flips."""
    old = {last.type: last for last in parse_conditions(before.get("conditions") or ())}
    for condition in status.conditions:
        last = old.get(condition.type)
        is_warning = _warns(condition, status)
        if last is None:
            needs_event = is_warning or (condition.has(Trait.ANNOUNCED) and not condition.is_good)
        elif last.status == condition.status:
            needs_event = is_warning and last.reason != condition.reason
        else:
            needs_event = is_warning or condition.has(Trait.ANNOUNCED) or _warns(last, status)
        if needs_event:
            message = f"{condition.type} is {condition.status}: {condition.message}"
            yield Event(reason=condition.reason, message=message, is_warning=is_warning)


def _open_warning(before: dict[str, Any], status: ClusterStatus) -> Event | None:
    """Only Ready tells of an open cluster, and it does so anew after each restart of a member."""
    known = {(last.reason, last.message) for last in parse_conditions(before.get("conditions") or ())}
    for one in status.conditions:
        if (one.type, one.reason) == (ConditionType.READY, Reason.OPEN) and (
            one.reason,
            one.message,
        ) not in known:
            return Event(reason=one.reason, message=one.message, is_warning=True)
    return None


def _warns(condition: Condition, status: ClusterStatus) -> bool:
    if condition.has(Trait.QUIET):
        return condition.type != ConditionType.READY and condition.reason in _ALWAYS_REPORTED
    # A terminating volume is worth a warning only without a quorum, when it may hold the last copy of the
    # data.
    return condition.is_problem or (condition.reason == Reason.TERMINATING and status.voters is None)
