"""Which failures a cluster survives, which writes it could lose, and when its status becomes stale."""

from collections.abc import Iterable
from dataclasses import replace
from enum import StrEnum
from math import ceil
from typing import Final

from kvoperator.model.conditions import Condition, ConditionStatus, Reason, Trait

__all__ = [
    "ALL_WRITES",
    "STALE_S",
    "STATUS_REFRESH_S",
    "UNKNOWN",
    "Survives",
    "bound_s",
    "bound_text",
    "unchecked",
]

STATUS_REFRESH_S: Final = 300.0
"""An unchanged status gets a new `checkTime` this often. Each write wakes every KVCluster watcher."""
STALE_S: Final = STATUS_REFRESH_S + 120.0
"""A status older than this is stale. The margin allows for a busy operator and for a leader failover."""
UNKNOWN: Final = "Unknown"
ALL_WRITES: Final = "All"

_DAY_S: Final = 86400
_BOUNDS_S: Final = (30, 60, 120, 300, 900, 3600, 3 * 3600, 6 * 3600, 12 * 3600)
"""The steps to which `bound_s` rounds up.

They start at 30 s because an idle cluster's archive is up to 25 s old, so a lower bound would flap.
"""


class Survives(StrEnum):
    """The largest failure domain whose loss still lets the cluster accept writes."""

    ZONE = "Zone"
    NODE = "Node"
    NOTHING = "Nothing"


def unchecked(conditions: Iterable[Condition], why: str) -> tuple[Condition, ...]:
    """The previous conditions, with True changed to Unknown in those that have `Trait.EXPIRES`."""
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
