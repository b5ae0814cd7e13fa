"""Parses YAML into events.  Both of PyYAML's parsers refuse some tabs that YAML allows.

`_TabLoader` extends the pure-Python parser to accept them.
"""

import re
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Final

import yaml
from yaml.reader import Reader

from kvtools.keyfiles.entries import BadFileError

__all__ = ["yaml_events"]

#: Unprintable characters, plus three that the parser treats as line breaks, which would alter a value.
_FORBIDDEN: Final = re.compile(Reader.NON_PRINTABLE.pattern + r"|[\x85\u2028\u2029]")
#: A file without a tab within this many characters gets the C parser, which is much faster.
_LOOKAHEAD: Final = 4 << 20


def yaml_events(pieces: Iterator[str]) -> Iterator[Any]:
    start = ""
    while len(start) < _LOOKAHEAD and (piece := next(pieces, "")):
        start += piece
    loader = _TabLoader if "\t" in start else getattr(yaml, "CBaseLoader", _TabLoader)
    try:
        yield from yaml.parse(_Input(chain([start], pieces)), loader)
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        context = f" ({error.context} from line {error.context_mark.line + 1})" if error.context_mark else ""
        raise BadFileError(line, f"invalid YAML: {error.problem}{context}") from None


class _Input:
    """A file-like input for the parser.

    It rejects forbidden characters itself, because the parser's error has no line number.
    """

    def __init__(self, pieces: Iterator[str]) -> None:
        self._pieces = pieces
        self._line = 1

    def read(self, _size: int = -1, /) -> str:
        piece = next(self._pieces, "")
        found = _FORBIDDEN.search(piece)
        self._line += piece.count("\n", 0, found.start() if found else None)
        if found:
            raise BadFileError(self._line, f"YAML allows {found[0]!r} only as an escape in double quotes")
        return piece


def _skipping_tabs(scan: Callable[..., Any]) -> Any:
    def method(loader: "_TabLoader", *arguments: object) -> Any:
        loader.skips_tabs = True
        try:
            return scan(loader, *arguments)
        finally:
            loader.skips_tabs = False

    return method


def _refusing_tabs(fetch: Callable[..., None]) -> Any:
    def method(loader: "_TabLoader") -> None:
        if not loader.flow_level and loader.tab_line == loader.line:
            raise BadFileError(loader.line + 1, "invalid YAML: this line is indented with a tab. Use spaces")
        fetch(loader)

    return method


_BASE: Final[Any] = yaml.BaseLoader


class _TabLoader(yaml.BaseLoader):
    """Accepts a tab as whitespace between tokens, but not as the indentation of a key or an item."""

    skips_tabs = False
    #: The last line that has text, and the last one that has a tab before any text.
    _text_line = tab_line = -1

    scan_to_next_token = _skipping_tabs(_BASE.scan_to_next_token)
    scan_plain_spaces = _skipping_tabs(_BASE.scan_plain_spaces)
    scan_directive = _skipping_tabs(_BASE.scan_directive)
    scan_tag = _skipping_tabs(_BASE.scan_tag)
    scan_block_scalar_indicators = _skipping_tabs(_BASE.scan_block_scalar_indicators)
    scan_block_scalar_ignored_line = _skipping_tabs(_BASE.scan_block_scalar_ignored_line)
    fetch_value = _refusing_tabs(_BASE.fetch_value)
    fetch_block_entry = _refusing_tabs(_BASE.fetch_block_entry)

    def peek(self, index: int = 0) -> str:
        character: str = _BASE.peek(self, index)
        if not index and character not in " \t":
            self._text_line = self.line
        if character != "\t" or not self.skips_tabs:
            return character
        if self._text_line != self.line:
            self.tab_line = self.line
        return " "

    def fetch_double(self) -> None:
        try:
            _BASE.fetch_double(self)
        except (ValueError, OverflowError):
            raise BadFileError(self.line + 1, "invalid YAML: an escape is not a Unicode character") from None
