"""The status after a pass: member counts, members, and conditions with their reasons."""

from collections.abc import Iterable, Mapping
from typing import Any

from kvoperator.cluster.plan.decision import KEEP, Context, Decision
from kvoperator.cluster.plan.facts.network import peer_port_problem, policies_respected
from kvoperator.cluster.plan.facts.quorum import quorum_of
from kvoperator.cluster.plan.facts.view import Health
from kvoperator.cluster.plan.modes.founding import last_known_members
from kvoperator.cluster.plan.modes.hibernated import HIBERNATION_REASONS
from kvoperator.cluster.plan.modes.recover_request import recovery_advice
from kvoperator.cluster.plan.modes.serving.upgrade import upgrade_conditions
from kvoperator.cluster.plan.modes.storage.report import storage_ready
from kvoperator.cluster.plan.report import risk
from kvoperator.cluster.plan.report.certificates import certificate_conditions, replacement_progress
from kvoperator.cluster.plan.report.health import ConditionState, health_of
from kvoperator.cluster.plan.report.ready import ready_condition
from kvoperator.cluster.plan.report.restarts import restarts_section, with_restart_cause
from kvoperator.cluster.plan.report.restore import restore_section, why_empty
from kvoperator.cluster.plan.report.stuck import with_stuck_pods
from kvoperator.cluster.plan.report.units import unit_conditions
from kvoperator.cluster.plan.steps.sickness import ailment_of
from kvoperator.cluster.plan.steps.skips import has_new_target
from kvoperator.model import names
from kvoperator.model.advice import Advice, Diagnosis
from kvoperator.model.conditions import (
    Condition,
    ConditionStatus,
    ConditionType,
    Reason,
    condition,
    merge_conditions,
)
from kvoperator.model.images import oldest_first, version_of
from kvoperator.model.observed import Observed, hex_id
from kvoperator.model.risk import UNKNOWN, unchecked
from kvoperator.model.status import ClusterStatus, MemberSummary, Operation, to_timestamp
from kvoperator.model.upgrade import Upgrade

__all__ = ["report", "report_invalid"]


def report(
    context: Context,
    decision: Decision,
    operation: Operation | None,
    lane_conditions: Iterable[Condition],
    sections: Mapping[str, Any],
    refusal: str,
) -> ClusterStatus:
    observed, view = context.observed, context.view
    cluster_id = observed.status.cluster_id
    if decision.cluster_id is not None:
        cluster_id = decision.cluster_id
    upgrade = context.upgrade if decision.upgrade is KEEP else decision.upgrade
    redundancy = risk.redundancy_conditions(context)
    is_protected, protection = _peers_protected(context)
    features = (
        storage_ready(context, decision),
        context.condition(ConditionType.PEERS_PROTECTED, is_protected, *protection),
        policies_respected(context.spec, observed),
        *certificate_conditions(observed.certificates, observed.generation),
        *lane_conditions,
        *unit_conditions(context.spec, observed.generation),
        *risk.memory_conditions(context),
        *redundancy,
    )
    health = health_of(context, decision, operation, refusal)
    core_conditions = with_stuck_pods(
        context,
        {
            **health.conditions,
            **replacement_progress(context, health.conditions[ConditionType.PROGRESSING][0], features),
            ConditionType.READY: ready_condition(context, health, features),
            ConditionType.SPEC_INVALID: (False, Diagnosis(Reason.VALID, "the spec is valid")),
        },
    )
    conditions = (
        *(context.condition(kind, status, *why) for kind, (status, why) in core_conditions.items()),
        *upgrade_conditions(context, upgrade),
        *features,
    )
    advice = _advice(context, decision, core_conditions, conditions)
    leader_ordinal = view.ordinal(view.leader_id)
    return ClusterStatus(
        observed_generation=observed.generation,
        replicas=len(observed.pods),
        ready_replicas=sum(pod.is_ready and not pod.is_terminating for pod in observed.pods),
        selector=names.selector_text(observed.name),
        conditions=merge_conditions(
            _continued(context, upgrade), conditions, now_text=to_timestamp(context.now_s)
        ),
        checked_s=context.now_s,
        survives=risk.survives(redundancy),
        voter_zones=risk.voter_zones(context),
        writes_at_risk=risk.writes_at_risk(context, sections.get("backup") or {}, features),
        sections={
            **sections,
            "storage": context.storage.record.to_json(),
            "advice": advice or None,
            "restarts": restarts_section(context, decision) or None,
            "restore": restore_section(context) or None,
        },
        why_empty=why_empty(context, decision),
        members=_members(context),
        voters=len(view.membership.voters) if view.membership else None,
        learners=len(view.membership.learners) if view.membership else None,
        cluster_id=cluster_id,
        version=_version(observed),
        images=context.images,
        upgrade=upgrade,
        leader=None if leader_ordinal is None else (context.pod_name(leader_ordinal), view.term),
        operation=operation,
        operation_target=context.pod_name(operation.ordinal) if operation is not None else "",
    )


