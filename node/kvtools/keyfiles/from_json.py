"""Reads a JSON object, flat or nested, and the records of `etcdctl get -w json` and `consul kv export`.

The encoding of records can't be detected, because a word such as "blue" is valid base64 too.  So the
caller must name it, unless their fields show that Consul or etcdctl has written them.
"""

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import Any, Final

from kvtools.keyfiles.entries import (
    MAX_DEPTH,
    BadFileError,
    Encoding,
    Entry,
    Nulls,
    from_base64,
    from_string,
    nested_key,
    null_entries,
    to_string,
)
from kvtools.keyfiles.json_stream import JsonStream, Number

__all__ = ["read_json"]

#: Fields that an import ignores, because every cluster assigns them itself.
_REVISIONS: Final = {"create_revision", "mod_revision", "version"}
#: Fields that matter to programs, but that an import can't keep.
_METADATA: Final = {"lease", "flags", "namespace", "partition"}
_HEADER: Final = {b"header/cluster_id", b"header/member_id", b"header/revision", b"header/raft_term"}
#: More entries than a field of etcdctl's has.  A user's field of that name may have too many to keep.
_MANY: Final = 8
_TEXT_ADVICE: Final = "If they are text, add --encoding text"

#: The line and name of each field of an object.  The stream is at the field's value.
Fields = Iterator[tuple[int, str]]


def read_json(
    pieces: Iterator[str],
    *,
    ignores_metadata: bool,
    encoding: Encoding | None = None,
    nulls: Nulls | None = None,
    on_name: Callable[[bytes], object],
) -> Iterator[Entry]:
    stream = JsonStream(pieces)
    reader = _Reader(stream, ignores_metadata, encoding, nulls, on_name)
    yield from reader.read_list() if stream.peek() == "[" else reader.read_object()
    if stream.peek():
        raise stream.expected("the end of the file")
    if reader.has_unknown_origin and not encoding:
        problem = "the records lack the fields of Consul and etcdctl, so their values may be text or base64"
        raise BadFileError(1, f"{problem}. Add --encoding text or --encoding base64")


