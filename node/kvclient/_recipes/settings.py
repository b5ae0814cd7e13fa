"""Turns the states of a view into typed settings, for the sync and async `Settings`.

pydantic is no dependency.  Its models and errors are recognized by their attributes.
"""

import codecs
import logging
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Any, Final, Generic, TypeAlias, TypeVar

from kvclient._recipes.model_input import Folder, Shaper, numbered
from kvclient._recipes.state import State
from kvclient._recipes.tracker import Tracker
from kvclient.keys import as_bytes, as_text
from kvclient.records import Record

__all__ = ["LastGood", "Model"]

logger = logging.getLogger("kvclient.settings")

T = TypeVar("T")
S = TypeVar("S")
Model: TypeAlias = type[T] | Callable[[dict[str, Any]], T]

# A prefix may have thousands of keys for other programs.
_LOGGED_KEYS: Final = 20
_BYTE_ORDER_MARKS: Final = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)


class LastGood(Generic[T]):
    """The settings of the newest state that was valid."""

    def __init__(self, start: str | bytes, model: Model[T]) -> None:
        parse: Any = getattr(model, "model_validate", None) if isinstance(model, type) else model
        if not callable(parse):
            raise TypeError(f"model must be a pydantic model, or a function that takes a dict, not {model!r}")
        self._parse: Callable[[dict[str, Any]], T] = parse
        self._shaper = Shaper(model) if isinstance(model, type) else None
        self._prefix = as_text(as_bytes(start))
        self._seen = State()
        #: No good state up to this revision has been overlooked.
        self._examined = 0
        self._good: tuple[State, T] | None = None
        #: The keys without a field that have been logged.
        self._ignored: set[str] = set()
        #: Why the newest state was refused, or "".
        self.problem = ""

    def reference(self, settings: S) -> Callable[[], S | None]:
        """Settings end when the program drops them.  But a function may have an effect, so those go on."""
        return weakref.ref(settings) if self._shaper else lambda: settings

    def reset(self) -> None:
        self._good = None

    def take(self, state: State) -> T:
        """Return the settings of ``state``.  If it is invalid, log that once, and return the last good ones.

        Raises:
            ValueError: No state has been valid yet.
        """
        if self._good is None or (state is not self._seen and state.changes_since(self._seen)):
            try:
                settings, ignored = self._validate(state)
            except _RefusedError as error:
                self.problem = str(error)
                if self._good is None:
                    # Without the cause, because pydantic's errors show the values, which may be passwords.
                    raise ValueError(f"the settings are invalid: {self.problem}") from None
                logger.error("the settings are invalid, so the last good ones stay: %s", self.problem)
            else:
                self._good, self.problem = (state, settings), ""
                self._log_ignored(ignored)
        self._seen = state
        if not self.problem:
            self._examined = state.revision
        return self._good[1]

    def overlooked(self, tracker: Tracker) -> tuple[int, int] | None:
        """Return the arguments for `Tracker.history` if a good state may have come before the invalid one.

        A view skips states during a burst of edits, an outage, or before a forked child's first read.  Each
        process would then keep other settings.
        """
        examined, seen = self._examined, self._seen
        if not self.problem or seen.is_stale:
            return None
        if seen.revision <= examined or tracker.has_changed_at_most_once(examined):
            self._examined = seen.revision
            return None
        return examined, seen.revision

    def reconsider(self, history: Sequence[State] | None, until_revision: int) -> None:
        """Take the newest good state of the history up to a revision."""
        if history is None or self._examined >= until_revision:
            return
        self._examined = until_revision
        for state in reversed(history):
            with suppress(_RefusedError):
                self._good = state, self._validate(state)[0]
                return

    def _validate(self, state: State) -> tuple[T, set[str]]:
        """Return the settings, and the names of the keys that have no field."""
        keys, unreadable = self._nested(state)
        try:
            values, notes = self._shaper.shape(keys) if self._shaper else (keys, [])
            unread = {note.name for note in notes if note.is_ignored}
            ignored = {name for name in state if unread and not unread.isdisjoint(_paths(name))}
            problems = [reason for name, reason in unreadable.items() if name not in ignored][:1]
            problems += [f"{self._prefix}{note.name}: {note.problem}" for note in notes if note.problem]
            if not problems:
                return self._parse(values), ignored
        except Exception as error:
            problems = self._describe(error, state)
        raise _RefusedError("; ".join(problems))

    def _nested(self, state: State) -> tuple[Folder, dict[str, str]]:
        """Return the values as text, and why some keys can't be read.

        The name ``db/host`` becomes ``{"db": {"host": ...}}``.
        """
        values: Folder = {}
        unreadable: dict[str, str] = {}
        for name, record in state.items():  # In key order, "db" comes before "db/host".
            if name.startswith("/") and self._prefix and not self._prefix.endswith("/"):
                # A model would ignore the folder "", so every field would silently keep its default.
                raise _RefusedError(f"{record.key}: to read this key, use the prefix '{self._prefix}/'")
            *folders, last = name.split("/")
            inner = values
            for folder in folders:
                inner = inner.setdefault(folder, {})
                if not isinstance(inner, dict):
                    unreadable[name] = f"{record.key}: its folder {folder!r} is also a key"
                    break
            else:
                try:
                    inner[last] = record.text
                except UnicodeDecodeError:
                    inner[last] = ""
                    unreadable[name] = f"{record.key}: the value is not UTF-8{_hints([record])}"
        return values, unreadable

    def _log_ignored(self, ignored: set[str]) -> None:
        new, self._ignored = sorted(ignored - self._ignored), ignored
        if new:
            keys = ", ".join(self._prefix + name for name in new[:_LOGGED_KEYS])
            more = f", and {len(new) - _LOGGED_KEYS} more" if len(new) > _LOGGED_KEYS else ""
            logger.warning("the settings have no field for these keys, and ignore them: %s%s", keys, more)

    def _describe(self, error: Any, state: State) -> list[str]:
        # If the error names no field, the cause is among the keys that have changed.
        changed = [change.record for change in state.changes_since(self._good[0])] if self._good else []
        suspects = ", ".join(record.key for record in changed) or self._prefix
        keys = self._nested(state)[0]

        def describe(name: str, text: str) -> str:
            if not name:
                return f"{suspects}: {text}{_hints(changed or state.values())}"
            return f"{self._prefix}{name}: {text}{_hints([state[name]] if name in state else [])}"

        with suppress(AttributeError, LookupError, TypeError):  # The error is not pydantic's.
            return [describe(_name_at(one["loc"], keys), one["msg"]) for one in error.errors()]
        return [describe("", f"{type(error).__name__}: {error}")]


