"""Checks of arguments, with errors that name the argument and say what it may be."""

from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any, Final, ParamSpec, TypeVar

__all__ = [
    "LOCK_TIMEOUT_ADVICE",
    "NO_LEASE_YET",
    "check_lease_id",
    "check_seconds",
    "check_ttl",
    "check_type",
    "one_of",
    "refusing",
    "whole_seconds",
]

P = ParamSpec("P")
T = TypeVar("T")

LOCK_TIMEOUT_ADVICE: Final = (
    "timeout_s limits the wait; ttl_s, redis-py's timeout, frees a dead process's lock"
)


class _NoLeaseYet(int):
    """A lease ID of 0 that `check_lease_id` can distinguish from a plain 0, which means no lease."""


#: The lease ID of a session that has not started.  A key that was written with it would never expire.
NO_LEASE_YET: Final[int] = _NoLeaseYet()


def check_type(name: str, value: object, kinds: type | tuple[type, ...], wanted: str) -> None:
    """Raise TypeError unless ``value`` has one of the types ``kinds``, which ``wanted`` describes."""
    if not isinstance(value, kinds):
        # Don't print the value, which may be a password.
        raise TypeError(f"{name} must be {wanted}, not {type(value).__name__}")


def check_seconds(name: str, value: float) -> None:
    check_type(name, value, (int, float), "a number of seconds")
    if not value >= 0:
        raise ValueError(f"{name} must be 0 or more seconds, not {value}")


def whole_seconds(name: str, value: float) -> int:
    """Return a TTL as the integer that servers need."""
    check_type(name, value, (int, float), "a whole number of seconds")
    if value % 1:
        raise ValueError(f"{name} must be a whole number of seconds, not {value}")
    return int(value)


def check_ttl(ttl_s: int) -> None:
    if whole_seconds("ttl_s", ttl_s) < 1:
        raise ValueError(f"ttl_s must be at least 1 second, not {ttl_s}")


def check_lease_id(lease_id: int) -> None:
    if type(lease_id) is int or lease_id is None:
        return
    if lease_id is NO_LEASE_YET:
        raise RuntimeError("the session has no lease yet: use `async with`, or `await session.start()`")
    if not hasattr(lease_id, "__index__"):
        check_type("lease_id", lease_id, int, "the ID of a lease, an int")


def one_of(name: str, value: Any, choices: Mapping[Any, T]) -> T:
    """Return the entry of ``choices`` for ``value``."""
    try:
        return choices[value]
    except (KeyError, TypeError):
        raise ValueError(f"{name} must be one of {', '.join(map(repr, choices))}, not {value!r}") from None


def refusing(name: str, advice: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Make a function reject the argument ``name`` with ``advice``, where Python's hint would mislead."""

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        @wraps(function)
        def call(*args: P.args, **options: P.kwargs) -> T:
            if name in options:
                raise TypeError(f"{function.__name__}() has no argument {name}: {advice}")
            return function(*args, **options)

        return call

    return decorate