def _continued(context: Context, upgrade: Upgrade | None) -> list[Condition]:
    """The conditions that keep their times. That of Upgraded is when the present version was asked for."""
    before = context.observed.status.conditions
    return _without(before, ConditionType.UPGRADED) if has_new_target(context, upgrade) else list(before)


def _without(conditions: Iterable[Condition], *types: str) -> list[Condition]:
    return [one for one in conditions if one.type not in types]


def _advice(
    context: Context,
    decision: Decision,
    core_conditions: Mapping[ConditionType, ConditionState],
    conditions: Iterable[Condition],
) -> Advice:
    _, available = core_conditions[ConditionType.AVAILABLE]
    _, ready = core_conditions[ConditionType.READY]
    advice = decision.advice or (recovery_advice(context) if available.remedies else None) or Advice()
    if ready.remedies:
        advice = {**advice, "remedies": [remedy.to_json() for remedy in ready.remedies]}
    others = dict.fromkeys(remedy for one in conditions for remedy in one.remedies)
    if listed := [remedy.to_json() for remedy in others if remedy not in ready.remedies]:
        advice = {**advice, "otherRemedies": listed}
    return advice


def _version(observed: Observed) -> str:
    """The version of the members' pods; all versions while they differ, the oldest first."""
    return ", ".join(oldest_first({version_of(pod.image) for pod in observed.pods if pod.image}))


def report_invalid(observed: Observed, reason: Reason, message: str, now_s: float) -> ClusterStatus:
    """The previous status, whose conditions say why the operator doesn't manage the cluster."""
    status, generation = observed.status, observed.generation

    def because_of_spec(
        kind: ConditionType, condition_status: ConditionStatus | bool, text: str
    ) -> Condition:
        return condition(kind, condition_status, reason, text, generation=generation)

    invalid = [
        because_of_spec(ConditionType.SPEC_INVALID, True, message),
        because_of_spec(ConditionType.READY, False, message),
        _degraded_by_spec(observed, reason, message),
    ]
    ready = sum(pod.is_ready and not pod.is_terminating for pod in observed.pods)
    is_asleep = status.reason(ConditionType.AVAILABLE) in HIBERNATION_REASONS
    if status.member_ids and not is_asleep and ready < quorum_of(len(status.member_ids)):
        problem = f"too few pods are ready, and the operator starts none: {message}"
        invalid.append(because_of_spec(ConditionType.AVAILABLE, False, problem))
    elif status.reason(ConditionType.AVAILABLE) == reason:
        problem = f"the members are not checked: {message}"
        invalid.append(because_of_spec(ConditionType.AVAILABLE, ConditionStatus.UNKNOWN, problem))
    before = unchecked(status.conditions, "the spec is invalid" if reason is Reason.SPEC_INVALID else message)
    # Hibernated and Paused would tell Flux and Argo CD that the cluster is as this spec asks.
    kept = _without(before, ConditionType.HIBERNATED, ConditionType.PAUSED, *(new.type for new in invalid))
    operation = status.operation
    return ClusterStatus(
        observed_generation=generation,
        replicas=len(observed.pods),
        ready_replicas=ready,
        selector=names.selector_text(observed.name),
        conditions=merge_conditions(status.conditions, [*kept, *invalid], now_text=to_timestamp(now_s)),
        members=tuple(
            MemberSummary(
                name=names.pod_name(observed.name, ordinal),
                id=hex_id(member_id) if member_id is not None else None,
                health=Health.UNKNOWN.value,
                is_ready=any(pod.ordinal == ordinal and pod.is_ready for pod in observed.pods),
            )
            for ordinal, member_id in status.member_ids.items()
        ),
        cluster_id=status.cluster_id,
        version=_version(observed),
        images=status.images,
        upgrade=status.upgrade,
        sections=status.sections,
        survives=UNKNOWN,
        writes_at_risk=UNKNOWN,
        operation=operation,
        operation_target=names.pod_name(observed.name, operation.ordinal) if operation is not None else "",
    )