@dataclass(slots=True)
class _Reader:
    stream: JsonStream
    ignores_metadata: bool
    encoding: Encoding | None
    nulls: Nulls | None
    on_name: Callable[[bytes], object]
    is_from_etcdctl: bool = False
    #: True if the records have neither Consul's nor etcdctl's extra fields, so base64 would be a guess.
    has_unknown_origin: bool = False

    def read_list(self) -> Iterator[Entry]:
        for line in self.stream.items("[", "]"):
            record = self._record(line)
            if "value" not in record or _REVISIONS & record.keys():
                raise BadFileError(line, 'a list must have "key", "flags" and "value", as Consul exports it')
            self.has_unknown_origin |= "flags" not in record
            yield self._entry(record, line, from_string)

    def read_object(self) -> Iterator[Entry]:
        """Read a top-level object.  Its first fields show whether it is etcdctl's output or a mapping."""
        fields = self._fields()
        # etcdctl's output has the fields "header", "kvs", "more" and "count".  If a formatter has reordered
        # them, "count" or "more" may come first, and could equally be a user's key.  So buffer these entries
        # until another field reveals the format.
        leading_entries: list[Entry] = []
        names: list[bytes] = []
        rest: Iterator[Entry] = iter(())
        while field := next(fields, None):
            line, name = field
            if (name, self.stream.peek()) == ("kvs", "["):
                yield from self._etcdctl(chain([(line, name)], fields), leading_entries)
                return
            entries = list(islice(rest := self._entries(from_string(name, line), line), _MANY))
            if _is_header(name, entries):
                following = list(islice(fields, 1))
                fields = chain(following, fields)
                if all(other in ("kvs", "count", "more") for _, other in following):
                    self.is_from_etcdctl = True
                    yield from self._etcdctl(fields, leading_entries)
                    return
            leading_entries += entries
            names.append(from_string(name, line))
            if name not in ("count", "more") or len(entries) == _MANY:
                break
        for key in names:
            self.on_name(key)
        yield from chain(leading_entries, rest)
        for line, name in fields:
            self.on_name(key := from_string(name, line))
            yield from self._entries(key, line)

    def _fields(self) -> Fields:
        return ((line, self.stream.name()) for line in self.stream.items("{", "}"))

    def _entries(self, key: bytes, line: int, depth: int = 0) -> Iterator[Entry]:
        if (opening := self.stream.peek()) in ("{", "["):
            if depth > MAX_DEPTH:
                raise BadFileError(line, "the JSON is nested too deeply")
            numbered = ((at, str(number)) for number, at in enumerate(self.stream.items("[", "]")))
            lines: dict[str, int] = {}
            for at, name in self._fields() if opening == "{" else numbered:
                if name in lines:
                    raise BadFileError(at, f"the key {name!r} is already on line {lines[name]}")
                lines[name] = at
                yield from self._entries(nested_key(key, from_string(name, at), at), at, depth + 1)
            if not lines:
                yield key, line, b"{}" if opening == "{" else b"[]"
        elif (value := self.stream.value()) is None:
            problem = f'the value of {to_string(key)!r} is null. Write "" or "null"'
            yield from null_entries(key, line, self.nulls, problem)
        else:
            yield key, line, from_string(value if isinstance(value, str) else str(value).lower(), line)

    def _etcdctl(self, fields: Fields, totals: list[Entry]) -> Iterator[Entry]:
        """Read etcdctl's output.  ``totals`` has the "count" and "more" fields that were already read."""
        count = 0
        for line, name in fields:
            if name == "kvs":
                count += yield from self._kvs()
            elif name in ("count", "more"):
                totals += islice(self._entries(name.encode(), line), _MANY)
            elif _is_header(name, list(islice(self._entries(from_string(name, line), line), _MANY))):
                self.is_from_etcdctl = True
            else:
                raise BadFileError(
                    line, f"the file begins like `etcdctl get -w json`, which has no such {name!r}"
                )
        for field, line, value in totals:
            if value.removesuffix(b".0") != (b"%d" % count if field == b"count" else b"false"):
                raise BadFileError(
                    line,
                    f'"{field.decode()}" shows that these {count} keys are not the whole range, as after'
                    " --limit. If you want just these, remove that field",
                )
        self.has_unknown_origin = count > 0 and not (totals or self.is_from_etcdctl)

    def _kvs(self) -> Generator[Entry, None, int]:
        count = 0
        has_values = False
        for line in self.stream.items("[", "]"):
            record = self._record(line)
            yield self._entry(record, line, self._decode)
            count += 1
            has_values |= "value" in record
            self.is_from_etcdctl |= "mod_revision" in record
        if count and not has_values:
            problem = 'no key has a value, as after --keys-only. If all are empty, add "value": "" to one'
            raise BadFileError(line, problem)
        return count

    def _record(self, line: int) -> dict[str, Any]:
        record = self.stream.value()
        if not (isinstance(record, dict) and isinstance(record.get("key"), str)):
            raise BadFileError(line, 'expected an object with a string as its "key"')
        if unknown := record.keys() - _REVISIONS - _METADATA - {"key", "value"}:
            raise BadFileError(line, f"unknown field {min(unknown)!r}")
        return record

    def _entry(self, record: dict[str, Any], line: int, decode_key: Callable[[str, int], bytes]) -> Entry:
        key = decode_key(record["key"], line)
        value = record.get("value")
        is_text = self.encoding == "text"
        if not isinstance(value, str | None) or (isinstance(value, Number) and not is_text):
            raise BadFileError(line, '"value" must be a string' + ("" if is_text else " in base64"))
        for name in sorted(record.keys() & _METADATA):
            if record[name] not in ("0", "0.0", "", "default", None) and not self.ignores_metadata:
                problem = f"{to_string(key)!r} would lose its {name}. To allow that, add --ignore-metadata"
                raise BadFileError(line, problem)
        self.on_name(key)
        return key, line, self._decode(value or "", line)

    def _decode(self, text: str, line: int) -> bytes:
        if self.encoding == "text":
            return from_string(text, line)
        return from_base64(text, line, f" in the records. {_TEXT_ADVICE}")


def _is_header(name: str, entries: list[Entry]) -> bool:
    return name == "header" and {b"header/revision"} <= {key for key, _, _ in entries} <= _HEADER
