"""Encodes messages as JSON like etcdctl, which doesn't use protobuf's JSON mapping.

It is Go's default encoding of the generated structs: field names as in the .proto file,
64-bit integers as numbers, bytes in base64, enums as numbers, zero values left out.
"""

import json
from binascii import b2a_base64
from collections.abc import Iterator, Sequence
from typing import Any, Final, cast

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from kvnode.descriptors import is_repeated
from kvnode.pb.kv_pb2 import Event, KeyValue

from kvtools.output.stdout import write_raw

__all__ = ["Json", "message_fields", "messages", "write_json"]

Json = dict[str, object]

# In Go a oneof is a wrapper struct.  For these messages the wrapper appears in the JSON, with this name.
_WRAPPED_ONEOFS = {"ResponseOp": "Response", "RequestOp": "Request"}
# Marks the place of a `_LongList`.  No text has this character, because it can't be encoded.
_GAP: Final = "\ud800"
_ITEMS_PER_WRITE: Final = 256


class _LongList:
    """Pairs or events.  A response may have millions, and reflection takes ten times as long."""

    def __init__(self, items: Sequence[Any]) -> None:
        self._items = items

    def pieces(self) -> Iterator[bytes]:
        items = self._items
        encode = _pair if isinstance(items[0], KeyValue) else _event
        for at in range(0, len(items), _ITEMS_PER_WRITE):
            yield b",".join(map(encode, items[at : at + _ITEMS_PER_WRITE]))


def write_json(value: object) -> None:
    """Write JSON in one line, with HTML characters escaped, as Go's encoder does."""
    lists: list[_LongList] = []

    def leave_gap(items: _LongList) -> list[str]:
        lists.append(items)
        return [_GAP]

    text = json.dumps(
        value, separators=(",", ":"), ensure_ascii=False, check_circular=False, default=leave_gap
    )
    for character in "<>&\u2028\u2029":
        text = text.replace(character, f"\\u{ord(character):04x}")
    unwritten, *rest = (part.encode("utf-8", "surrogateescape") for part in text.split(f'"{_GAP}"'))
    for items, following in zip(lists, rest, strict=True):
        for number, piece in enumerate(items.pieces()):
            if number:
                write_raw(unwritten)
                unwritten = b","
            unwritten += piece
        unwritten += following
    write_raw(unwritten + b"\n")


def message_fields(message: Message) -> Json:
    """Return the non-zero fields of a message, in declaration order, for `write_json`."""
    fields = {
        field.name: _value(field, value)
        for field, value in sorted(message.ListFields(), key=lambda pair: pair[0].index)
    }
    wrapper = _WRAPPED_ONEOFS.get(message.DESCRIPTOR.name)
    return {wrapper: fields} if wrapper else fields


def messages(items: Sequence[Message]) -> object:
    """Like `message_fields`, for a list that isn't empty."""
    return _LongList(items) if isinstance(items[0], KeyValue | Event) else list(map(message_fields, items))


def _pair(pair: KeyValue) -> bytes:
    key, value, lease = pair.key, pair.value, pair.lease
    created, modified, version = pair.create_revision, pair.mod_revision, pair.version
    if (
        key and value and created and modified and version and not lease
    ):  # The usual pair takes a quarter less.
        return b'{"key":"%b","create_revision":%d,"mod_revision":%d,"version":%d,"value":"%b"}' % (
            b2a_base64(key, newline=False),
            created,
            modified,
            version,
            b2a_base64(value, newline=False),
        )
    text = b',"key":"%b"' % b2a_base64(key, newline=False) if key else b""
    if created:
        text += b',"create_revision":%d' % created
    if modified:
        text += b',"mod_revision":%d' % modified
    if version:
        text += b',"version":%d' % version
    if value:
        text += b',"value":"%b"' % b2a_base64(value, newline=False)
    if lease:
        text += b',"lease":%d' % lease
    return b"{%b}" % text[1:]


def _event(event: Event) -> bytes:
    text = b',"type":%d' % kind if (kind := event.type) else b""
    if event.HasField("kv"):
        text += b',"kv":' + _pair(event.kv)
    if event.HasField("prev_kv"):
        text += b',"prev_kv":' + _pair(event.prev_kv)
    return b"{%b}" % text[1:]


def _value(field: FieldDescriptor, value: object) -> object:
    if not is_repeated(field):
        return _single(value)
    items = cast("Sequence[Any]", value)
    return messages(items) if field.message_type else list(map(_single, items))


def _single(value: object) -> object:
    if isinstance(value, Message):
        return message_fields(value)
    return b2a_base64(value, newline=False).decode() if isinstance(value, bytes) else value