def _degraded_by_spec(observed: Observed, reason: Reason, problem: str) -> Condition:
    """The condition Degraded while the spec is invalid.

    A user whose cluster is full may raise the quota above the volume size, which makes the spec invalid.
    Writes are then still refused, so an earlier reason OutOfSpace is kept instead of being replaced by
    SpecInvalid.
    """
    kind = ConditionType.DEGRADED
    generation = observed.generation
    if any(old.reason == Reason.OUT_OF_SPACE for old in observed.status.conditions):
        message = f"at the last check, writes were refused. Correct the spec: {problem}"
        return condition(kind, True, Reason.OUT_OF_SPACE, message, generation=generation)
    return condition(kind, True, reason, problem, generation=generation)


def _members(context: Context) -> tuple[MemberSummary, ...]:
    observed, view = context.observed, context.view
    # Keep the last known members while no quorum answers: they determine how many pods the cluster needs.
    member_ids = (
        {ordinal: member.id for ordinal, member in view.by_ordinal.items()}
        if view.membership is not None
        else last_known_members(context)
    )
    summaries = []
    for ordinal, member_id in sorted(member_ids.items()):
        member = view.by_ordinal.get(ordinal)
        pod = observed.pod(ordinal)
        health = view.health(member) if member is not None else Health.UNKNOWN
        role = None if member is None else ("Learner" if member.is_learner else "Voter")
        message = pod.message if pod is not None and health is not Health.HEALTHY else ""
        if ailment := ailment_of(context, ordinal):
            health, message = Health.UNHEALTHY, ailment.why
        elif health is not Health.HEALTHY:
            message = with_restart_cause(context, ordinal, message)
        summaries.append(
            MemberSummary(
                name=context.pod_name(ordinal),
                id=hex_id(member_id) if member_id is not None else None,
                role=role,
                health=health.value,
                is_ready=pod is not None and pod.is_ready and not (pod.is_terminating or ailment),
                node=_last_node(context, ordinal, member_id),
                message=message,
            )
        )
    return tuple(summaries)


def _last_node(context: Context, ordinal: int, member_id: int | None) -> str:
    pod, status = context.observed.pod(ordinal), context.observed.status
    if pod is not None and pod.node:
        return pod.node
    # A new member has no node yet, whatever its predecessor had.
    return status.member_nodes.get(ordinal, "") if status.member_ids.get(ordinal) == member_id else ""


def _peers_protected(context: Context) -> ConditionState:
    """Whether only members can reach the peer port: a peer can write anything to the log."""
    spec, tls = context.spec, context.spec.tls
    if spec.transport.peer.serves_plain:
        if problem := peer_port_problem(spec, context.observed):
            message = f"anyone who can connect to the peer port can write anything: {problem}"
            return False, Diagnosis(Reason.OPEN, message)
        return True, Diagnosis(Reason.NETWORK_POLICY, "only members may connect to the peer port")
    if tls is not None and context.observed.shares_authority is None:
        message = f"the operator may not read {tls.client_secret} and {tls.peer_secret}"
        return ConditionStatus.UNKNOWN, Diagnosis(Reason.UNREADABLE, message)
    if tls is not None and context.observed.shares_authority:
        message = (
            f"any client's certificate opens the peer port, because {tls.client_secret} and "
            f"{tls.peer_secret} have the same CA. Use two CAs, or set "
            "spec.tls.peer.hostName to a DNS name that only peers have"
        )
        return False, Diagnosis(Reason.SHARED_AUTHORITY, message)
    return True, Diagnosis(Reason.CERTIFICATES, "only members have a certificate for the peer port")
