"""Whether the last edit of a KVCluster or KVUser has gone through. Flux's health check asks that.

`Ready` can't tell it, because a node may have failed before the edit or long after it. Flux would then roll
back an edit that has done no harm, or that revokes a user.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from kvoperator.model.conditions import Condition, ConditionType, Reason, overall_severity, parse_conditions

__all__ = ["edit_fields"]

_AS_SPECIFIED: Final = (ConditionType.READY, ConditionType.PAUSED, ConditionType.HIBERNATED)


def edit_fields(
    before: Mapping[str, Any], conditions: Sequence[Condition], generation: int
) -> dict[str, Any]:
    """The status fields ``settledGeneration`` and ``olderProblem``. ``before`` is the previous status."""
    settled, older_problem = before.get("settledGeneration"), before.get("olderProblem")
    if settled == before.get("observedGeneration") != generation:
        older_problem = _problem(parse_conditions(before.get("conditions") or ()))
    holds = any(one.type in _AS_SPECIFIED and one.status == "True" for one in conditions)
    if holds or (older_problem and older_problem == _problem(conditions)):
        settled, older_problem = generation, None
    return {"settledGeneration": settled, "olderProblem": older_problem}


def _problem(conditions: Sequence[Condition]) -> str | None:
    """Ready's reason, if a problem other than the spec itself keeps it from being True."""
    ready = next((one for one in conditions if one.type == ConditionType.READY), None)
    if ready is None or ready.status == "True" or ready.reason == Reason.SPEC_INVALID:
        return None
    return ready.reason if overall_severity(conditions).is_problem else None
