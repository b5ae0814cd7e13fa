"""Changes the members' image: check, take a snapshot, roll out, and roll back if a member fails.

Until the rollout begins, and again after it has failed, all rules get a spec with the old image. So a pod
that restarts for another reason keeps its version, and a rollback is an ordinary rollout.
"""

from collections.abc import Sequence
from dataclasses import replace

from kvoperator.cluster.plan.decision import (
    REQUEUE_ACTED_S,
    REQUEUE_IDLE_S,
    Context,
    Decision,
    act,
    wait,
)
from kvoperator.cluster.plan.facts.faults import fault_of
from kvoperator.cluster.plan.facts.upgrade import is_broken, is_upgrade_forced, needs_feature_level_check
from kvoperator.cluster.plan.modes.serving.rollout import not_serving, roll_out
from kvoperator.cluster.plan.remedies import by_annotating, by_patch
from kvoperator.cluster.plan.steps.pods import restartable
from kvoperator.cluster.plan.steps.skips import why_upgrade_stops
from kvoperator.model.actions import CreateSnapshot, DeletePod
from kvoperator.model.advice import Remedy
from kvoperator.model.conditions import Condition, ConditionType, Reason
from kvoperator.model.images import node_image, version_of
from kvoperator.model.names import ANNOTATION_RETRY
from kvoperator.model.observed import ObservedPod
from kvoperator.model.snapshot import SnapshotPhase
from kvoperator.model.status import OperationType
from kvoperator.model.upgrade import Upgrade, UpgradePhase, why_too_old

__all__ = [
    "conclude",
    "is_on_trial",
    "prepare",
    "stop_after_skip",
    "unblock_recovery",
    "upgrade_conditions",
    "watch",
]


def watch(context: Context) -> Decision | None:
    """Roll back a failed upgrade, or unblock one. This runs early: a broken image may stall later rules."""
    upgrade = context.upgrade
    if upgrade is None:
        return None
    if corrected := _without_way_back(context, upgrade):
        return _enter_phase(context, corrected)
    for pod in context.observed.pods:
        if is_on_trial(context, pod) and (problem := _why_failed(context, pod)):
            return _enter_phase(context, replace(upgrade, phase=UpgradePhase.ROLLED_BACK, message=problem))
    if context.view.membership is not None:
        # If a learner can't start with the old image, `promote_learner` waits forever, and the later rule
        # `prepare` never runs. So call it from here.
        learners = (
            context.observed.pod(n) for n, member in context.view.by_ordinal.items() if member.is_learner
        )
        stuck = [pod.ordinal for pod in learners if pod is not None and is_broken(pod)]
        return prepare(context) if stuck and not not_serving(context, besides=stuck) else None
    return _roll_out_without_quorum(context, upgrade, context.observed.pods)


def is_on_trial(context: Context, pod: ObservedPod) -> bool:
    """Whether this pod's failure would roll an upgrade back. A new pod would get a new deadline."""
    upgrade = context.upgrade
    return (
        upgrade is not None
        and upgrade.phase is UpgradePhase.ROLLING_OUT
        and upgrade.new_image != upgrade.old_image
        and not (is_upgrade_forced(context.spec, upgrade) or context.is_outdated(pod))
        and not _why_unusable(context, upgrade.old_image)
    )


def _why_unusable(context: Context, image: str) -> str:
    level = context.observed.upgrade_facts.feature_level
    return "" if level is None else why_too_old(version_of(image), level)


def _without_way_back(context: Context, upgrade: Upgrade) -> Upgrade | None:
    """Stop a rollback, ours or a person's, if the feature level has risen since the rollout began."""
    if not (problem := _why_unusable(context, upgrade.old_image)):
        return None
    if upgrade.phase is UpgradePhase.ROLLED_BACK and not _why_unusable(context, upgrade.new_image):
        return replace(upgrade, phase=UpgradePhase.ROLLING_OUT, message=f"no rollback: {problem}")
    is_taken_back = upgrade.phase is UpgradePhase.ROLLING_OUT and _why_unusable(context, upgrade.new_image)
    images = (pod.image for pod in context.observed.pods if pod.is_ready)
    usable = next((image for image in images if not _why_unusable(context, image)), None)
    if is_taken_back and usable and not is_upgrade_forced(context.spec, upgrade):
        return replace(upgrade, old_image=usable, phase=UpgradePhase.REFUSED, message=problem)
    return None


def unblock_recovery(context: Context) -> Decision | None:
    """Let an upgrade proceed during a recovery if the surviving member can't serve with its image."""
    upgrade, operation = context.upgrade, context.operation
    if upgrade is None or operation is None:
        return None
    survivor = context.observed.pod(operation.ordinal)
    if survivor is None or context.view.membership is not None:
        return None
    return _roll_out_without_quorum(context, upgrade, [survivor])


