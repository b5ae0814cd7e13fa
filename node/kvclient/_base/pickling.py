"""Lets a dataclass load the pickles of a release in which it had fewer fields."""

from dataclasses import MISSING, fields
from typing import Any, TypeVar

__all__ = ["loads_old_pickles"]

T = TypeVar("T")


def loads_old_pickles(cls: type[T]) -> type[T]:
    """Decorate a dataclass with slots, whose new fields come last and have defaults."""
    # Set here, because Python 3.11.2 overwrites a `__setstate__` in the body of a frozen dataclass.
    cls.__setstate__ = _set_state  # type: ignore[attr-defined]
    return cls


def _set_state(self: Any, state: Any) -> None:
    # A frozen dataclass is pickled as a list of values, and any other as a pair of dicts.
    if isinstance(state, list):
        values = {field.name: value for field, value in zip(fields(self), state, strict=False)}
    else:
        attributes, slots = state
        values = (attributes or {}) | slots
    for field in fields(self):
        if field.name not in values:
            values[field.name] = (
                field.default if field.default_factory is MISSING else field.default_factory()
            )
    for name, value in values.items():
        object.__setattr__(self, name, value)
