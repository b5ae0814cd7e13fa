"""Restoring a cluster in place. Its KVCluster, Services and Secrets stay, and it gets a new cluster ID.

The current data must be saved first, and a failed restore must leave it intact. The phases are:

1. Gathering: only a bare quorum keeps running, so every write needs the first member. Once it answers a
   linearizable read, its volume has all acknowledged writes, in whatever order the pods stop.
2. Stopping: all pods stop.
3. Preparing: an init container restores next to the first member's data, and archives the old data.
   After a failure up to here, the members start again as they were.
4. Swapping: the first member starts on the restored data. Once it serves, the other volumes are deleted, and
   the cluster grows to ``spec.replicas``.

With `backup.autoRestore`, a cluster that has lost all volumes begins at step 2, in which each pod then
proves that its volume is empty. Only the first pod of step 3 mounts the backups, as one node at a time can.

The first volume claim records the phase, so the work outlasts the status, the request and the KVCluster.
While that volume is empty and may be replaced, the StatefulSet has a copy.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from kvoperator.cluster.plan.decision import START_S, Context, Decision, act, wait
from kvoperator.cluster.plan.facts.quorum import quorum_of
from kvoperator.cluster.plan.modes.founding import last_known_members
from kvoperator.cluster.plan.modes.restore_request import has_lost_volumes, new_request, refusal
from kvoperator.cluster.plan.steps import pods
from kvoperator.cluster.plan.steps.start_again import SurvivorSteps
from kvoperator.cluster.plan.steps.volumes import delete_volume
from kvoperator.cluster.plan.steps.workload import apply_workload, scale_to
from kvoperator.model import names
from kvoperator.model.actions import DeletePod, PatchClaim
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.names import ANNOTATION_RESTORE
from kvoperator.model.observed import ClusterId, Observed, hex_id
from kvoperator.model.pod_life import NODE_WAIT_S
from kvoperator.model.restore import FINAL_FAILURES, Phase, Progress
from kvoperator.model.status import parse_id

__all__ = [
    "begin",
    "delete_leftover_pods",
    "has_leftover_copy",
    "restore_in_place",
]

_WHY: Final = "restore in place"
_STEPS: Final = SurvivorSteps(Reason.RESTORING, _WHY, forces_lost_pods=False)
_EMPTY: Final = "emptyVolumes"
"""In the progress of an automatic restore: the uids of the claims that were found empty."""
_MISPLACED: Final = "misplacedVolume"
"""And the uid of the first claim, if no node can mount both it and the backups."""


def has_leftover_copy(observed: Observed) -> bool:
    """Whether a restore has failed, and no new first pod has cleaned up its partly restored data yet."""
    last = observed.last_restore
    pod = observed.pod(0)
    workload = observed.workload
    if last is None or last.phase is not Phase.FAILED or workload is None:
        return False
    return workload.has_init_containers if pod is None else pod.restore.step == Phase.PREPARING


def restore_in_place(context: Context) -> Decision:
    progress = context.observed.active_restore
    assert progress is not None
    if progress.phase is not Phase.SWAPPING and (failure := _failure(context, progress)):
        decision = _enter_phase(context, progress, Phase.FAILED, failure)
    else:
        step = {Phase.GATHERING: _gather, Phase.STOPPING: _stop, Phase.PREPARING: _prepare}
        workload_wait = None if context.observed.workload else wait("waiting for the StatefulSet")
        decision = (
            apply_workload(context) or workload_wait or step.get(progress.phase, _swap)(context, progress)
        )
    if context.observed.status.cluster_id is None and (former_id := parse_id(progress.former_id)):
        # The status was lost, and the client Service needs an ID.
        decision = replace(decision, cluster_id=ClusterId(former_id))
    return replace(decision, reason=Reason.RESTORING, operation=None)


def begin(context: Context) -> Decision | None:
    if (request := new_request(context.observed)) and not refusal(context, request):
        phase = Phase.GATHERING
    elif has_lost_volumes(context):
        request = ""
        phase = Phase.STOPPING
    else:
        return None
    former_id = hex_id(context.observed.status.cluster_id or 0)
    return _enter_phase(
        context, Progress(request=request, former_id=former_id, phase=phase, since_s=0), phase
    )


def _enter_phase(
    context: Context,
    progress: Progress,
    phase: Phase,
    result: Mapping[str, Any] | None = None,
    extra_annotations: Mapping[str, str] | None = None,
) -> Decision:
    """Enter ``phase`` by recording it on the first volume claim."""
    claim = context.observed.claim(0)
    if claim is None:
        return _STEPS.scale(context, 1) or wait(f"waiting for a new volume: {context.observed.obstacle(0)}")
    progress = replace(progress, phase=phase, since_s=int(context.now_s), result=result or progress.result)
    annotations = {ANNOTATION_RESTORE: progress.encode(), **(extra_annotations or {})}
    action = PatchClaim(name=claim.name, uid=claim.uid, labels={}, annotations=annotations)
    return act(action, f"{_WHY}: {phase}", reason=Reason.RESTORING)


def _failure(context: Context, progress: Progress) -> Mapping[str, Any] | None:
    """The error with which to abort the restore, or None to continue.

    An automatic restore (one without a request) has no old data to fall back on. So it keeps retrying, unless
    a volume turns out to hold data, the archive still grows, or `spec.backup` no longer asks for it.
    """
    observed, backup = context.observed, context.spec.backup
    runs = {pod.ordinal: pod.restore for pod in observed.pods if pod.restore.step == progress.phase}
    if backup is None or not (progress.request or backup.has_auto_restore):
        return {"error": "spec.backup was changed"}
    if not progress.request:
        return next((run.result for run in runs.values() if run.result.get("code") in FINAL_FAILURES), None)
    if problem := _abort_reason(context):
        return {"error": problem}
    if (first := runs.get(0)) and (first.result or first.is_running):
        return first.result if "error" in first.result else None
    return {"error": problem} if (problem := _timeout_message(context, progress)) else None


def _abort_reason(context: Context) -> str:
    """Why the restore can't finish, or "".

    A pod that can't stop, or is always evicted, would hold it up for ever.
    Aborting lets the other members serve again.
    """
    if any(claim.is_terminating for claim in context.observed.claims):
        return "a PVC was deleted"
    for pod in context.observed.pods:
        if pod.is_node_lost:
            return f"the node of {pod.name} is unreachable"
        if pod.cannot_stop:
            return f"{pod.name}: {pod.why_it_stays}"
        if pod.restore.step == Phase.PREPARING and pod.is_stuck and pod.cause is Reason.CONTAINER_FAILED:
            return f"{pod.name}: {pod.message}"
    return ""


def _timeout_message(context: Context, progress: Progress) -> str:
    """The error message if the current phase has timed out, or "".

    If the bare quorum fails during Gathering, the timeout is only START_S, because clients then need the
    members that were stopped. For the same reason, Preparing ends as soon as its pod is stuck.
    """
    observed = context.observed
    is_down = progress.phase is Phase.GATHERING and context.view.membership is None
    is_overdue = context.now_s - progress.since_s > context.spec.progress_deadline_s
    if progress.phase is Phase.PREPARING:  # after an eviction, the next pod gets its own time
        is_overdue = not context.is_on_its_way(0)
    if not (is_overdue or (is_down and context.unavailable_s >= START_S)):
        return ""
    ordinals = range(observed.workload.replicas if observed.workload else 0)[: names.MAX_MEMBERS]
    causes = (f"{context.pod_name(n)}: {cause}" for n in ordinals if (cause := observed.obstacle(n)))
    ready = observed.status.condition(ConditionType.READY)
    refused = [ready.message] if ready and ready.reason == Reason.REFUSED else []
    return ". ".join([f"the phase {progress.phase} has timed out", *([*causes] or refused)])


def _run_pods(context: Context, count: int, step: Phase | None = None) -> Decision | None:
    """The next step toward running only the first ``count`` pods; None once that is done.

    If ``step`` is given, pods that were created for another phase are replaced.
    """
    pods_to_stop = [
        pod for pod in context.observed.pods if pod.is_terminating or step not in (None, pod.restore.step)
    ]
    stopping = _STEPS.run_only(context, count) or _STEPS.stop(context, pods_to_stop)
    return stopping or pods.delete_ended_pods(context) or pods.delete_stuck_outdated_pods(context)


def _gather(context: Context, progress: Progress) -> Decision:
    first = context.observed.statuses.get(0)
    voters = context.view.voter_ids
    if not voters or first is None or not first.is_linearizable:
        workload = context.observed.workload
        needed = quorum_of(len(last_known_members(context)) or context.spec.replicas)
        if workload is not None and workload.replicas < needed:  # somebody has scaled or deleted it
            return act(scale_to(context, needed, _WHY), f"{_WHY}: scaling the pods to {needed}")
        unresponsive = next((n for n in range(needed) if n not in context.observed.statuses), 0)
        return wait(f"waiting for {context.pod_name(unresponsive)} to have all writes")
    return _run_pods(context, quorum_of(len(voters))) or _enter_phase(context, progress, Phase.STOPPING)


def _stop(context: Context, progress: Progress) -> Decision:
    observed = context.observed
    readers = wait("waiting for the readers to stop") if observed.readers.running else None
    if progress.request:
        return _run_pods(context, 0) or readers or _enter_phase(context, progress, Phase.PREPARING)
    if any(pod.restore.step != Phase.STOPPING for pod in observed.pods) and (
        stopping := _run_pods(context, 0)
    ):
        return stopping
    count = max((claim.ordinal + 1 for claim in observed.claims), default=1)
    return (
        _run_agents(context, count, Phase.STOPPING, "checking the volume of")
        or readers
        or _enter_phase(context, progress, Phase.PREPARING, {_EMPTY: [one.uid for one in observed.claims]})
    )


def _prepare(context: Context, progress: Progress) -> Decision:
    observed = context.observed
    if not progress.request:
        if any(
            claim.ordinal and claim.uid not in progress.result.get(_EMPTY, ()) for claim in observed.claims
        ):
            return _enter_phase(context, progress, Phase.STOPPING)
        if decision := _move_to_backups(context, progress):
            return decision
    elif any(pod.restore.step != Phase.PREPARING for pod in observed.pods):
        return _enter_phase(context, progress, Phase.FAILED, {"error": "somebody has started a member"})
    return _run_agents(context, 1, Phase.PREPARING, "preparing the restore on") or _enter_phase(
        context, progress, Phase.SWAPPING, observed.pods[0].restore.result
    )


def _run_agents(context: Context, count: int, step: Phase, task: str) -> Decision | None:
    """None once the agents of the first ``count`` pods have succeeded, and no other pod is left."""
    if decision := _run_pods(context, count, step):
        return decision
    for ordinal in range(count):
        pod = context.observed.pod(ordinal)
        if pod is None or pod.restore.is_running or not pod.restore.result or "error" in pod.restore.result:
            return wait(
                f"{task} {context.pod_name(ordinal)}: {context.observed.obstacle(ordinal) or 'starting'}"
            )
    return None


def _move_to_backups(context: Context, progress: Progress) -> Decision | None:
    """Replace the first volume, which is empty, if it ties its pod to another zone or node than the backups.

    The next volume is made for a pod that mounts both.
    """
    pod, claim, workload = context.observed.pod(0), context.observed.claim(0), context.observed.workload
    if claim is None or workload is None or claim.uid not in progress.result.get(_EMPTY, ()):
        return None
    if claim.uid == progress.result.get(_MISPLACED) and workload.restore == progress:
        why = "it is empty, and no node can mount it together with the backups"
        return _run_pods(context, 0) or delete_volume(context, claim, why, Reason.RESTORING)
    if pod is None or not (pod.is_pinned and pod.has_backup_volume):
        return None
    if pod.lacks_room and context.now_s - pod.created_s < NODE_WAIT_S:
        return None
    return _enter_phase(context, progress, Phase.PREPARING, {**progress.result, _MISPLACED: claim.uid})


def _swap(context: Context, progress: Progress) -> Decision:
    observed = context.observed
    view = context.view
    name = context.pod_name(0)
    first, *others = observed.claims
    serves_restored_data = (
        view.membership is not None and hex_id(view.membership.cluster_id) == progress.new_id
    )
    # Once the restored member answers, it accepts writes. So go on even if its claim was deleted: only
    # replication to new members can save those writes.
    if first.is_terminating and not serves_restored_data:
        return wait(f"PVC {first.name} was deleted, so the other volumes are kept")
    if decision := _run_pods(context, 1, Phase.SWAPPING):
        return decision
    if not serves_restored_data or (member := view.by_ordinal.get(0)) is None:
        state = observed.obstacle(0) or observed.member_problem or "starting"
        return wait(f"waiting for {name} to serve the restored data: {state}")
    # Volumes beyond spec.replicas may have been kept on purpose. The usual rules decide about them.
    old_claims = [claim for claim in others if claim in context.used_claims]
    if decision := _STEPS.discard(context, 0, old_claims):
        return decision
    extra_annotations = {
        names.ANNOTATION_MEMBER_ID: hex_id(member.id),
        names.ANNOTATION_CLUSTER_ID: progress.new_id,
    }
    return _enter_phase(context, progress, Phase.RESTORED, extra_annotations=extra_annotations)


def delete_leftover_pods(context: Context) -> Decision | None:
    """Delete pods that are stuck in the init containers of a restore that has ended.

    A failed restore leaves such pods behind, and `kubectl rollout undo` can bring them back.
    """
    for pod in pods.restartable(context):
        is_stuck = pod.restore.step in (Phase.STOPPING, Phase.PREPARING) or (
            pod.restore.step and pod.cause is Reason.INIT_FAILED
        )
        if is_stuck:
            deletion = DeletePod(name=pod.name, uid=pod.uid, why="its restore has ended")
            return apply_workload(context) or act(deletion, f"replacing pod {pod.name}")
    return None
