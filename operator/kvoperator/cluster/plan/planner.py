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
from kvoperator.cluster.plan.facts import access, origin, past
from kvoperator.cluster.plan.facts.mode import Mode, mode_of
from kvoperator.cluster.plan.facts.spare import place_of_spare
from kvoperator.cluster.plan.facts.storage import storage_goal
from kvoperator.cluster.plan.facts.transport import next_transport
from kvoperator.cluster.plan.facts.view import view_of
from kvoperator.cluster.plan.modes import copy, hibernated, recovering, restoring
from kvoperator.cluster.plan.modes.serving import upgrade
from kvoperator.cluster.plan.modes.table import MODES, SETTLED, Rule
from kvoperator.cluster.plan.report.status import report
from kvoperator.cluster.plan.steps import evidence
from kvoperator.manifests.agent import storage_of
from kvoperator.manifests.images import node_image
from kvoperator.manifests.workload import STATE_EXISTING, STATE_NEW, WorkloadInputs, spec_hash, stateful_set
from kvoperator.model import names
from kvoperator.model.actions import Action, BriefAction
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.snapshot import file_of_uri
from kvoperator.model.spec import ClusterSpec, S3Object, VolumeFile
from kvoperator.model.standbys import ignored_standbys
from kvoperator.model.status import ClusterStatus