def _roll_out_without_quorum(
    context: Context, upgrade: Upgrade, pods: Sequence[ObservedPod]
) -> Decision | None:
    """Roll the wanted image out to ``pods`` without a quorum, if their image may have caused the outage."""
    if upgrade.phase in (UpgradePhase.CHECKING, UpgradePhase.SNAPSHOTTING):
        if is_upgrade_forced(context.spec, upgrade) or any(map(is_broken, pods)):
            message = "without a quorum, nothing was checked and no snapshot was taken"
            return _enter_phase(context, replace(upgrade, phase=UpgradePhase.ROLLING_OUT, message=message))
    elif upgrade.phase is not UpgradePhase.REFUSED:
        return _replace_hung_pod(context, upgrade, pods)
    return None


def stop_after_skip(context: Context) -> Decision | None:
    upgrade = context.upgrade
    if upgrade is None or not (problem := why_upgrade_stops(context)):
        return None
    message = f"{_upgrade_text(upgrade)} has stopped: {problem}"
    stop = wait(message, _how_to_force(context, upgrade), reason=Reason.COMMAND_SKIPPED, operation=None)
    return replace(stop, requeue_after_s=REQUEUE_IDLE_S)


def prepare(context: Context) -> Decision | None:
    """Before the first pod restarts: check the version and the members' health, and take the snapshot."""
    upgrade = context.upgrade
    if upgrade is None or upgrade.phase not in (UpgradePhase.CHECKING, UpgradePhase.SNAPSHOTTING):
        return None
    is_forced = is_upgrade_forced(context.spec, upgrade)
    if (
        upgrade.phase is UpgradePhase.CHECKING
        and not is_forced
        and (blocker := _check_version(context, upgrade))
    ):
        return blocker
    # A member whose container can't run is upgraded first. The others follow only if it then serves.
    broken = [pod.ordinal for pod in context.observed.pods if is_broken(pod)]
    if not is_forced and (unavailable_member := not_serving(context, besides=broken)):
        # Another change of the spec may be what this member needs.
        restart = roll_out(context)
        if restart is not None and restart.action is not None:
            return restart
        message = f"{_upgrade_text(upgrade)} waits until {unavailable_member} is healthy"
        return wait(message, _how_to_force(context, upgrade), reason=Reason.UPGRADING, operation=None)
    if context.spec.upgrade.snapshot_target is not None and (blocker := _take_snapshot(context, upgrade)):
        return blocker
    return _enter_phase(context, replace(upgrade, phase=UpgradePhase.ROLLING_OUT))


def conclude(context: Context) -> Decision | None:
    """After the last pod has restarted: end the upgrade, or report its failure."""
    upgrade = context.upgrade
    if upgrade is None:
        return None
    if upgrade.has_failed:
        return replace(_status_decision(context, upgrade), operation=None, requeue_after_s=REQUEUE_IDLE_S)
    if unavailable_member := not_serving(context, besides=()):
        return wait(f"waiting for {unavailable_member} to serve again", reason=Reason.ROLLING_OUT)
    done = wait(f"{_upgrade_text(upgrade)} is done", reason=Reason.ROLLING_OUT, operation=None)
    return replace(done, upgrade=None, requeue_after_s=REQUEUE_ACTED_S)


def upgrade_conditions(context: Context, upgrade: Upgrade | None) -> tuple[Condition, ...]:
    if upgrade is None:
        return ()
    diagnosis = _status_decision(context, upgrade).diagnosis
    return (context.condition(ConditionType.UPGRADED, False, *diagnosis),)


def _check_version(context: Context, upgrade: Upgrade) -> Decision | None:
    if not needs_feature_level_check(upgrade):
        return None
    level = context.observed.upgrade_facts.feature_level
    if level is None:
        message = f"{_upgrade_text(upgrade)} waits for the cluster's feature level"
        return wait(message, _how_to_force(context, upgrade), reason=Reason.UPGRADING)
    if problem := why_too_old(version_of(upgrade.new_image), level):
        return _enter_phase(context, replace(upgrade, phase=UpgradePhase.REFUSED, message=problem))
    return None


def _take_snapshot(context: Context, upgrade: Upgrade) -> Decision | None:
    observed = context.observed
    facts = context.observed.upgrade_facts
    name = upgrade.snapshot
    if upgrade.phase is UpgradePhase.CHECKING:
        # Record the snapshot's name in the status before creating it, so that a restarted operator doesn't
        # take a second snapshot. Don't lengthen the suffix: with the longest cluster name, the result is
        # already as long as a KVSnapshot's name may be.
        name = f"{observed.name}-up-{int(context.now_s):x}"
        return _enter_phase(context, replace(upgrade, phase=UpgradePhase.SNAPSHOTTING, snapshot=name))
    if facts.snapshot_phase is None:
        action = CreateSnapshot(name=name, target=context.spec.upgrade.snapshot_target or {})
        return act(action, f"creating KVSnapshot {name}", reason=Reason.UPGRADING)
    if facts.snapshot_phase == SnapshotPhase.SUCCEEDED:
        return None
    detail = facts.snapshot_message[:256] or facts.snapshot_phase
    if facts.snapshot_phase != SnapshotPhase.FAILED:
        return wait(
            f"{_upgrade_text(upgrade)} waits for KVSnapshot {name}: {detail}", reason=Reason.UPGRADING
        )
    phase = UpgradePhase.ROLLING_OUT if is_upgrade_forced(context.spec, upgrade) else UpgradePhase.REFUSED
    return _enter_phase(
        context, replace(upgrade, phase=phase, message=f"KVSnapshot {name} has failed: {detail}")
    )


