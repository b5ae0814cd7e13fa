"""Encodes the fields of responses without message objects, so that stored records are never parsed.

A serialized message is its fields one after the other.  Each begins with a tag: ``number << 3 | 2`` for bytes
and messages, ``number << 3`` for numbers.  ``records`` encodes the records and events themselves.
"""

from typing import Any, Final

from kvnode.mvcc.records import varint
from kvnode.storage.values.references import Record, SplitRecord

__all__ = [
    "KVS",
    "SUCCEEDED",
    "encode_header",
    "encode_more_and_count",
    "encode_repeated",
    "range_op_prefix",
    "repeated_size",
    "stream_prefix",
]

#: The tag of ``RangeResponse.kvs``.
KVS: Final = b"\x12"
#: The whole field ``TxnResponse.succeeded``, if it is true.
SUCCEEDED: Final = b"\x10\x01"


def encode_header(revision: int, ids: bytes = b"", term: int = 0) -> bytes:
    """Return the field ``header`` of any response.  ``ids`` are the serialized IDs of cluster and member."""
    header = b"%b\x18%b%b" % (ids, varint(revision), b"\x20" + varint(term) if term else b"")
    return b"\x0a%b%b" % (varint(len(header)), header)


def encode_repeated(tag: bytes, messages: list[Record]) -> bytes:
    """Return a repeated field of serialized messages."""
    parts: list[Any] = []
    for message in messages:
        parts.append(tag)
        if isinstance(message, SplitRecord):
            parts.append(varint(len(message)))
            parts.append(message.head)
            parts.append(message.value)
            parts.append(message.tail)
        else:
            parts.append(varint(len(message)))
            parts.append(message)
    return b"".join(parts)


def repeated_size(sizes: list[int]) -> int:
    """Return the size of a repeated field with a one-byte tag, whose messages have these sizes."""
    return sum(1 + len(varint(size)) + size for size in sizes)


def encode_more_and_count(has_more: bool, count: int) -> bytes:
    """Return the fields ``more`` and ``count`` of a RangeResponse."""
    return (b"\x18\x01" if has_more else b"") + (b"\x20" + varint(count) if count else b"")


def range_op_prefix(size_bytes: int) -> bytes:
    """Return the tags and lengths that precede a RangeResponse of this size in a TxnResponse."""
    inner = b"\x0a" + varint(size_bytes)
    return b"\x1a" + varint(len(inner) + size_bytes) + inner


def stream_prefix(size_bytes: int) -> bytes:
    """Return the tag and length that precede a RangeResponse of this size in a RangeStreamResponse."""
    return b"\x0a" + varint(size_bytes)
