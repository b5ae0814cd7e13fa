"""How many voters the PodDisruptionBudget must protect."""

from kvoperator.cluster.plan.decision import Context
from kvoperator.cluster.plan.facts.mode import Mode
from kvoperator.manifests.disruption import min_available
from kvoperator.model.observed import ChildKind, Observed

__all__ = ["is_budget_too_low", "protected_voters"]


def protected_voters(context: Context) -> int | None:
    """The number of voters whose quorum the budget keeps running. None leaves the budget as it is."""
    observed, view = context.observed, context.view
    if context.mode is Mode.HIBERNATED and not observed.pods:
        return 0  # or Kubernetes would report too few healthy pods for as long as the cluster sleeps
    if view.membership is None and ChildKind.DISRUPTION_BUDGET in observed.children:
        # There may be more voters than the spec now asks for. But a cluster that wakes needs its budget back.
        return len(observed.status.member_ids) if _present_minimum(observed) == 0 else None
    joining = sum(
        member.is_learner and member.has_started and ordinal < context.wanted_members.count
        for ordinal, member in view.by_ordinal.items()
    )
    return max(context.spec.replicas, len(view.voter_ids) + joining)


def is_budget_too_low(context: Context) -> bool:
    """Whether the existing budget would let drains take the quorum. A missing one is not too low."""
    present, voters = _present_minimum(context.observed), protected_voters(context)
    return present is not None and voters is not None and present < min_available(voters)


def _present_minimum(observed: Observed) -> int | None:
    minimum = observed.children.get(ChildKind.DISRUPTION_BUDGET, {}).get("spec", {}).get("minAvailable")
    return minimum if isinstance(minimum, int) else None
