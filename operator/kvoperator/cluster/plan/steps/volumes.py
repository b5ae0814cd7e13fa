"""The only place that deletes volumes. `evidence` then checks that no member needs them."""

from collections.abc import Iterable
from dataclasses import replace

from kvoperator.cluster.plan.decision import Context, Decision, act, wait
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.cluster.plan.facts.quorum import has_quorum
from kvoperator.cluster.plan.remedies import by_deleting
from kvoperator.cluster.plan.steps.evidence import why_unused
from kvoperator.model.actions import DeleteClaim, DeletePod
from kvoperator.model.conditions import Reason
from kvoperator.model.observed import ObservedClaim
from kvoperator.model.status import Operation

__all__ = ["delete_volume", "delete_volumes", "deletion_of", "discard_volume"]


def deletion_of(claim: ObservedClaim, why: str) -> DeleteClaim:
    return DeleteClaim(name=claim.name, uid=claim.uid, why=why)


def delete_volumes(
    context: Context, claims: Iterable[ObservedClaim], why: str, reason: Reason
) -> Decision | None:
    """The next step in deleting the claims; None once they are gone."""
    claim = min(claims, key=lambda claim: claim.is_terminating, default=None)
    return None if claim is None else delete_volume(context, claim, why, reason)


def delete_volume(context: Context, claim: ObservedClaim, why: str, reason: Reason) -> Decision:
    """Delete the claim, or wait until it is gone. Ask the user if it may hold another cluster's data."""
    observed = context.observed
    if claim.is_terminating:
        message = (
            f"waiting for PVC {claim.name} to be deleted. To see which pods still use it: "
            f"kubectl describe pvc {claim.name} -n {observed.namespace}"
        )
        return wait(message, reason=reason)
    # A request to detach a copied cluster permits deleting its other volumes, although they are still marked
    # as the original cluster's.
    if not context.volume(claim).may_be_deleted and context.mode is not Mode.COPY:
        problem = (
            f"PVC {claim.name} is in the way, and no label or annotation shows that it is this cluster's"
        )
        remedy = by_deleting(observed, "If its data is not needed", f"pvc {claim.name}")
        return wait(problem, remedy, reason=Reason.FOREIGN_VOLUME)
    # Without a healthy quorum, this volume may still be needed for a recovery. Modes that rebuild the cluster
    # from one member have their own check in `start_again`: that member must be serving.
    if context.mode is Mode.SERVING and not has_quorum(context.view.voter_ids, context.view.healthy_ids):
        return wait(f"PVC {claim.name} is kept until most voters are healthy", reason=reason)
    return act(deletion_of(claim, why), f"deleting PVC {claim.name}", reason=reason)


def discard_volume(context: Context, ordinal: int, operation: Operation) -> Decision | None:
    """Delete the volume claim that the operation names; None once it is gone.

    The claim is deleted before the pod. Kubernetes keeps the claim until the pod is gone, and the next pod
    can't start with a claim that is being deleted.
    """
    claim = context.observed.claim(ordinal)
    if claim is None or claim.uid != operation.discard_claim_uid:
        return None
    pod = context.observed.pod(ordinal)
    decision = delete_volume(context, claim, why_unused(context, claim), Reason.REPAIRING)
    if claim.is_terminating and pod is not None and (not pod.is_terminating or pod.cannot_stop):
        action = DeletePod(
            name=pod.name,
            uid=pod.uid,
            why="its volume is discarded",
            is_forced=pod.cannot_stop,
            has_clients=False,
        )
        decision = act(action, f"discarding the volume of {pod.name}", reason=Reason.REPAIRING)
    return replace(decision, operation=operation)