class _RefusedError(ValueError):
    """The keys are invalid.  The message names them."""


def _paths(name: str) -> Iterable[str]:
    """Return each folder that contains a key, and the key itself."""
    return accumulate(name.split("/"), "{}/{}".format)


def _name_at(location: Sequence[object], inner: str | Folder) -> str:
    """Return the name of a field's key.  The location may go on into its value, or name a missing key."""
    parts = []
    for position, step in enumerate(location):
        if isinstance(inner, str):
            break
        items = numbered(inner) if isinstance(step, int) else []
        name = items[step] if isinstance(step, int) and step < len(items) else str(step)
        later = location[position + 1 :]  # If one of these is here, this step is the label of a union's type.
        if name in inner or not any(isinstance(each, int) or each in inner for each in later):
            parts.append(name)
            inner = inner.get(name, {})
    return "/".join(parts)


def _hints(records: Iterable[Record]) -> str:
    """Name the characters that `kvctl get` doesn't show.  `echo` and some editors add them."""
    hints = []
    for record in records:
        if record.value.startswith(_BYTE_ORDER_MARKS):
            hints.append(f"{record.key} begins with a byte order mark (BOM)")
        if record.value.endswith((b"\n", b"\r")):
            hints.append(f"{record.key} ends with a line break")
        elif b"\n" in record.value or b"\r" in record.value:
            hints.append(f"{record.key} has a line break")
    return f" (the value of {'; the value of '.join(hints[:_LOGGED_KEYS])})" if hints else ""
