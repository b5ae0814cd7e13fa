"""Whether the cluster survives the loss of a node or zone, and which writes it would lose if it vanished."""

from collections.abc import Iterator, Mapping, Sequence
from math import ceil
from typing import Any, Final, NamedTuple

from kvnode.status import ReasonCode

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.quorum import quorum_of
from kvoperator.cluster.plan.remedies import by_patch, by_request
from kvoperator.model.advice import Diagnosis, advise
from kvoperator.model.conditions import Condition, ConditionStatus, ConditionType, Reason
from kvoperator.model.names import ANNOTATION_REPLACE_MEMBER
from kvoperator.model.quantity import quantity_text
from kvoperator.model.risk import ALL_WRITES, UNKNOWN, Survives, bound_text

__all__ = ["memory_conditions", "redundancy_conditions", "survives", "voter_zones", "writes_at_risk"]


class _FailureDomain(NamedTuple):
    """A unit that can fail as a whole (a node or a zone), with the condition that reports on it."""

    kind: ConditionType
    name: str
    single: Reason
    """The reason to report if all voters are in the same node or zone."""
    shared: Reason
    """The reason to report if the voters are spread, but losing one node or zone would lose the quorum."""
    why_unknown: str


_NODE: Final = _FailureDomain(
    ConditionType.REDUNDANT,
    "node",
    Reason.SINGLE_NODE,
    Reason.SHARED_NODE,
    "a voter's pod names no node",
)
_ZONE: Final = _FailureDomain(
    ConditionType.ZONE_REDUNDANT,
    "zone",
    Reason.SINGLE_ZONE,
    Reason.SHARED_ZONE,
    "a voter's node has no label topology.kubernetes.io/zone, or the operator can't read it",
)
_MEMORY_STEP: Final = 128 * 2**20
_STATUS: Final[Mapping[str, ConditionStatus]] = {
    Reason.SPREAD: ConditionStatus.TRUE,
    Reason.PLACEMENT_UNKNOWN: ConditionStatus.UNKNOWN,
    Reason.NOT_CHECKED: ConditionStatus.UNKNOWN,
}


def redundancy_conditions(context: Context) -> list[Condition]:
    conditions = []
    for domain in (_NODE, _ZONE):
        diagnosis = _diagnose_redundancy(context, domain)
        status = _STATUS.get(diagnosis.reason, False)
        conditions.append(context.condition(domain.kind, status, *diagnosis))
    return conditions


def _voters_by_domain(context: Context, domain: _FailureDomain) -> dict[str, list[int]]:
    """The ordinals of the healthy voters, by their node or zone."""
    view = context.view
    places = dict[str, list[int]]()
    for pod in context.observed.pods:
        member = view.by_ordinal.get(pod.ordinal)
        if member is not None and not member.is_learner and member.id in view.healthy_ids:
            places.setdefault(pod.node if domain is _NODE else pod.zone, []).append(pod.ordinal)
    return places


def _diagnose_redundancy(context: Context, domain: _FailureDomain) -> Diagnosis:
    places = _voters_by_domain(context, domain)
    voters = len(context.view.voter_ids)
    if not places:
        return Diagnosis(Reason.NOT_CHECKED, "no quorum of members answers")
    if "" in places:
        return Diagnosis(Reason.PLACEMENT_UNKNOWN, domain.why_unknown)
    healthy = sum(map(len, places.values()))
    place, colocated = max(places.items(), key=lambda item: len(item[1]))
    if healthy - len(colocated) >= quorum_of(voters):
        return Diagnosis(Reason.SPREAD, f"a quorum remains if any one {domain.name} is lost")
    if healthy < voters or voters != context.spec.replicas:
        return Diagnosis(
            Reason.TOO_FEW_VOTERS, f"{healthy} of {voters} voters are too few to lose a {domain.name}"
        )
    names = ", ".join(map(context.pod_name, colocated))
    problem = f"the cluster stops if it loses {domain.name} {place}, which has {names}"
    if voters == 1:
        return Diagnosis(domain.single, f"{problem}. For redundancy, set spec.replicas to 3")
    if len(places) == 1 and domain is _ZONE:
        return Diagnosis(domain.single, f"all voters are in zone {place}")
    purpose = (
        f"If nodes come on demand, require a further {domain.name} with topologySpreadConstraints. Once one "
        "has room, move a member"
    )
    remedy = by_request(context.observed, purpose, ANNOTATION_REPLACE_MEMBER, colocated[-1])
    return advise(domain.single if len(places) == 1 else domain.shared, problem, remedy)


