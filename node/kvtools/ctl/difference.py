"""Formats keys, and the difference between two values, for a terminal."""

import re
import sys
from typing import Final

from kvtools.console.differences import Matcher
from kvtools.keyfiles.entries import common_prefix

__all__ = ["change", "readable"]

_CONTEXT_CHARACTERS: Final = 40
_LINE: Final = re.compile(rb"[^\n]*\n|[^\n]+")


def readable(data: bytes) -> str:
    """Return the data as one line, with all unprintable characters escaped."""
    text = data.decode(errors="surrogateescape").replace("\\", "\\\\")
    if not text.isprintable():
        text = "".join(letter if letter.isprintable() else _escape(letter) for letter in text)
    encoding = sys.stdout.encoding or "ascii"
    return text.encode(encoding, "backslashreplace").decode(encoding)


def change(old: bytes, new: bytes) -> str:
    """Return what follows the key: `` old -> new``, or the changed lines if a value has several."""
    before, after = _LINE.findall(old), _LINE.findall(new)
    if max(len(before), len(after)) <= 1:
        return " " + " -> ".join(_around_change(readable(old), readable(new)))
    shows_end = old.endswith(b"\n") != new.endswith(b"\n")
    removed, added = _texts(before, shows_end), _texts(after, shows_end)
    lines = []
    for group in Matcher(removed, added).get_grouped_opcodes(2):  # difflib alone can take minutes.
        lines.append(f"@@ -{_span(group[0][1], group[-1][2])} +{_span(group[0][3], group[-1][4])} @@")
        for action, old_start, old_end, new_start, new_end in group:
            lines += [(" " if action == "equal" else "-") + line for line in removed[old_start:old_end]]
            lines += ["+" + line for line in added[new_start:new_end] if action != "equal"]
    return "".join(f"\n    {line}" for line in lines)


def _span(start: int, end: int) -> str:
    """Name lines as a unified diff does."""
    return str(end) if end - start == 1 else f"{start + (end > start)},{end - start}"


def _texts(lines: list[bytes], shows_end: bool) -> list[str]:
    mark = " (no line break)" if shows_end else ""
    return [readable(line[:-1]) if line.endswith(b"\n") else readable(line) + mark for line in lines]


def _around_change(*texts: str) -> list[str]:
    """Shorten the strings' common prefix and suffix to a little context."""
    head = len(common_prefix(texts))
    tail = len(common_prefix([text[head:][::-1] for text in texts]))
    head, tail = (max(same - _CONTEXT_CHARACTERS, 0) for same in (head, tail))
    return ["..." * bool(head) + text[head : len(text) - tail] + "..." * bool(tail) for text in texts]


def _escape(letter: str) -> str:
    return repr(letter.encode(errors="surrogateescape"))[2:-1]
