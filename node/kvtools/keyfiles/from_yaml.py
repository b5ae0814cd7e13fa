"""Reads a flat YAML mapping from the parser's events, so that no scalar becomes a number or a boolean."""

import re
from collections.abc import Iterator
from typing import Any, Final

import yaml
from yaml.reader import Reader

from kvtools.keyfiles.entries import YAML_END, YAML_START, BadFileError, Entry, from_base64, from_string

__all__ = ["read_yaml"]

_LOADER: Final = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_TAG: Final = "tag:yaml.org,2002:"
#: The parser takes the last three for line breaks, and would change a value that has one.
_FORBIDDEN: Final = re.compile(Reader.NON_PRINTABLE.pattern + r"|[\x85\u2028\u2029]")


def read_yaml(pieces: Iterator[str]) -> Iterator[Entry]:
    try:
        yield from _documents(yaml.parse(_Input(_complete(pieces)), _LOADER))
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        context = f" ({error.context} from line {error.context_mark.line + 1})" if error.context_mark else ""
        raise BadFileError(line, f"invalid YAML: {error.problem}{context}") from None


def _complete(pieces: Iterator[str]) -> Iterator[str]:
    """Pass the pieces on, and raise at the end of an export that was cut off."""
    window, lines, is_open = "\n", 0, False
    for piece in pieces:
        window, lines = window[-len(YAML_START) :] + piece, lines + piece.count("\n")
        start, end = (window.rfind("\n" + mark.rstrip()) for mark in (YAML_START, YAML_END))
        is_open = is_open if start == end else start > end
        yield piece
    if is_open:
        raise BadFileError(lines, f"this export is cut off: the line {YAML_END.rstrip()!r} is missing")


class _Input:
    """Gives the pieces to the parser, which would name no line for a forbidden character."""

    def __init__(self, pieces: Iterator[str]) -> None:
        self._pieces, self._line = pieces, 1

    def read(self, _size: int = -1, /) -> str:
        piece = next(self._pieces, "")
        found = _FORBIDDEN.search(piece)
        self._line += piece.count("\n", 0, found.start() if found else None)
        if found:
            raise BadFileError(self._line, f"YAML allows {found[0]!r} only as an escape in double quotes")
        return piece


def _documents(events: Iterator[Any]) -> Iterator[Entry]:
    has_mapping = False
    for event in events:
        if not isinstance(event, yaml.NodeEvent) or _is_nothing(event):
            continue
        if has_mapping:
            raise BadFileError(_line(event), "a second document begins. Remove the --- before it")
        if not isinstance(event, yaml.MappingStartEvent):
            raise BadFileError(_line(event), "expected lines like `key: value`")
        has_mapping = True
        while not isinstance(key := next(events), yaml.MappingEndEvent):
            line = _line(key)
            yield _bytes(key, line), line, _bytes(next(events), line)
    if not has_mapping:
        raise BadFileError(1, "the file has only comments. For no keys, write {}")


def _bytes(event: Any, line: int) -> bytes:
    if isinstance(event, yaml.CollectionStartEvent):
        raise BadFileError(line, "the value is nested. Put it in quotes or after |, or write several keys")
    if event.anchor or event.tag not in (None, _TAG + "str", _TAG + "binary"):
        problem = "anchors, aliases and this tag are not supported. Quote text that begins with &, * or !"
        raise BadFileError(line, problem)
    if event.tag == _TAG + "binary":
        return from_base64(event.value, line)
    if _is_nothing(event):
        raise BadFileError(line, 'the value is missing. Write "" for an empty one, and put a # in quotes')
    return from_string(event.value, line)


def _is_nothing(event: Any) -> bool:
    return isinstance(event, yaml.ScalarEvent) and not (event.value or event.style or event.tag)


def _line(event: Any) -> int:
    return int(event.start_mark.line) + 1
