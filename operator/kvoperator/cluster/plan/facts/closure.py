"""Decides whether the client Service selects no pod, because clients would get or write the wrong data."""

from kvoperator.cluster.plan.facts.access import awaits_users
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.observed import Observed

__all__ = ["awaits_archives", "is_replaced", "must_close_service", "replacing_standbys"]


def must_close_service(observed: Observed) -> bool:
    return awaits_users(observed) or awaits_archives(observed) or is_replaced(observed)


def awaits_archives(observed: Observed) -> bool:
    """Whether 0.11.0 has begun the cluster empty and closed, beside the data that its clients may expect."""
    return observed.status.reason(ConditionType.ARCHIVE_CONTINUED) in (Reason.PENDING, Reason.SERVICE_CLOSED)


def is_replaced(observed: Observed) -> bool:
    """Whether another cluster takes this one's writes, by evidence that only this cluster's owner controls.

    That is a standby in its own namespace, or a fence that 0.11.0 has stored in the members. Anybody else
    could claim to have replaced it, so other evidence only gives a warning.
    """
    has_stored_fence = observed.status.reason(ConditionType.SOLE_WRITER) == Reason.SERVICE_CLOSED
    return has_stored_fence or bool(replacing_standbys(observed))


def replacing_standbys(observed: Observed) -> tuple[str, ...]:
    """The standbys in the cluster's namespace that have taken over, and whose switch doesn't fence it."""
    if observed.is_switched:
        return ()
    is_unswitched = observed.own_fence or observed.status.reason(ConditionType.SOLE_WRITER)
    return tuple(
        takeover.standby
        for takeover in observed.takeovers
        # After a forced switch, don't wait for the members to say whether they take writes.
        if (takeover.was_forced or is_unswitched)
        and takeover.source_id == observed.status.cluster_id
        and takeover.standby.startswith(f"{observed.namespace}/")
    )
