"""Plan one pass: compare the spec with what was observed. Return the status, and one action for each lane.

The cluster's mode chooses the rules of the serial lane; see `modes.table`. A plan needs nothing from earlier
passes except the status and the marks on objects, so an operator that was killed at any point can continue.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import Any

from kvoperator.cluster.plan.changes import Attempts, Change, Proposal
from kvoperator.cluster.plan.decision import (
    KEEP,
    REQUEUE_STARTING_S,
    REQUEUE_WAITING_S,
    START_S,
    Context,
    Decision,
    wait,
)
from kvoperator.cluster.plan.facts import access, past
from kvoperator.cluster.plan.facts.effective import effective_spec
from kvoperator.cluster.plan.facts.mode import Mode, mode_of
from kvoperator.cluster.plan.facts.previous_status import corrected_status
from kvoperator.cluster.plan.facts.view import view_of
from kvoperator.cluster.plan.modes import hibernated
from kvoperator.cluster.plan.modes.storage.goal import storage_goal
from kvoperator.cluster.plan.modes.storage.new_volumes import member_goal
from kvoperator.cluster.plan.modes.table import MODES, SETTLED, Rule
from kvoperator.cluster.plan.report.applied import is_spec_applied
from kvoperator.cluster.plan.report.status import report
from kvoperator.cluster.plan.steps import evidence, sickness
from kvoperator.cluster.plan.wanted_workload import wanted_workload
from kvoperator.manifests.workload import spec_hash
from kvoperator.model import names
from kvoperator.model.actions import Action, BriefAction
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import ClusterStatus

__all__ = ["Plan", "context_of", "lets_lanes_act", "plan"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Write ``status`` before carrying out ``action``, so that a restarted operator knows what was begun."""

    action: Action | None
    """The action of the serial lane."""
    changes: Mapping[str, Change[Any]]
    """The change of each other lane that has one."""
    lets_other_lanes_act: bool
    """False if the other lanes may make no changes in this pass, for example while the cluster is paused."""
    is_brief: bool
    """All actions of the pass are short steps that don't need the status to be written first."""
    status: ClusterStatus
    reason: Reason
    message: str
    requeue_after_s: float
    """When to look again, unless an action's outcome asks for an earlier pass."""


def _stop_when_paused(context: Context) -> Decision | None:
    if not context.spec.is_paused:
        return None
    message = "paused by spec.paused"
    if context.mode is Mode.COPY:
        message += ". This is a copy, whose pods may disturb the original: unset spec.paused to stop them"
    return wait(message, reason=Reason.PAUSED)


def plan(
    context: Context,
    proposals: Mapping[str, Proposal[Any]] | None = None,
    attempts: Mapping[str, Attempts] | None = None,
    refusal: str = "",
) -> Plan:
    """Plan the serial lane, and add the proposals of the others.

    ``attempts`` has each lane's backoff state. ``refusal`` says why the API server refused a pending change.
    """
    proposals = proposals or {}
    previous_status = context.observed.status
    decision = _decide(context)
    changes, pending_work = _choose_changes(
        context, proposals if decision.lets_other_lanes_act else {}, attempts or {}
    )
    # The cluster is not as specified while another lane has work to do.
    reported = wait(pending_work[0]) if pending_work and decision.reason is Reason.RECONCILED else decision
    operation = previous_status.operation if decision.operation is KEEP else decision.operation
    conditions = [condition for proposal in proposals.values() for condition in proposal.conditions]
    sections = {
        name: section for proposal in proposals.values() for name, section in proposal.sections.items()
    }
    status = report(
        context, reported, operation, conditions, {**previous_status.sections, **sections}, refusal
    )
    return Plan(
        action=decision.action,
        changes=changes,
        lets_other_lanes_act=decision.lets_other_lanes_act,
        is_brief=_is_brief(context, decision, changes.values()),
        status=replace(status, is_spec_applied=not (pending_work or refusal) and is_spec_applied(context)),
        reason=reported.reason,
        message=reported.message,
        requeue_after_s=min(
            [
                _requeue_after_s(context, decision),
                *(proposal.requeue_after_s for proposal in proposals.values()),
            ]
        ),
    )


def lets_lanes_act(context: Context) -> bool:
    """False while the cluster is paused, or a gate of its mode holds it."""
    return _decide(context).lets_other_lanes_act