def memory_conditions(context: Context) -> Iterator[Condition]:
    """Yield MemorySufficient=False for the worst memory warning of any member, if there is one.

    The message has only rounded figures, because exact ones would change the status in every pass.
    """
    observed = context.observed
    for code in (ReasonCode.MEMORY_FULL, ReasonCode.MEMORY_LOW):
        for ordinal, status in sorted(observed.statuses.items()):
            if numbers := code.numbers_in(status.memory_warning):
                needed = quantity_text(ceil(numbers.get("needed_bytes", 0) / _MEMORY_STEP) * _MEMORY_STEP)
                state = "refuses new keys or leases" if code is ReasonCode.MEMORY_FULL else "is nearly full"
                problem = f"{context.pod_name(ordinal)} {state}: its keys and leases need more memory"
                purpose = "Delete keys, revoke leases and compact, or raise the limit"
                remedy = by_patch(observed, purpose, {"resources": {"limits": {"memory": needed}}})
                diagnosis = advise(Reason(code), problem, remedy)
                yield context.condition(ConditionType.MEMORY_SUFFICIENT, False, *diagnosis)
                return
    for pod in observed.pods:
        used_bytes = observed.statuses[pod.ordinal].memory_bytes if pod.ordinal in observed.statuses else 0
        if used_bytes > pod.unlimited_request_bytes > 0:
            problem = (
                f"{pod.name} has outgrown its memory request of {quantity_text(pod.unlimited_request_bytes)}"
                " and has no limit, so a node that runs short of memory evicts it first"
            )
            # Suggest a power of two that is 2 to 4 times the usage, so that the advice rarely changes.
            suggested = {"memory": quantity_text(max(2 << used_bytes.bit_length(), 2 * _MEMORY_STEP))}
            patch = {"resources": {"requests": suggested, "limits": suggested}}
            remedy = by_patch(observed, "Raise the request, and set a limit", patch)
            diagnosis = advise(Reason.MEMORY_ABOVE_REQUEST, problem, remedy)
            yield context.condition(ConditionType.MEMORY_SUFFICIENT, False, *diagnosis)
            return


def survives(redundancy: Sequence[Condition]) -> str:
    nodes, zones = (condition.status for condition in redundancy)
    if nodes != ConditionStatus.TRUE:
        return Survives.NOTHING.value if nodes == ConditionStatus.FALSE else UNKNOWN
    return Survives.ZONE.value if zones == ConditionStatus.TRUE else Survives.NODE.value


def voter_zones(context: Context) -> int | None:
    places = _voters_by_domain(context, _ZONE)
    return len(places) if places and "" not in places else None


def writes_at_risk(context: Context, backup: Mapping[str, Any], lane_conditions: Sequence[Condition]) -> str:
    """The value of `status.writesAtRisk`. ``backup`` is `status.backup`."""
    if context.spec.backup is None or backup.get("snapshots") == 0:
        return ALL_WRITES
    is_checked = any(
        condition.type == ConditionType.BACKUP_READY and condition.reason != Reason.NOT_CHECKED
        for condition in lane_conditions
    )
    return bound_text(backup["atRiskSeconds"]) if is_checked and "atRiskSeconds" in backup else UNKNOWN
