"""Turns the states of a view into typed settings, for the sync and async `Settings`.

pydantic is no dependency.  Its models and errors are recognized by their methods.
"""

import logging
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any, Generic, TypeAlias, TypeVar

from kvclient._recipes.state import State
from kvclient.keys import as_bytes, as_text

__all__ = ["LastGood", "Model"]

logger = logging.getLogger("kvclient.settings")

T = TypeVar("T")
Model: TypeAlias = type[T] | Callable[[dict[str, Any]], T]


class LastGood(Generic[T]):
    """The settings of the newest state that was valid."""

    def __init__(self, start: str | bytes, model: Model[T]) -> None:
        parse: Any = getattr(model, "model_validate", None) if isinstance(model, type) else model
        if not callable(parse):
            raise TypeError(f"model must be a pydantic model, or a function that takes a dict, not {model!r}")
        self._parse: Callable[[dict[str, Any]], T] = parse
        self._prefix = as_text(as_bytes(start))
        self._seen = State()
        self._good: tuple[State, T] | None = None
        #: Why the newest state was refused, or "".
        self.problem = ""

    def reset(self) -> None:
        self._good = None

    def take(self, state: State) -> T:
        """Return the settings of ``state``.  If it is invalid, log that once, and return the last good ones.

        Raises:
            ValueError: No state has been valid yet.
        """
        if self._good is None or (state is not self._seen and state.changes_since(self._seen)):
            try:
                self._good = state, self._parse(self._nested(state))
                self.problem = ""
            except Exception as error:
                self.problem = self._describe(error, state)
                if self._good is None:
                    # Without the cause, because pydantic's errors show the values, which may be passwords.
                    raise ValueError(f"the settings are invalid: {self.problem}") from None
                logger.error("the settings are invalid, so the last good ones stay: %s", self.problem)
        self._seen = state
        return self._good[1]

    def _nested(self, state: State) -> dict[str, Any]:
        """Return the values as text.  The name ``db/host`` becomes ``{"db": {"host": ...}}``."""
        values: dict[str, Any] = {}
        for name, record in state.items():  # In key order, "db" comes before "db/host".
            if name.startswith("/") and self._prefix and not self._prefix.endswith("/"):
                # A model would ignore the folder "", so every field would silently keep its default.
                raise _InvalidKeyError(f"{record.key}: to read this key, use the prefix '{self._prefix}/'")
            *folders, last = name.split("/")
            inner = values
            for folder in folders:
                inner = inner.setdefault(folder, {})
                if not isinstance(inner, dict):
                    raise _InvalidKeyError(f"{record.key}: its folder {folder!r} is also a key")
            try:
                inner[last] = record.text
            except UnicodeDecodeError:
                raise _InvalidKeyError(f"{record.key}: the value is not UTF-8") from None
        return values

    def _describe(self, error: Exception, state: State) -> str:
        if isinstance(error, _InvalidKeyError):
            return str(error)
        # If the error names no field, the cause is among the keys that have changed.
        changes = state.changes_since(self._good[0]) if self._good else []
        suspects = ", ".join(change.record.key for change in changes) or self._prefix
        try:
            details = error.errors()  # type: ignore[attr-defined]
            return "; ".join(
                f"{self._key_of(one['loc'], state) or suspects}: {one['msg']}" for one in details
            )
        except (AttributeError, LookupError, TypeError):  # The error is not pydantic's.
            return f"{suspects}: {type(error).__name__}: {error}"

    def _key_of(self, location: Sequence[object], state: State) -> str:
        """Return the key of a field.  The location may go on into the key's value, or name a missing key."""
        names = list(accumulate(map(str, location), "{}/{}".format))
        return self._prefix + next((name for name in names if name in state), names[-1]) if names else ""


class _InvalidKeyError(ValueError):
    """The keys can't be passed to the model."""
