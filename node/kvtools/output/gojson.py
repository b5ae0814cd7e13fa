"""Encodes messages as JSON like etcdctl, which doesn't use protobuf's JSON mapping.

It is Go's default encoding of the generated structs: field names as in the .proto file,
64-bit integers as numbers, bytes in base64, enums as numbers, zero values left out.
"""

import json
from binascii import b2a_base64
from typing import cast

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message
from kvnode.descriptors import is_repeated
from kvnode.pb.kv_pb2 import Event, KeyValue

__all__ = ["Json", "dumps", "message_fields"]

Json = dict[str, object]

# In Go a oneof is a wrapper struct.  For these messages the wrapper appears in the JSON, with this name.
_WRAPPED_ONEOFS = {"ResponseOp": "Response", "RequestOp": "Request"}


def dumps(value: object) -> str:
    """Return JSON in one line, with HTML characters escaped, as Go's encoder does."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False, check_circular=False)
    for character in "<>&\u2028\u2029":
        text = text.replace(character, f"\\u{ord(character):04x}")
    return text


def message_fields(message: Message) -> Json:
    """Return the non-zero fields of a message, in declaration order."""
    # A response may have millions of these, and reflection takes five times as long.
    if isinstance(message, KeyValue):
        return _pair_fields(message)
    if isinstance(message, Event):
        return _event_fields(message)
    return _any_fields(message)


def _pair_fields(pair: KeyValue) -> Json:
    fields: Json = {}
    if key := pair.key:
        fields["key"] = _base64(key)
    if number := pair.create_revision:
        fields["create_revision"] = number
    if number := pair.mod_revision:
        fields["mod_revision"] = number
    if number := pair.version:
        fields["version"] = number
    if value := pair.value:
        fields["value"] = _base64(value)
    if number := pair.lease:
        fields["lease"] = number
    return fields


def _event_fields(event: Event) -> Json:
    fields: Json = {"type": event.type} if event.type else {}
    if event.HasField("kv"):
        fields["kv"] = _pair_fields(event.kv)
    if event.HasField("prev_kv"):
        fields["prev_kv"] = _pair_fields(event.prev_kv)
    return fields


def _any_fields(message: Message) -> Json:
    fields = {
        field.name: _value(field, value)
        for field, value in sorted(message.ListFields(), key=lambda pair: pair[0].index)
    }
    wrapper = _WRAPPED_ONEOFS.get(message.DESCRIPTOR.name)
    return {wrapper: fields} if wrapper else fields


def _value(field: FieldDescriptor, value: object) -> object:
    if is_repeated(field):
        return [_single(field, item) for item in cast("list[object]", value)]
    return _single(field, value)


def _single(field: FieldDescriptor, value: object) -> object:
    if isinstance(value, Message):
        return message_fields(value)
    if isinstance(value, bytes):
        return _base64(value)
    return value


def _base64(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()
