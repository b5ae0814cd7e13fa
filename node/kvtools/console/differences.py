"""Compares two values line by line, in the form in which the console shows them."""

from difflib import Match, SequenceMatcher
from itertools import takewhile
from operator import eq
from typing import Final

from kvtools.console.documents import indented, parsed_json
from kvtools.console.messages import Json
from kvtools.console.values import View, as_plain_text, is_secret, show

__all__ = ["Matcher", "compare"]

_CONTEXT_LINES: Final = 3
# Matching takes at least quadratic time.  A change of more lines than this is shown as removed and added as a
# whole.
_WINDOW_LINES: Final = 1500
_MAX_LINES: Final = 2000
_MAX_LINE_CHARACTERS: Final = 2000


def _exact_form(*values: bytes) -> str:
    """Return the most readable form in which the values still differ."""
    texts = [text for text in map(as_plain_text, values) if text is not None]
    if len(texts) < len(values):
        return "hex"
    is_compact = all("\n" not in text and parsed_json(text) for text in texts)
    return "json" if is_compact and len(set(map(indented, texts))) > 1 else "text"


def _lines(text: str) -> list[str]:
    """Split the text into lines.  Long lines are split further, so that a change at their end is shown."""
    step = _MAX_LINE_CHARACTERS
    return [line[at : at + step] for line in text.split("\n") for at in range(0, len(line) or 1, step)]


def compare(key: bytes, old: bytes, new: bytes, *, reveals: bool, is_exact: bool = False) -> Json:
    """Return lines that start with a space, ``-`` or ``+``.  None stands for lines that are left out.

    With ``is_exact``, changes of formatting and of managed fields count too.
    """
    # Mask both values if either is a Secret.  The other may be an edited copy that is no longer recognized.
    is_masked = not reveals and (is_secret(key, old) or is_secret(key, new))
    view = View(
        _exact_form(old, new) if is_exact else "", reveals, has_managed_fields=is_exact, is_whole=True
    )
    before, after = (
        _lines(show(b"/registry/secrets/" if is_masked else key, value, view)["text"]) if value else []
        for value in (old, new)
    )
    lines: list[str | None] = []
    is_cut = False
    half = _MAX_LINES // 2
    for group in Matcher(before, after).get_grouped_opcodes(_CONTEXT_LINES):
        lines += [None] if lines else []
        for action, old_start, old_end, new_start, new_end in group:
            removed, added = before[old_start:old_end], after[new_start:new_end]
            for sign, part in [(" ", removed)] if action == "equal" else [("-", removed), ("+", added)]:
                lines += [sign + line for line in part[:half]]
                if len(part) > half:
                    is_cut = True
                    lines.append(None)
    shown = lines[:_MAX_LINES]
    return {"lines": shown, "is_cut": is_cut or shown != lines, "is_same": old == new, "is_masked": is_masked}


class Matcher(SequenceMatcher[str]):
    """A matcher for long values: it skips equal lines, and runs difflib on one window at each change."""

    def __init__(self, before: list[str], after: list[str]) -> None:
        super().__init__()
        self._before = before
        self._after = after

    def get_matching_blocks(self) -> list[Match]:
        before = self._before
        after = self._after
        old = new = matched = _count_equal_lines(before, after)
        tail = _count_equal_lines(before[old:][::-1], after[new:][::-1])
        before, after = before[: len(before) - tail], after[: len(after) - tail]
        blocks = [Match(0, 0, matched)]
        while old + new - 2 * matched < _MAX_LINES:
            windows = before[old : old + _WINDOW_LINES], after[new : new + _WINDOW_LINES]
            found = SequenceMatcher(None, *windows).get_matching_blocks()[:-1]
            if not found:
                break
            blocks += [Match(old + block.a, new + block.b, block.size) for block in found]
            old, new, _ = blocks.pop()
            size = _count_equal_lines(
                before[old:], after[new:]
            )  # The last block may go on beyond the window.
            blocks.append(Match(old, new, size))
            old = old + size
            new = new + size
            matched = sum(block.size for block in blocks)
        return [*blocks, Match(len(before), len(after), tail), Match(len(self._before), len(self._after), 0)]


def _count_equal_lines(before: list[str], after: list[str]) -> int:
    """Return how many lines at the start are equal."""
    return sum(1 for _ in takewhile(bool, map(eq, before, after)))
