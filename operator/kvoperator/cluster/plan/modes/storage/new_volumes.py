"""Replaces the members' volumes with ones of another class or size, using the scaling and repair steps.

1. Before any member is touched, a volume of the new kind must work. The spare joins on such a volume.
   If there is no room for a spare, or it has another kind, a trial Job tests one.
2. Each member with an outdated volume is replaced, while all others are healthy voters. So when a volume is
   deleted, `spec.replicas` voters have all data, or one fewer without a spare.
3. The spare is removed.

`goal` says which volumes are outdated, and whether there is a spare.
"""

from collections import Counter
from dataclasses import replace

from kvoperator.cluster.plan.decision import KEEP, REQUEUE_IDLE_S, Context, Decision, MemberGoal, act, wait
from kvoperator.cluster.plan.facts.claims import Content, classify, template_of
from kvoperator.cluster.plan.facts.faults import Fault
from kvoperator.cluster.plan.facts.quorum import can_remove
from kvoperator.cluster.plan.facts.view import ClusterView
from kvoperator.cluster.plan.modes.serving import membership
from kvoperator.cluster.plan.modes.serving.repair import remove_to_replace
from kvoperator.cluster.plan.modes.serving.rollout import not_serving
from kvoperator.cluster.plan.modes.storage.spare import is_changing_nodes
from kvoperator.cluster.plan.remedies import by_request
from kvoperator.manifests.metadata import Manifest
from kvoperator.manifests.trial import trial_job
from kvoperator.model.actions import CreateJob, DeleteObject, DeletePod
from kvoperator.model.advice import Remedy
from kvoperator.model.conditions import Reason
from kvoperator.model.names import ANNOTATION_APPLIED_HASH, ANNOTATION_REPLACE_MEMBER
from kvoperator.model.observed import Observed, ObservedClaim, ObservedPod
from kvoperator.model.pod_life import NODE_WAIT_S
from kvoperator.model.quantity import parse_quantity, quantity_text
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import OperationType
from kvoperator.model.storage import Method, StorageGoal, claim_usage

__all__ = [
    "check_resource_quotas",
    "end_trial",
    "free_node",
    "member_goal",
    "remove_unneeded_spare",
    "replace_outdated",
    "run_trial",
]


def member_goal(spec: ClusterSpec, observed: Observed, view: ClusterView, storage: StorageGoal) -> MemberGoal:
    """All that scaling and replacing need to know of storage."""
    edit = "the change to spec.storage, which you can revert"
    unstarted = (n for n, member in view.by_ordinal.items() if storage.method and not member.has_started)
    notes = dict.fromkeys(unstarted, f", whose volume follows {edit}")
    stale = (claim.ordinal for claim in observed.claims if _is_stale_unbound_claim(claim, observed))
    unusable = dict.fromkeys(stale, "it got no volume with the former template")
    spare = ", and the volumes change with the help of a spare member" if storage.has_spare else ""
    return MemberGoal(
        count=spec.replicas + storage.has_spare,
        why=f"spec.replicas is {spec.replicas}{spare}",
        can_start_ahead=not storage.is_template_outdated,
        unusable_volumes={**unusable, **storage.outdated},
        temporary_volume=spec.replicas if _would_block_spare(spec, observed, storage) else None,
        notes=notes | {spec.replicas: f", the spare for {edit}"},
    )


def _is_stale_unbound_claim(claim: ObservedClaim, observed: Observed) -> bool:
    """Whether an unbound claim from an older claim template fails to provision, or is too large."""
    if observed.workload is None or classify(claim, observed).content is not Content.NOTHING:
        return False
    is_too_large = claim.requested_bytes > parse_quantity(observed.workload.claim_size or "0")
    return template_of(claim, observed) == "former" and (bool(claim.warning) or is_too_large)


def _would_block_spare(spec: ClusterSpec, observed: Observed, storage: StorageGoal) -> bool:
    """Whether a spare that is removed early would find its own volume in the way when it returns."""
    claim = observed.claim(spec.replicas)
    if claim is None or not any(ordinal < spec.replicas for ordinal in storage.outdated):
        return False
    return template_of(claim, observed) != "former" or classify(claim, observed).is_fresh


def free_node(context: Context) -> Decision | None:
    """Delete a pod without data that was scheduled ahead of a lower ordinal. This needs no quorum.

    Such a pod belongs to the spare or to a scale-out, and may occupy the node that the lower ordinal needs.
    """
    observed = context.observed
    for pod in reversed(observed.pods):
        claim = observed.claim(pod.ordinal)
        if (
            not pod.node
            or pod.is_terminating
            or pod.is_ready
            or not (claim and context.volume(claim).is_fresh)
        ):
            continue
        for waiting in observed.pods:
            # The scheduler takes older pods first, so one deletion is enough.
            is_behind = waiting.ordinal < pod.ordinal and waiting.created_s >= pod.created_s
            if is_behind and waiting.lacks_room and _is_urgent(context, waiting):
                why = f"{waiting.name} may need its node"
                action = DeletePod(name=pod.name, uid=pod.uid, why=why, has_clients=False)
                return act(action, f"deleting the new pod {pod.name}")
    return None


def _is_urgent(context: Context, waiting: ObservedPod) -> bool:
    """Whether the pod is a voter's that is down, or has waited in vain for a new node."""
    claim = context.observed.claim(waiting.ordinal)
    has_data = claim is not None and not context.volume(claim).is_fresh
    return has_data or context.now_s - waiting.created_s >= NODE_WAIT_S


