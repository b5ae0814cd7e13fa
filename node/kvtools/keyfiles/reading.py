"""Finds a file's encoding and format, checks its entries, and sorts them on disk."""

import codecs
import heapq
import io
import json
import os
import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Final

from kvnode.pb.kv_pb2 import KeyValue

from kvtools.backup.rollback.spool import ITEM_BYTES, RUN_BYTES, Spool, batched
from kvtools.keyfiles.entries import BadFileError, Encoding, Entry, Format, Nulls, common_prefix, to_string
from kvtools.keyfiles.from_json import read_json
from kvtools.keyfiles.from_yaml import read_yaml

__all__ = ["SortedEntries", "format_of", "read_entries"]

_SUFFIXES: Final[dict[str, Format]] = {".json": "json", ".yaml": "yaml", ".yml": "yaml"}
#: Unsupported formats, recognized by the first line that is not a comment.
_OTHER_FORMATS: Final = {
    "TOML or INI": r"\[\[?[A-Za-z_][\w. \"-]*\]",
    "a .env or properties file": r"(export\s+)?[\w./-]+=",
    "TOML, INI or a properties file": r"(export\s+)?[\w./\"-]+\s+=",
    "XML": r"<[?!\w]",
    "HCL": r"\w+( +\"[^\"]*\")* +\{",
    "CSV": r"[\w./\"-]+[,;\t]",
}
_FIRST_LINE: Final = re.compile(r"(?m)^[ \t]*([^#;\s](?:.{200}|.*$(?=\n)))")
#: A line such as ``GREETING=Note: closed`` is valid YAML too, with the key ``GREETING=Note``.
_ASSIGNMENT: Final = re.compile(r"(export\s+)?[A-Za-z_][\w.-]*\s*=")
_FREE_BYTES: Final = 64 << 20
_MAX_GROWTH: Final = 100


def format_of(name: str) -> Format | None:
    return _SUFFIXES.get(os.path.splitext(name)[1].lower())


def read_entries(
    data: Iterator[bytes],
    file_format: Format | None = None,
    *,
    ignores_metadata: bool = False,
    encoding: Encoding | None = None,
    nulls: Nulls | None = None,
    on_name: Callable[[bytes], object] = lambda _: None,
) -> Iterator[Entry]:
    """Yield the entries in the file's order.

    The first piece of ``data`` must include the file's first four bytes, which show its encoding.

    ``on_name`` gets each top-level key.
    """
    growth = _Growth()
    pieces = _decoded(growth.counted(data))
    start = ""
    while not (first := _FIRST_LINE.search(start)) and (piece := next(pieces, None)) is not None:
        start += piece
    if not start.strip():
        raise BadFileError(1, "the file is empty. For no keys, write {}")
    pieces = chain([start], pieces)
    from_json = partial(
        read_json,
        ignores_metadata=ignores_metadata,
        encoding=encoding,
        nulls=nulls,
        on_name=on_name,
    )
    is_json = file_format == "json" or (file_format is None and start.lstrip()[0] in "{[")
    is_assignment = bool(first and not file_format and _ASSIGNMENT.match(first[1]))
    try:
        if first and is_assignment:
            raise BadFileError(start.count("\n", 0, first.start()) + 1, "expected lines like `key: value`")
        yield from growth.limited(
            from_json(pieces) if is_json else read_yaml(pieces, nulls, on_name, from_json)
        )
    except BadFileError as error:
        for name, pattern in _OTHER_FORMATS.items():
            if first and not file_format and re.match(pattern, first[1]):
                problem = f"this looks like {name}, but only YAML and JSON can be imported"
                advice = ". If it is YAML, add --format yaml" if is_assignment else ""
                raise BadFileError(error.line, problem + advice) from None
        raise


class _Growth:
    """Refuses a small file that stands for gigabytes, through aliases or a long name above a long list."""

    def __init__(self) -> None:
        self._room_bytes = _FREE_BYTES

    def counted(self, data: Iterator[bytes]) -> Iterator[bytes]:
        for piece in data:
            self._room_bytes += _MAX_GROWTH * len(piece)
            yield piece

    def limited(self, entries: Iterator[Entry]) -> Iterator[Entry]:
        for entry in entries:
            self._room_bytes -= len(entry[0]) + len(entry[2])
            if self._room_bytes < 0:
                limit = f"{_FREE_BYTES >> 20} MiB plus {_MAX_GROWTH} times the file's size"
                raise BadFileError(entry[1], f"the keys and values take more than {limit}")
            yield entry


class SortedEntries:
    """Sorts a file's entries on disk, and checks that their keys begin with ``prefix``.

    This is an external merge sort: sorted runs go into ``spool``, a temporary file, and `pairs` merges them.
    """

    def __init__(
        self, entries: Iterable[Entry], prefix: bytes, spool: Spool[Entry], run_bytes: int = RUN_BYTES
    ) -> None:
        self._spool = spool
        self._runs: list[tuple[int, int]] = []
        extremes: list[bytes] = []
        for run in batched(_checked(entries, prefix), _size_bytes, max_items=None, max_bytes=run_bytes):
            self._runs.append(spool.append_sorted(run, _size_bytes))
            extremes += min(run)[0], max(run)[0]
            # Free this run now.  Otherwise it would stay in memory while the next run is collected.
            run.clear()
        #: What all keys begin with.
        self.common_prefix = common_prefix(extremes or [prefix])

    def pairs(self) -> Iterator[KeyValue]:
        """Yield the pairs in key order.  Raises BadFileError at a key that occurs twice."""
        last_key = b""
        last_line = 0
        for key, line, value in heapq.merge(*(self._spool.read(*run) for run in self._runs)):
            if key == last_key:
                raise BadFileError(line, f"the key {to_string(key)!r} is already on line {last_line}")
            last_key, last_line = key, line
            yield KeyValue(key=key, value=value)

    def line_of(self, key: bytes) -> int:
        return next(line for found, line, _ in self._spool.read() if found == key)


def _checked(entries: Iterable[Entry], prefix: bytes) -> Iterator[Entry]:
    for entry in entries:
        key, line, _ = entry
        if not key:
            raise BadFileError(line, "a key can't be empty")
        if not key.startswith(prefix):
            problem = f"the key {to_string(key)!r} doesn't begin with {to_string(prefix)!r}"
            raise BadFileError(line, f"{problem}. To put a prefix before all keys, use --under")
        yield entry


def _size_bytes(entry: Entry) -> int:
    return len(entry[0]) + len(entry[2]) + ITEM_BYTES


def _decoded(data: Iterator[bytes]) -> Iterator[str]:
    """Yield pieces of text that aren't empty.  Every line ends with LF, also the last."""
    first = next(data, b"")
    encoding = json.detect_encoding(first)  # YAML has the same rules.
    decoder = io.IncrementalNewlineDecoder(codecs.getincrementaldecoder(encoding)(), translate=True)
    line = 1
    last = ""
    try:
        for piece in chain([first], data, [b""]):
            if text := decoder.decode(piece, final=not piece):
                line = line + text.count("\n")
                last = text[-1]
                yield text
    except UnicodeDecodeError as error:
        line += error.object[: error.start].decode(error.encoding, "replace").count("\n")
        raise BadFileError(
            line, f"this is not valid {error.encoding.upper()}. Save the file as UTF-8"
        ) from None
    if last != "\n":
        yield "\n"
