"""Keeps clients away from data that may have users whose KVUsers were deleted while no member ran.

The lane `users` sets its condition, and the lane `children` closes the client Service accordingly.
"""

from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.reading import Reader
from kvoperator.model.serving import CLOSED, LABEL_SERVING
from kvoperator.model.users import UsersCondition, UsersReason

__all__ = ["awaits_users", "is_service_closed"]


def awaits_users(observed: Observed) -> bool:
    return any(
        one.type == UsersCondition.MATCH and one.reason in (UsersReason.PENDING, UsersReason.CLOSED)
        for one in observed.status.conditions
    )


def is_service_closed(observed: Observed) -> bool:
    service = Reader(observed.children.get(ChildKind.CLIENT_SERVICE, {}), "")
    return service.section("spec").section("selector").value(LABEL_SERVING) == CLOSED
