"""Whether the last edit of a KVCluster or KVUser has gone through. Flux's health check asks that.

`Ready` can't tell it, because a node may have failed before the edit or long after it. Flux would then roll
back an edit that has done no harm, or that revokes a user. So an edit also settles if it is in effect, and
the only problem is older than the edit.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from kvoperator.model.conditions import (
    Condition,
    ConditionType,
    Reason,
    Trait,
    overall_severity,
    parse_conditions,
)

__all__ = ["edit_fields"]

_AS_SPECIFIED: Final = (ConditionType.READY, ConditionType.PAUSED, ConditionType.HIBERNATED)


def edit_fields(
    before: Mapping[str, Any], conditions: Sequence[Condition], generation: int, *, is_applied: bool = True
) -> dict[str, Any]:
    """The status fields ``settledGeneration`` and ``olderProblem``. ``before`` is the previous status."""
    settled, older_problem = before.get("settledGeneration"), before.get("olderProblem")
    old = parse_conditions(before.get("conditions") or ())
    if settled == before.get("observedGeneration") != generation:
        older_problem = _problem(old)
    unmet = _unmet_features(conditions)
    if any(reason == older_problem for reason, _ in unmet - _unmet_features(old)):
        older_problem = None  # the edit has changed what that feature lacks
    is_applied = is_applied and all(reason == older_problem for reason, _ in unmet)
    holds = any(one.type in _AS_SPECIFIED and one.status == "True" for one in conditions)
    if holds or (is_applied and older_problem and older_problem == _problem(conditions)):
        settled, older_problem = generation, None
    return {"settledGeneration": settled, "olderProblem": older_problem}


def _unmet_features(conditions: Sequence[Condition]) -> set[tuple[str, str]]:
    """The reasons and messages. StorageReady is left out, because any member's repair makes it False."""
    return {
        (one.reason, one.message)
        for one in conditions
        if one.has(Trait.REQUIRED) and one.status == "False" and one.reason != Reason.PROMOTED
        if one.type != ConditionType.STORAGE_READY
    }


def _problem(conditions: Sequence[Condition]) -> str | None:
    """Ready's reason, if a problem other than the spec itself keeps it from being True."""
    ready = next((one for one in conditions if one.type == ConditionType.READY), None)
    if ready is None or ready.status == "True" or ready.reason == Reason.SPEC_INVALID:
        return None
    return ready.reason if overall_severity(conditions).is_problem else None
