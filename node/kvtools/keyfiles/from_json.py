"""Reads the JSON of `kvctl export`, `etcdctl get -w json` and `consul kv export`."""

from collections.abc import Callable, Generator, Iterator
from itertools import chain
from typing import Final

from kvtools.keyfiles.entries import BadFileError, Entry, from_base64, from_string, to_string
from kvtools.keyfiles.json_stream import JsonStream

__all__ = ["read_json"]

#: Every cluster assigns these itself.
_REVISIONS: Final = {"create_revision", "mod_revision", "version"}
#: These mean something to programs, and an import can't keep them.
_METADATA: Final = {"lease", "flags", "namespace", "partition"}

#: The line and name of each field of an object.  The stream is at the field's value.
Fields = Iterator[tuple[int, str]]


def read_json(pieces: Iterator[str], *, ignores_metadata: bool) -> Iterator[Entry]:
    stream = JsonStream(pieces)
    if stream.peek() == "[":
        for line in stream.items("[", "]"):
            record = stream.value()
            if isinstance(record, dict) and ("value" not in record or _REVISIONS & record.keys()):
                raise BadFileError(line, 'a list must have "key", "flags" and "value", as Consul exports it')
            yield _entry(record, line, from_string, ignores_metadata)
    else:
        yield from _object(stream, ignores_metadata)
    if stream.peek():
        raise stream.expected("the end of the file")


def _object(stream: JsonStream, ignores_metadata: bool) -> Iterator[Entry]:
    fields = ((line, stream.name()) for line in stream.items("{", "}"))
    # A formatter may have moved etcdctl's "count" and "more" to the front, where they look like keys.
    first: list[Entry] = []
    for line, name in fields:
        if (name, stream.peek()) in (("header", "{"), ("kvs", "[")):
            yield from _etcdctl(stream, chain([(line, name)], fields), first, ignores_metadata)
            return
        first.append(_pair(stream, line, name))
        if name not in ("count", "more"):
            break
    yield from first
    for line, name in fields:
        yield _pair(stream, line, name)


def _pair(stream: JsonStream, line: int, name: str) -> Entry:
    if stream.peek() in ("{", "["):
        raise BadFileError(line, f"the value of {name!r} is nested. Write it as a string, or as several keys")
    if (value := stream.value()) is None:
        raise BadFileError(line, f'the value of {name!r} is null. Write "" or "null", or remove the key')
    text = value if isinstance(value, str) else str(value).lower()
    return from_string(name, line), line, from_string(text, line)


def _etcdctl(
    stream: JsonStream, fields: Fields, totals: list[Entry], ignores_metadata: bool
) -> Iterator[Entry]:
    count = 0
    for line, name in fields:
        if name == "kvs":
            count += yield from _kvs(stream, ignores_metadata)
        elif name in ("count", "more"):
            totals.append(_pair(stream, line, name))
        elif name != "header" or not (isinstance(header := stream.value(), dict) and "revision" in header):
            raise BadFileError(
                line, f"{name!r} is not as in `etcdctl get -w json`, and only that may be nested"
            )
    for field, line, value in totals:
        if value.removesuffix(b".0") != (b"%d" % count if field == b"count" else b"false"):
            raise BadFileError(
                line,
                f'"{field.decode()}" shows that these {count} keys are not the whole range, as after --limit.'
                " If you want just these, remove that field",
            )


def _kvs(stream: JsonStream, ignores_metadata: bool) -> Generator[Entry, None, int]:
    count, has_values = 0, False
    for line in stream.items("[", "]"):
        record = stream.value()
        yield _entry(record, line, from_base64, ignores_metadata)
        count += 1
        has_values |= isinstance(record, dict) and "value" in record
    if count and not has_values:
        problem = 'no key has a value, as after --keys-only. If all are empty, add "value": "" to one'
        raise BadFileError(line, problem)
    return count


def _entry(
    record: object, line: int, decode_key: Callable[[str, int], bytes], ignores_metadata: bool
) -> Entry:
    if not (isinstance(record, dict) and isinstance(record.get("key"), str)):
        raise BadFileError(line, 'expected an object with a string as its "key"')
    key, value = decode_key(record["key"], line), record.get("value")
    if not isinstance(value, str | None):
        raise BadFileError(line, '"value" must be a string in base64')
    for name in sorted(record.keys() - _REVISIONS - {"key", "value"}):
        if name not in _METADATA:
            raise BadFileError(line, f"unknown field {name!r}")
        if record[name] not in ("0", "0.0", "", "default", None) and not ignores_metadata:
            problem = f"{to_string(key)!r} would lose its {name}. To allow that, add --ignore-metadata"
            raise BadFileError(line, problem)
    return key, line, from_base64(value or "", line)