def _choose_changes(
    context: Context, proposals: Mapping[str, Proposal[Any]], attempts: Mapping[str, Attempts]
) -> tuple[dict[str, Change[Any]], list[str]]:
    """Pick each lane's first change that isn't in backoff. Those that fail come last, and take turns.

    Also return descriptions of the pending work that keeps the cluster from being Ready.
    """
    changes = dict[str, Change[Any]]()
    pending_work = []
    for lane, proposal in proposals.items():
        tried = attempts.get(lane) or Attempts()
        due = []
        for change in proposal.changes:
            is_backing_off = tried.is_backing_off(change, context.now_s)
            if not is_backing_off:
                due.append(change)
            if not (change.is_routine or (is_backing_off and change.is_optional)):
                pending_work.append(change.message or change.description)
        if due:
            changes[lane] = min(due, key=tried.last_failure_s)
        if proposal.waits_for:
            pending_work.append(f"waiting for {proposal.waits_for}")
    return changes, pending_work


def _is_brief(context: Context, decision: Decision, changes: Collection[Change[Any]]) -> bool:
    if not all(change.is_brief for change in changes):
        return False
    if decision.action is not None:
        begins_operation = context.operation is None and decision.operation not in (KEEP, None)
        return isinstance(decision.action, BriefAction) and not begins_operation
    keeps_status = decision.operation in (KEEP, context.operation) and decision.upgrade is KEEP
    return bool(changes) and keeps_status and decision.cluster_id is None


def _decide(context: Context) -> Decision:
    mode_rules = MODES[context.mode]
    decision = _stop_when_paused(context) or _first_decision(mode_rules.gates, context)
    lets_other_lanes_act = decision is None or decision.lets_other_lanes_act
    decision = evidence.block_if_unsafe(
        context, decision or _first_decision(mode_rules.rules, context) or SETTLED
    )
    if decision.action is not None and context.is_backing_off(decision.action):
        # The rule depends on this action, so wait for its backoff to end.
        decision = replace(decision, action=None, requeue_after_s=REQUEUE_WAITING_S)
    return replace(decision, lets_other_lanes_act=lets_other_lanes_act)


def _first_decision(rules: tuple[Rule, ...], context: Context) -> Decision | None:
    return next((decision for rule in rules if (decision := rule(context)) is not None), None)


def _requeue_after_s(context: Context, decision: Decision) -> float:
    if decision.action is not None:
        return inf  # it depends on the action's outcome
    is_starting = any(
        pod.is_running and not pod.is_ready and context.now_s - pod.created_s < START_S
        for pod in context.observed.pods
    )
    if is_starting:
        return min(decision.requeue_after_s, REQUEUE_STARTING_S)
    may_harm_clients = any(pod.is_ready for pod in sickness.suspects(context))
    return min(decision.requeue_after_s, REQUEUE_WAITING_S if may_harm_clients else inf)


def context_of(
    asked: ClusterSpec, observed: Observed, now_s: float, attempts: Attempts | None = None
) -> Context:
    """The input of all lanes. ``now_s`` is wall-clock time in seconds since the epoch."""
    spec = effective_spec(asked, observed, now_s)
    observed = replace(observed, status=corrected_status(spec, observed, now_s))
    view = view_of(observed)
    mode = mode_of(spec, observed, view)
    # This must come before `with_new_deadlines`: the awaited role's name (see `facts.access`) depends on when
    # the cluster became unavailable, and waking from hibernation resets that time.
    awaited_role = access.role_to_await(spec, observed)
    if mode is not Mode.HIBERNATED:
        observed = hibernated.with_new_deadlines(spec, observed, now_s)

    images = observed.status.images or observed.default_images
    storage = storage_goal(spec, observed, view, mode, now_s)
    state = past.initial_state(observed)
    restarted_at = observed.requests.get(names.ANNOTATION_RESTARTED_AT) or ""
    return Context(
        spec=spec,
        observed=observed,
        view=view,
        mode=mode,
        storage=storage,
        wanted_members=member_goal(spec, observed, view, storage),
        images=images,
        now_s=now_s,
        wanted_hash=spec_hash(spec, images, restarted_at),
        wanted_workload=wanted_workload(
            spec,
            observed,
            view,
            storage,
            images,
            initial_state=state,
            restarted_at=restarted_at,
            awaited_role=awaited_role,
        ),
        initial_state=state,
        attempts=attempts or Attempts(),
    )
