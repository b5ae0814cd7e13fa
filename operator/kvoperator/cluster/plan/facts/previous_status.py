"""Corrects the status that an earlier pass wrote, where the volumes and the StatefulSet contradict it.

A status can be lost, restored from an old backup, or copied from another cluster. Planners see only the
corrected one.
"""

from dataclasses import replace

from kvoperator.cluster.plan.facts.claims import own_claims
from kvoperator.cluster.plan.facts.origin import is_copy
from kvoperator.model.names import ordinal_of
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import Operation, OperationType, PreviousStatus, Step, parse_id

__all__ = ["corrected_status"]


def corrected_status(spec: ClusterSpec, observed: Observed, now_s: float) -> PreviousStatus:
    status = observed.status
    if is_copy(observed):
        # This KVCluster is a copy, so its status describes the original, and most of it is dropped. Keep the
        # cluster ID until there are claims, because `is_copy` needs it to recognize the copy.
        cluster_id = None if observed.claims else status.cluster_id
        return PreviousStatus(cluster_id=cluster_id, images=status.images, conditions=status.conditions)
    if (restored_id := _restored_id(observed)) is not None:
        status = replace(status, cluster_id=restored_id, member_ids={}, operation=None)
    operation = status.operation
    if operation is not None and operation.type is OperationType.RECOVER:
        if not _has_recovery_finished(observed, operation.started_s):
            return status
        operation = None  # an old status must not repeat its recovery
    return replace(status, operation=_unfinished_recovery(spec, observed, now_s) or operation)


def _restored_id(observed: Observed) -> int | None:
    """The new cluster ID after a restore in place, if that cluster has answered and the status lacks it."""
    progress = observed.last_restore
    if progress is None or observed.status.cluster_id not in (None, parse_id(progress.former_id)):
        return None
    new_id = parse_id(progress.new_id)
    has_answered = observed.membership is not None and observed.membership.cluster_id == new_id
    return new_id if has_answered or not progress.is_active else None


def _has_recovery_finished(observed: Observed, started_s: float) -> bool:
    """Whether a member has run on a volume that was created after the recovery began."""
    return any(claim.member_id is not None and claim.created_s > started_s for claim in observed.claims)


def _unfinished_recovery(spec: ClusterSpec, observed: Observed, now_s: float) -> Operation | None:
    """The unfinished quorum recovery recorded on the StatefulSet, or else on the claims.

    If the operator forgot it, the members that the recovery has abandoned would start, and could form a
    second cluster.
    """
    workload = observed.workload
    chosen_member = ""
    if workload and workload.is_owned:
        has_finished = _has_recovery_finished(observed, workload.recovery_started_s or now_s)
        chosen_member = "" if has_finished else workload.forced_member
    forced_members = {claim.forced_member for claim in own_claims(observed)} - {""}
    if not chosen_member and len(forced_members) == 1:
        chosen_member = forced_members.pop()
    if (ordinal := ordinal_of(observed.name, chosen_member)) is None:
        return None
    return Operation(
        type=OperationType.RECOVER,
        ordinal=ordinal,
        step=Step.START_POD,
        started_s=int(now_s),
        deadline_s=int(now_s) + spec.progress_deadline_s,
    )
