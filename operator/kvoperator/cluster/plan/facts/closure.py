"""Decides whether the client Service selects no pod, because clients would get or write the wrong data."""

from kvoperator.cluster.plan.facts.access import awaits_users
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.observed import Observed

__all__ = ["awaits_archives", "is_replaced", "must_close_service"]


def must_close_service(observed: Observed) -> bool:
    return awaits_users(observed) or awaits_archives(observed) or is_replaced(observed)


def awaits_archives(observed: Observed) -> bool:
    """Whether the cluster is new, and its backup target may have the data that its clients expect."""
    return observed.status.reason(ConditionType.ARCHIVE_CONTINUED) in (Reason.PENDING, Reason.SERVICE_CLOSED)


def is_replaced(observed: Observed) -> bool:
    """Whether another cluster takes this one's writes, by evidence that only this cluster's owner controls.

    That is a standby in its own namespace, or an archive in its own folder. Anybody else could claim to have
    replaced it, so other evidence only gives a warning.
    """
    reason = observed.status.reason(ConditionType.SOLE_WRITER)
    if reason == Reason.SERVICE_CLOSED:
        return True
    # After a forced switch, close the Service before the members are back to say whether they take writes.
    return not observed.is_fenced and any(
        (takeover.was_forced or reason == Reason.SUPERSEDED)
        and takeover.source_id == observed.status.cluster_id
        and takeover.standby.startswith(f"{observed.namespace}/")
        for takeover in observed.takeovers
    )