def remove_unneeded_spare(context: Context) -> Decision | None:
    """Remove an unneeded spare early: a new member may be waiting for the spare's node or volume."""
    view, storage, count = context.view, context.storage, context.spec.replicas
    if storage.method is None or storage.has_spare or max(view.by_ordinal, default=0) > count:
        return None
    if count in view.voter_ordinals and (
        storage.method is Method.SPARE
        or not can_remove(view.by_ordinal[count].id, view.voter_ids, view.healthy_ids)
    ):
        return None
    step = (
        membership.stop_leftover_pods(context)
        or membership.delete_leftover_volumes(context)
        or membership.shrink(context)
    )
    operation = context.operation
    is_repairing = (
        operation is not None and operation.type is OperationType.REPLACE and operation.ordinal < count
    )
    return replace(step, operation=KEEP) if step and is_repairing else step


def _outdated_members(context: Context) -> list[int]:
    return [ordinal for ordinal in context.storage.outdated if ordinal < context.spec.replicas]


def _desired_trial_job(context: Context) -> Manifest | None:
    if not context.storage.needs_trial or not _outdated_members(context):
        return None
    return trial_job(context.observed, context.spec, context.images, context.storage.size)


def end_trial(context: Context) -> Decision | None:
    """Delete the trial Job once it has passed or is outdated. Its volume is deleted with its pod."""
    if (trial := context.observed.trial) is None:
        return None
    desired_job = _desired_trial_job(context)
    if desired_job and desired_job["metadata"]["annotations"][ANNOTATION_APPLIED_HASH] == trial.manifest_hash:
        return None
    action = DeleteObject(kind="Job", name=trial.name, uid=trial.uid)
    return act(action, f"deleting Job {trial.name}", reason=Reason.RESIZING)


def run_trial(context: Context) -> Decision | None:
    desired_job = _desired_trial_job(context)
    trial = context.observed.trial
    if desired_job is None or context.storage.awaits_rollout:
        return None
    name = desired_job["metadata"]["name"]
    message = f"Job {name} tests a volume with the settings of spec.storage before members are replaced"
    if trial is None:
        return act(
            CreateJob(manifest=desired_job, why=message), message, reason=Reason.RESIZING, operation=None
        )
    if trial.has_passed and trial.may_choose_zone:
        problem = (
            "the storage class may put a new volume into a zone that has no node for its member. Choose a "
            "class with volumeBindingMode: WaitForFirstConsumer, or revert the change to spec.storage"
        )
        purpose = "If its volumes work in all zones, replace each member yourself, beginning with this one"
        remedy = by_request(
            context.observed, purpose, ANNOTATION_REPLACE_MEMBER, _outdated_members(context)[0]
        )
        return _stop(Reason.RESIZE_FAILED, problem, remedy)
    reason = trial.cause or Reason.RESIZING
    if context.now_s - trial.created_s >= context.spec.progress_deadline_s and not reason.severity.is_problem:
        reason = Reason.DEADLINE_EXCEEDED
    return wait(message + (trial.obstacle and f": {trial.obstacle}"), reason=reason, operation=None)


def _stop(reason: Reason, problem: str, *remedies: Remedy) -> Decision:
    decision = wait(f"no volume is replaced: {problem}", *remedies, reason=reason, operation=None)
    return replace(decision, requeue_after_s=REQUEUE_IDLE_S)


def check_resource_quotas(context: Context) -> Decision | None:
    """Stop unless all new volumes fit. The spare or the trial shows that only for one."""
    storage, edit = context.storage, context.storage.record.edit
    if edit is None or storage.awaits_rollout or not _outdated_members(context):
        return None
    growth = Counter[str]()
    for claim in context.used_claims:
        new_class = edit.storage_class or claim.storage_class
        growth.update(claim_usage(new_class, storage.changes[claim.ordinal].size_bytes))
        growth.subtract(claim_usage(claim.storage_class, claim.requested_bytes))
    for (name, resource), room in context.observed.storage_room.items():
        if growth[resource] > max(room, 0):
            problem = (
                f"the new volumes would exceed {resource} of ResourceQuota {name} by "
                f"{quantity_text(growth[resource] - room)}. Revert the change to spec.storage, or raise the "
                f"quota: kubectl edit resourcequota {name} -n {context.observed.namespace}"
            )
            return _stop(Reason.QUOTA_EXCEEDED, problem)
    return None


def replace_outdated(context: Context) -> Decision | None:
    """Remove the next member with an outdated volume, the leader last. `repair` continues from there."""
    view = context.view
    storage = context.storage
    ordinals = _outdated_members(context)
    needed = range(context.spec.replicas + (storage.method is not Method.IN_PLACE))
    if not ordinals or storage.awaits_rollout or not view.voter_ordinals.issuperset(needed):
        return None
    if storage.needs_trial or check_resource_quotas(context):
        return None  # later rules report this, after a drain has been undone

    def order(ordinal: int) -> tuple[bool, bool, int]:
        member_id = view.by_ordinal[ordinal].id
        return member_id in view.healthy_ids, member_id == view.leader_id, -ordinal

    ordinal = min(ordinals, key=order)
    # Without a spare, don't discard the data of a member that is only temporarily down: its replacement might
    # find no node.
    pod = context.observed.pod(ordinal)
    may_be_down = (
        storage.method is not Method.IN_PLACE
        or (pod and not pod.node and is_changing_nodes(context.observed))
        or (pod and pod.is_stuck and pod.is_failing and pod.last_exit)
    )
    if unavailable_member := not_serving(context, besides=(ordinal,) if may_be_down else ()):
        message = f"waiting for {unavailable_member} before {context.pod_name(ordinal)} gets a new volume"
        return wait(message, reason=Reason.REPAIRING)
    fault = Fault(ordinal=ordinal, why=storage.outdated[ordinal])
    return remove_to_replace(context, fault, view.by_ordinal[ordinal], is_planned=True)
