"""Compares two values line by line, in the form in which the console shows them."""

from difflib import SequenceMatcher
from itertools import takewhile
from operator import eq
from typing import Final

from kvtools.console.documents import indented, parsed_json
from kvtools.console.messages import Json
from kvtools.console.values import View, as_plain_text, is_secret, show

__all__ = ["compare"]

_CONTEXT_LINES: Final = 3
# Matching takes at least quadratic time.  A longer change is shown as removed and added as a whole.
_MATCHED_LINES: Final = 1500
_SHOWN_LINES: Final = 2000
_SHOWN_LINE_CHARACTERS: Final = 2000


def _exact_form(*values: bytes) -> str:
    """Return the most readable form in which the values still differ."""
    texts = [text for text in map(as_plain_text, values) if text is not None]
    if len(texts) < len(values):
        return "hex"
    is_compact = all("\n" not in text and parsed_json(text) for text in texts)
    return "json" if is_compact and len(set(map(indented, texts))) > 1 else "text"


def _lines(text: str) -> list[str]:
    """Split long lines too, so that a change at their end is shown."""
    step = _SHOWN_LINE_CHARACTERS
    return [line[at : at + step] for line in text.split("\n") for at in range(0, len(line) or 1, step)]


def compare(key: bytes, old: bytes, new: bytes, *, reveals: bool, is_exact: bool = False) -> Json:
    """Return lines that start with a space, ``-`` or ``+``.  None stands for lines that are left out.

    With ``is_exact``, changes of formatting and of managed fields count too.
    """
    # A value beside a Secret may be an edited copy that is no longer recognized.
    is_masked = not reveals and (is_secret(key, old) or is_secret(key, new))
    view = View(
        _exact_form(old, new) if is_exact else "", reveals, has_managed_fields=is_exact, is_whole=True
    )
    before, after = (
        _lines(show(b"/registry/secrets/" if is_masked else key, value, view)["text"]) if value else []
        for value in (old, new)
    )
    head = max(_shared(before, after) - _CONTEXT_LINES, 0)
    before, after = before[head:], after[head:]
    tail = max(_shared(before[::-1], after[::-1]) - _CONTEXT_LINES, 0)
    before, after = before[: len(before) - tail], after[: len(after) - tail]

    lines: list[str | None] = []
    if is_cut := max(len(before), len(after)) > _MATCHED_LINES:
        half = _SHOWN_LINES // 2
        lines = [*(f"-{line}" for line in before[:half]), None, *(f"+{line}" for line in after[:half]), None]
    else:
        for group in SequenceMatcher(None, before, after).get_grouped_opcodes(_CONTEXT_LINES):
            lines += [None] if lines else []
            for action, old_start, old_end, new_start, new_end in group:
                lines += [f"{' ' if action == 'equal' else '-'}{line}" for line in before[old_start:old_end]]
                lines += [f"+{line}" for line in after[new_start:new_end] if action != "equal"]
    shown = lines[:_SHOWN_LINES]
    return {"lines": shown, "is_cut": is_cut or shown != lines, "is_same": old == new, "is_masked": is_masked}


def _shared(one: list[str], other: list[str]) -> int:
    """Return how many lines at the start are equal."""
    return sum(1 for _ in takewhile(bool, map(eq, one, other)))