def _why_failed(context: Context, pod: ObservedPod) -> str:
    """The evidence from this pod that the new image doesn't work, or ""."""
    view = context.view
    member = view.by_ordinal.get(pod.ordinal)
    if pod.is_terminating or pod.is_node_lost or fault_of(pod) is not None:
        return ""
    members = context.observed.status.member_ids if view.membership is None else view.by_ordinal
    if members and pod.ordinal not in members:
        return ""
    if is_broken(pod):
        return f"{pod.name} doesn't start: {pod.message or pod.waiting_reason}"
    if member is not None and member.is_learner:
        return ""  # it may copy the data for as long as it needs
    deadline_s = context.spec.progress_deadline_s
    detail = pod.message and f": {pod.message}"
    return f"{pod.name} did not serve within {deadline_s:.0f} s{detail}" if _is_overdue(context, pod) else ""


def _is_overdue(context: Context, pod: ObservedPod) -> bool:
    operation, deadline_s = context.operation, context.spec.progress_deadline_s
    if pod.placed_s is None:
        # Waiting for a node or a volume says nothing about the image, and Kubernetes reports both. A pull
        # that hangs shows nothing at all.
        return pod.is_stuck and bool(pod.node) and not pod.message
    if pod.unready_since_s is not None:
        return context.now_s - max(pod.unready_since_s, pod.placed_s) >= deadline_s
    # A pod can be ready while its member doesn't serve. Blame it only if all other members serve.
    member = context.view.by_ordinal.get(pod.ordinal)
    return (
        operation is not None
        and operation.ordinal == pod.ordinal
        and context.now_s >= max(operation.deadline_s, max(pod.created_s, pod.placed_s) + deadline_s)
        and (member.id not in context.view.healthy_ids if member else len(context.observed.pods) == 1)
        and not_serving(context, besides=(pod.ordinal,)) is None
    )


def _replace_hung_pod(context: Context, upgrade: Upgrade, pods: Sequence[ObservedPod]) -> Decision | None:
    """Delete a pod that runs a bad image and doesn't serve. Without a quorum, no rollout would do that."""
    target_image = node_image(context.spec.image, context.images.node)
    good_versions = (version_of(upgrade.old_image), version_of(target_image))
    is_forced = is_upgrade_forced(context.spec, upgrade)
    for pod in restartable(context):
        if pod not in pods or not context.is_outdated(pod):
            continue
        has_bad_image = is_forced or version_of(pod.image) not in good_versions
        if has_bad_image and (not pod.is_ready or len(context.observed.pods) == 1):
            action = DeletePod(name=pod.name, uid=pod.uid, why=f"it doesn't serve with {pod.image}")
            return act(action, f"replacing pod {pod.name}", reason=Reason.ROLLING_OUT)
    return None


def _enter_phase(context: Context, upgrade: Upgrade) -> Decision:
    """Write the next phase into the status. Only the next pass acts on it."""
    operation = context.operation
    if operation is not None and operation.type is OperationType.ROLLOUT:
        operation = None  # the next rollout gets a new deadline
    decision = _status_decision(context, upgrade)
    return replace(decision, operation=operation, upgrade=upgrade, requeue_after_s=REQUEUE_ACTED_S)


def _status_decision(context: Context, upgrade: Upgrade) -> Decision:
    if not upgrade.has_failed:
        return wait(f"{_upgrade_text(upgrade)} is in the phase {upgrade.phase}", reason=Reason.UPGRADING)
    observed = context.observed
    attempt = int(upgrade.attempt) + 1 if upgrade.attempt.isdecimal() else 1
    retry = by_annotating(observed, "Correct spec.version, or try again", ANNOTATION_RETRY, attempt)
    if upgrade.phase is UpgradePhase.REFUSED:
        return wait(
            f"{_upgrade_text(upgrade)} is refused: {upgrade.message}", retry, reason=Reason.UPGRADE_REFUSED
        )
    message = f"{_upgrade_text(upgrade)} was rolled back: {upgrade.message}"
    return wait(message, retry, reason=Reason.UPGRADE_ROLLED_BACK)


def _how_to_force(context: Context, upgrade: Upgrade) -> Remedy:
    spec = {"upgrade": {"forceVersion": version_of(upgrade.new_image)}}
    return by_patch(context.observed, "To continue without checks", spec)


def _upgrade_text(upgrade: Upgrade) -> str:
    old, new = version_of(upgrade.old_image), version_of(upgrade.new_image)
    return f"the change from {old} to {new}" if old != new else f"the change to {upgrade.new_image}"
