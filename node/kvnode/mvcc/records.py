"""Builds serialized ``mvccpb.KeyValue`` records, and events with them, without message objects.

A record is encoded once per put, and then copied into responses and watch events.  Joining its parts takes
half the time of filling and serializing a message.  The bytes are the same: fields in order of number, zero
fields left out (proto3).

The tags of a KeyValue are 0x0A (key), 0x10 (create revision), 0x18 (mod revision), 0x20 (version), 0x2A
(value) and 0x30 (lease).  An Event has 0x08 (type), 0x12 (kv) and 0x1A (prev_kv), and its tag in a
WatchResponse is 0x5A.
"""

from typing import Final

from google.protobuf.message import DecodeError

from kvnode.pb.kv_pb2 import KeyValue
from kvnode.storage.errors import StorageCorruptError

__all__ = [
    "add_event",
    "encode_deletion",
    "encode_event",
    "encode_record",
    "encode_tombstone",
    "find_field",
    "index_fields",
    "key_of_record",
    "length_prefixed",
    "parse_record",
    "value_of",
    "value_offset",
    "value_size",
    "varint",
]

_UINT64_MASK: Final = 2**64 - 1
#: ``find_field`` gives up after this many fields, because a client may have chosen the bytes.
_SEARCHED_FIELDS: Final = 16
#: Lookup tables that encode seven bits as the last byte of a varint, and as a continuation byte.
_LAST_BYTE: Final = tuple(bytes((bits,)) for bits in range(0x80))
_CONTINUATION_BYTE: Final = tuple(bytes((0x80 | bits,)) for bits in range(0x80))


def varint(number: int) -> bytes:
    """Return a protobuf varint; negative numbers as their 64-bit two's complement."""
    if number < 0:
        number &= _UINT64_MASK
    if number < 0x80:
        return _LAST_BYTE[number]
    if number < 0x4000:
        return _CONTINUATION_BYTE[number & 0x7F] + _LAST_BYTE[number >> 7]
    return b"%b%b%b" % (
        _CONTINUATION_BYTE[number & 0x7F],
        _CONTINUATION_BYTE[number >> 7 & 0x7F],
        varint(number >> 14),
    )


def length_prefixed(data: bytes) -> bytes:
    """Return ``data`` after its length, as protobuf encodes embedded messages."""
    return varint(len(data)) + data


def encode_record(
    key: bytes, create_revision: int, mod_revision: int, version: int, value: bytes, lease: int
) -> bytes:
    """Return a serialized KeyValue.  ``key`` and the revisions are never zero; value and lease may be."""
    mod = varint(mod_revision)
    # mypyc compiles this to one allocation and a copy of each part, which is much faster than ``join``.
    return b"\x0a%b%b\x10%b\x18%b\x20%b%b%b%b%b" % (
        varint(len(key)),
        key,
        mod if create_revision == mod_revision else varint(create_revision),
        mod,
        varint(version),
        b"\x2a" if value else b"",
        varint(len(value)) if value else b"",
        value,
        b"\x30" + varint(lease) if lease else b"",
    )


def value_of(record: bytes) -> bytes:
    start, stop = find_field(record, 0, len(record), 0x2A)
    return record[start:stop]


def value_offset(record: bytes, value: bytes, lease: int) -> int:
    """Return where the value begins in its record; only the lease follows it."""
    return len(record) - len(value) - (1 + len(varint(lease)) if lease else 0)


def value_size(stub: bytes, whole_bytes: int) -> int:
    """Return the size of a record's value.  ``stub`` is the record, perhaps without its large value."""
    missing_bytes = whole_bytes - len(stub)
    if not missing_bytes:
        start, stop = find_field(stub, 0, whole_bytes, 0x2A)
        return stop - start
    # The missing bytes are a one-byte tag, the value's length as a varint, and the value.  Start with a
    # one-byte varint, and reduce the size until all three fit.
    size = missing_bytes - 2
    while 1 + len(varint(size)) + size > missing_bytes:
        size -= 1
    return size


