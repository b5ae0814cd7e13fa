"""Computes the condition ReadersReady and `status.readers`. Readers are members that never vote."""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from kvoperator.cluster.lanes.readers.plan import Readers
from kvoperator.cluster.plan.decision import START_S
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.network import network_hint
from kvoperator.model.causes import means_missing_class
from kvoperator.model.conditions import Condition, ConditionType, Reason
from kvoperator.model.observed import hex_id
from kvoperator.model.readers import reader_name

__all__ = ["Warnings", "readers_condition", "readers_status"]


class Warnings(NamedTuple):
    by_ordinal: Mapping[int, str]
    """Kubernetes' latest warnings about the readers' missing pods and volumes."""
    is_creation_stuck: bool = False


def readers_status(readers: Readers, warnings: Warnings) -> Mapping[str, Any]:
    context = readers.context
    ids = {ordinal: member.id for ordinal, member in reversed(readers.members)}
    members = []
    for ordinal in sorted({*readers.pods, *range(readers.replicas)}):
        name = reader_name(context.observed.name, ordinal)
        is_ready = readers.is_serving(ordinal)
        details = {"id": hex_id(ids[ordinal])} if ordinal in ids else {}
        details |= {} if is_ready else {"message": _why_not_serving(readers, ordinal, warnings)[1]}
        members.append({"name": name, "ready": is_ready, **details})
    ready = sum(map(readers.is_serving, readers.pods))
    counts = {
        "replicas": len(readers.pods),
        "readyReplicas": ready,
        "summary": f"{ready}/{context.spec.readers}",
    }
    return counts | ({"members": members} if members else {})


def readers_condition(readers: Readers, warnings: Warnings, *, work: str) -> Condition:
    """``work`` describes the lane's next change, if it has one."""
    context = readers.context
    kind = ConditionType.READERS_READY
    order = list(Reason)
    if context.mode is Mode.HIBERNATED:
        return context.condition(kind, False, Reason.HIBERNATED, "spec.hibernated is set")
    problems = list(_problems(readers, warnings))
    count = f"{sum(map(readers.is_serving, readers.pods))} of {context.spec.readers} readers serve"
    if problems:
        reason, message = max(problems, key=lambda problem: order.index(problem[0]))
        return context.condition(kind, False, reason, f"{count}; {message}")
    if work:
        return context.condition(kind, False, Reason.READERS_CHANGING, f"{count}; {work}")
    return context.condition(kind, True, Reason.READERS_SERVING, count)


def _problems(readers: Readers, warnings: Warnings) -> Iterator[tuple[Reason, str]]:
    context = readers.context
    blocker = readers.blocker
    wanted = context.spec.readers
    if (
        blocker is not None
        and wanted
        and (blocker.reason is not Reason.READERS_WAITING or readers.replicas < wanted)
    ):
        yield blocker.reason, blocker.message
    for ordinal in sorted({*readers.pods, *range(readers.replicas)}):
        name = reader_name(context.observed.name, ordinal)
        if ordinal >= readers.replicas or not readers.is_serving(ordinal):
            reason, message = _why_not_serving(readers, ordinal, warnings)
            yield reason, f"{name}: {message}"
        elif readers.is_outdated(readers.pods[ordinal]):
            yield Reason.READERS_CHANGING, f"{name}: waiting for its restart"


def _why_not_serving(readers: Readers, ordinal: int, warnings: Warnings) -> tuple[Reason, str]:
    """Why a reader doesn't serve."""
    context = readers.context
    pod = readers.pods.get(ordinal)
    warning = warnings.by_ordinal.get(ordinal, "")
    changing, unhealthy = Reason.READERS_CHANGING, Reason.READERS_UNHEALTHY
    if pod is None:
        return unhealthy if warnings.is_creation_stuck else changing, warning or "waiting for its pod"
    if pod.cannot_stop:
        return unhealthy, pod.why_it_stays
    if pod.is_terminating or ordinal >= readers.replicas:
        return changing, "stopping"
    if context.view.membership is None:
        return Reason.READERS_WAITING, "waiting for a quorum of voters"
    is_member = any(n == ordinal for n, _ in readers.members)
    if not is_member and (refusal := context.observed.readers.refusals.get(pod.name)):
        return Reason.READERS_REFUSED, refusal
    if pod.is_stuck or not pod.is_running:
        # A new pod may start before its predecessor's member is removed. It then exits, and is replaced.
        is_refused = pod.last_exit is not None and pod.last_exit.is_about_data
        is_too_early = is_refused and context.now_s - max(pod.created_s, pod.placed_s or 0) < START_S
        is_stuck = (pod.is_stuck and not is_too_early) or means_missing_class(warning)
        return unhealthy if is_stuck else changing, warning or pod.message or "starting"
    if not is_member:
        return changing, "waiting to be added"
    # NetworkPolicies that were written for the voters may not know the readers' labels.
    hint = (
        ""
        if context.now_s - max(pod.created_s, pod.started_s) < START_S
        else network_hint(context.spec, context.observed)
    )
    if readers.is_starting(ordinal):
        return changing, f"catching up{hint}"
    return unhealthy, f"it lags behind the voters, or can't reach them{hint}"
