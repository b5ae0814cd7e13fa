"""What a cluster would survive, what it would lose, and how long the status' answers hold."""

from collections.abc import Iterable
from dataclasses import replace
from enum import StrEnum
from math import ceil
from typing import Final

from kvoperator.model.conditions import Condition, ConditionStatus, Reason, Trait

__all__ = ["ALL_WRITES", "CONFIRM_S", "STALE_S", "UNKNOWN", "Survives", "bound_s", "bound_text", "unchecked"]

CONFIRM_S: Final = 300.0
"""An unchanged status gets a new `checkTime` this often. Each write wakes all who watch KVClusters."""
STALE_S: Final = CONFIRM_S + 120.0
"""An older status proves nothing. The margin is for a busy operator, and for a change of its leader."""
UNKNOWN: Final = "Unknown"
ALL_WRITES: Final = "All"

_DAY_S: Final = 86400
_BOUNDS_S: Final = (30, 60, 120, 300, 900, 3600, 3 * 3600, 6 * 3600, 12 * 3600)
"""The archive of an idle cluster is up to 25 s old, so a smaller bound would keep changing."""


class Survives(StrEnum):
    """The largest unit of which the cluster can lose any one, and still take writes."""

    ZONE = "Zone"
    NODE = "Node"
    NOTHING = "Nothing"


def unchecked(conditions: Iterable[Condition], why: str) -> tuple[Condition, ...]:
    """Conditions of an earlier pass, with Unknown for the good news that may have ended since."""
    unknown = ConditionStatus.UNKNOWN.value
    reason = Reason.NOT_CHECKED.value
    return tuple(
        replace(condition, status=unknown, reason=reason, message=f"{condition.type} is not checked: {why}")
        if condition.has(Trait.EXPIRES) and condition.status == ConditionStatus.TRUE
        else condition
        for condition in conditions
    )


def bound_s(age_s: float) -> int:
    """Round an age up, so that it seldom changes."""
    return next((limit_s for limit_s in _BOUNDS_S if age_s < limit_s), _DAY_S * ceil(age_s / _DAY_S))


def bound_text(seconds: int) -> str:
    units = ((_DAY_S, "d"), (3600, "h"), (60, "m"), (1, "s"))
    return next(f"<{seconds // length}{unit}" for length, unit in units if seconds % length == 0)
