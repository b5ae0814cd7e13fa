"""Warns about sizes with a wrong unit, such as 512m for 512Mi.

Members can run with these sizes, so they don't make the spec invalid, which would stop all repairs.
"""

from kvoperator.model.conditions import Condition, ConditionType, Reason, condition
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.units import unit_mistakes

__all__ = ["unit_conditions"]


def unit_conditions(spec: ClusterSpec, generation: int) -> list[Condition]:
    mistakes = list(unit_mistakes("spec.storage", {"size": spec.storage_size}))
    for path, section in (("spec", spec), ("spec.backup", spec.backup), ("spec.follow", spec.follow)):
        for kind, quantities in section.resources.items() if section is not None else ():
            mistakes += unit_mistakes(f"{path}.resources.{kind}", quantities)
    if not mistakes:
        return []
    message = "; ".join(map(str, mistakes))
    return [condition(ConditionType.UNITS_VALID, False, Reason.WRONG_UNIT, message, generation=generation)]