__all__ = ["Plan", "context_of", "plan"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Write ``status`` before carrying out ``action``, so that a restarted operator knows what was begun."""

    action: Action | None
    """The action of the serial lane."""
    changes: Mapping[str, Change[Any]]
    """The change of each other lane that has one."""
    admits_lanes: bool
    is_brief: bool
    """The pass takes only short steps, which need nothing in the status."""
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

    ``attempts`` has what each lane has tried. ``refusal`` says why the API server refused a wanted change.
    """
    proposals = proposals or {}
    before = context.observed.status
    decision = _decide(context)
    changes, work = _choose_changes(context, proposals if decision.admits_lanes else {}, attempts or {})
    # The cluster is not as specified while another lane has work to do.
    reported = wait(work[0]) if work and decision.reason is Reason.RECONCILED else decision
    operation = before.operation if decision.operation is KEEP else decision.operation
    conditions = [condition for proposal in proposals.values() for condition in proposal.conditions]
    sections = {
        name: section for proposal in proposals.values() for name, section in proposal.sections.items()
    }
    return Plan(
        action=decision.action,
        changes=changes,
        admits_lanes=decision.admits_lanes,
        is_brief=_is_brief(context, decision, changes.values()),
        status=report(context, reported, operation, conditions, {**before.sections, **sections}, refusal),
        reason=reported.reason,
        message=reported.message,
        requeue_after_s=min(
            [
                _requeue_after_s(context, decision),
                *(proposal.requeue_after_s for proposal in proposals.values()),
            ]
        ),
    )


def _choose_changes(
    context: Context, proposals: Mapping[str, Proposal[Any]], attempts: Mapping[str, Attempts]
) -> tuple[dict[str, Change[Any]], list[str]]:
    """The first change of each lane outside its backoff, and the work that keeps the cluster from Ready."""
    changes = dict[str, Change[Any]]()
    work = []
    for lane, proposal in proposals.items():
        for change in proposal.changes:
            is_backing_off = lane in attempts and attempts[lane].is_backing_off(change, context.now_s)
            if not is_backing_off:
                changes.setdefault(lane, change)
            if not (change.is_routine or (is_backing_off and change.is_optional)):
                work.append(change.message or change.description)
        if proposal.waits_for:
            work.append(f"waiting for {proposal.waits_for}")
    return changes, work


def _is_brief(context: Context, decision: Decision, changes: Collection[Change[Any]]) -> bool:
    if not all(change.is_brief for change in changes):
        return False
    if decision.action is not None:
        return isinstance(decision.action, BriefAction)
    keeps_status = decision.operation in (KEEP, context.operation) and decision.upgrade is KEEP
    return bool(changes) and keeps_status and decision.cluster_id is None


def _decide(context: Context) -> Decision:
    row = MODES[context.mode]
    decision = _stop_when_paused(context) or _first(row.gates, context)
    admits_lanes = decision is None or decision.admits_lanes
    decision = evidence.hold_back(context, decision or _first(row.rules, context) or SETTLED)
    if decision.action is not None and context.is_backing_off(decision.action):
        # The rule can't do without this step.
        decision = replace(decision, action=None, requeue_after_s=REQUEUE_WAITING_S)
    return replace(decision, admits_lanes=admits_lanes)


def _first(rules: tuple[Rule, ...], context: Context) -> Decision | None:
    return next((decision for rule in rules if (decision := rule(context)) is not None), None)


def _requeue_after_s(context: Context, decision: Decision) -> float:
    if decision.action is not None:
        return inf  # it depends on the action's outcome
    is_starting = any(
        pod.is_running and not pod.is_ready and context.now_s - pod.created_s < START_S
        for pod in context.observed.pods
    )
    return min(decision.requeue_after_s, REQUEUE_STARTING_S) if is_starting else decision.requeue_after_s


def context_of(
    spec: ClusterSpec, observed: Observed, now_s: float, attempts: Attempts | None = None
) -> Context:
    """The input of all lanes. ``now_s`` is wall-clock time in seconds since the epoch.

    Raises:
        SpecError: the spec contradicts what exists.
    """
    spec = replace(spec, has_new_defaults=observed.has_new_defaults)
    workload = observed.workload
    spec = replace(spec, transport=next_transport(spec, observed, now_s))
    if origin.is_copy(observed):
        observed = origin.without_original(observed)
    else:
        observed = restoring.with_restored_id(observed)
        observed = recovering.without_finished_recovery(observed)
        observed = recovering.with_forgotten_recovery(observed, now_s, spec.progress_deadline_s)
    awaited_role = access.role_to_await(spec, observed)
    view = view_of(observed)
    mode = mode_of(spec, observed, view)
    if mode is not Mode.HIBERNATED:
        observed = hibernated.with_new_deadlines(spec, observed, now_s)
    images = observed.status.images or observed.default_images
    current_upgrade = upgrade.current_upgrade(spec, observed, images)
    spec = upgrade.spec_during(current_upgrade, spec)
    is_upgrading = current_upgrade is not None and not current_upgrade.has_failed
    storage = storage_goal(spec, observed, view, now_s, is_upgrading=is_upgrading)
    spec = replace(spec, volume_quota_bytes=storage.quota_bytes)
    state = past.initial_state(observed)
    restarted_at = observed.annotations.get(names.ANNOTATION_RESTARTED_AT, "")
    source, sha256 = _restore_source(spec, observed)
    # Use the current agent: the one that the cluster was created with may lack commands and fixes.
    pod_images = replace(images, agent=observed.default_images.agent)
    starts_together = state == STATE_NEW and past.starts_together(spec, pod_images)
    first_replicas = spec.replicas if starts_together else past.initial_replicas(observed, view)
    inputs = WorkloadInputs(
        cluster=observed.name,
        namespace=observed.namespace,
        uid=observed.uid,
        spec=spec,
        images=pod_images,
        replicas=workload.replicas if workload is not None else first_replicas,
        starts_together=starts_together,
        initial_state=state,
        claim_size=workload.claim_size if workload is not None else storage.size,
        storage_class=workload.storage_class if workload is not None else spec.storage_class,
        claim_metadata=workload.claim_metadata if workload is not None else None,
        ip_families=_ip_families(observed),
        account_name=observed.account_name,
        limited_resources=observed.limited_resources,
        restarted_at=restarted_at,
        awaited_role=awaited_role,
        forced_member=recovering.forced_member(observed),
        recovery_started_s=int(observed.status.operation.started_s) if observed.status.operation else 0,
        restore=None if source is None else storage_of(source, is_read_only=True),
        restore_sha256=sha256,
        takeovers=observed.takeovers,
        ignored_standbys=tuple(ignored_standbys(observed.annotations)),
        preferred_place=place_of_spare(spec, observed, view),
        had_data=past.former_id(observed) is not None,
    )
    return Context(
        spec=spec,
        observed=observed,
        view=view,
        mode=mode,
        storage=storage,
        images=images,
        now_s=now_s,
        wanted_hash=spec_hash(spec, images, restarted_at),
        wanted_workload=stateful_set(_starting_again(inputs, observed)),
        initial_state=state,
        attempts=attempts or Attempts(),
        upgrade=current_upgrade,
    )


def _starting_again(inputs: WorkloadInputs, observed: Observed) -> WorkloadInputs:
    """What a restore in place or the detaching of a copy changes in the StatefulSet."""
    workload = observed.workload
    images = inputs.images
    if (progress := observed.active_restore) is not None:
        inputs = replace(inputs, replicas=workload.replicas if workload else 0, in_place=progress)
    elif restoring.has_leftover_copy(observed):
        # Clean up with the member's image. Perhaps the restore has failed for lack of the agent's.
        cleaner = replace(images, agent=node_image(inputs.spec.image, images.node))
        inputs = replace(inputs, images=cleaner, in_place=observed.last_restore)
    if (chosen := copy.chosen_claim(observed)) is None:
        return inputs
    return replace(
        inputs,
        replicas=chosen.ordinal + 1,
        initial_state=STATE_EXISTING,
        detached_member=names.pod_name(observed.name, chosen.ordinal),
    )


def _ip_families(observed: Observed) -> tuple[str, ...]:
    """The pods' address families, as the API server chose them for the headless Service."""
    service: Mapping[str, Any] = observed.children.get(ChildKind.HEADLESS_SERVICE) or {}
    return tuple((service.get("spec") or {}).get("ipFamilies") or ("IPv4",))


def _restore_source(spec: ClusterSpec, observed: Observed) -> tuple[VolumeFile | S3Object | None, str | None]:
    if spec.restore is None:
        return None, None
    if spec.restore.archive is not None:
        return spec.restore.archive.place(observed.namespace, observed.name), None
    if spec.restore.source is not None:
        return spec.restore.source, spec.restore.sha256
    snapshot = observed.snapshot_source
    if snapshot is None or not snapshot.is_ready:
        return None, None
    return file_of_uri(snapshot.uri, snapshot.target), snapshot.sha256