def find_field(data: bytes, at: int, stop: int, wanted_tag: int) -> tuple[int, int]:
    """Return the start and end of the content of the field with this one-byte tag, or (0, 0)."""
    for _ in range(_SEARCHED_FIELDS):
        if at >= stop:
            break
        tag, last = data[at], min(at + 10, stop - 1)
        number, weight = 0, 1  # mypyc compiles ``<<`` to a function call
        while at < last:
            at += 1
            number += (data[at] & 0x7F) * weight
            if data[at] < 0x80:
                break
            weight *= 0x80
        at += 1
        if tag == wanted_tag and at + number <= stop:
            return at, at + number
        if tag & 7:  # not a varint, so take ``number`` as a length
            at += number
    return 0, 0


def encode_tombstone(key: bytes) -> bytes:
    """Return the record of a deletion: a KeyValue with only the key."""
    return b"\x0a%b%b" % (varint(len(key)), key)


def encode_deletion(key: bytes, mod_revision: int) -> bytes:
    """Return the KeyValue that watchers get for a deletion, with only key and mod_revision."""
    return b"".join((b"\x0a", varint(len(key)), key, b"\x18", varint(mod_revision)))


def encode_event(pair: bytes, previous: bytes | None, is_deletion: bool) -> bytes:
    """Return an ``mvccpb.Event`` as a field ``events`` of a WatchResponse.  Each pair is copied only once."""
    head = (b"\x08\x01\x12" if is_deletion else b"\x12") + varint(len(pair))
    middle = b"" if previous is None else b"\x1a" + varint(len(previous))
    previous = previous or b""
    size = len(head) + len(pair) + len(middle) + len(previous)
    return b"\x5a%b%b%b%b%b" % (varint(size), head, pair, middle, previous)


def add_event(parts: list[bytes], pair: bytes, previous: bytes, is_deletion: bool) -> None:
    """Append the parts of ``encode_event``, without copying a pair."""
    head = (b"\x08\x01\x12" if is_deletion else b"\x12") + varint(len(pair))
    middle = b"\x1a" + varint(len(previous))
    parts.append(b"\x5a%b%b" % (varint(len(head) + len(pair) + len(middle) + len(previous)), head))
    parts.append(pair)
    parts.append(middle)
    parts.append(previous)


def parse_record(record: bytes) -> KeyValue:
    """Parse a record.  One that can't be parsed is reported as damaged storage."""
    try:
        return KeyValue.FromString(record)
    except DecodeError as error:
        raise StorageCorruptError("state database", f"a record can't be parsed: {error}") from error


def key_of_record(record: bytes) -> bytes:
    """Return a record's key, the first field, without parsing the rest."""
    size = record[1]
    if size < 0x80:
        return record[2 : 2 + size]
    return parse_record(record).key


def index_fields(record: bytes) -> tuple[bytes, int, int, int]:
    """Return key, create revision, version and lease.  Compiled, this is faster than ``parse_record``."""
    key_bytes, at = _varint_field(record, 0, 0x0A)
    key = record[at : at + key_bytes]
    create_revision, at = _varint_field(record, at + key_bytes, 0x10)
    _, at = _varint_field(record, at, 0x18)
    version, at = _varint_field(record, at, 0x20)
    value_bytes, at = _varint_field(record, at, 0x2A)
    lease, at = _varint_field(record, at + value_bytes, 0x30)
    if at == len(record):
        return key, create_revision, version, lease
    pair = parse_record(record)
    return pair.key, pair.create_revision, pair.version, pair.lease


def _varint_field(record: bytes, at: int, tag: int) -> tuple[int, int]:
    """Decode the varint that follows ``tag`` at offset ``at``.  Return it and the offset after it.

    Return ``(0, at)`` if another tag is there, or if the number is negative.
    """
    if at < len(record) and record[at] == tag:
        number, weight = 0, 1
        for place in range(at + 1, min(at + 10, len(record))):
            number += (record[place] & 0x7F) * weight
            if record[place] < 0x80:
                return number, place + 1
            weight *= 0x80
    return 0, at
