"""Writes protobuf messages as JSON, in the format of etcd's gateway.

Fields have the names of the ``.proto`` file, bytes are in base64, 64-bit integers are strings, and enums are
names.  Default values and spaces are omitted.  ``google.protobuf.json_format`` writes the same, but takes two
to three times as long.
"""

from __future__ import annotations

import json
from binascii import b2a_base64
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.descriptor import EnumDescriptor, FieldDescriptor
from google.protobuf.message import Message

from kvnode.descriptors import is_repeated
from kvnode.pb.kv_pb2 import KeyValue

__all__ = ["write_field", "write_message", "write_status", "write_stream_status"]

_Writer = Callable[[Any], str]


def write_message(message: Message) -> str:
    """Return the JSON of a message."""
    parts = []
    for field, value in message.ListFields():
        key, write, is_list = _field_writers.get(field.full_name) or _add_field_writer(field)
        if is_list:
            parts.append(f"{key}[{','.join([write(item) for item in value])}]")
        else:
            parts.append(key + write(value))
    return "{" + ",".join(parts) + "}"


def _pair(pair: KeyValue) -> str:
    """Like `write_message`, which takes three times as long.  An answer may have millions of pairs."""
    key, create, mod, version = pair.key, pair.create_revision, pair.mod_revision, pair.version
    if not (key and create and mod and version and (value := pair.value)) or pair.lease:
        return write_message(pair)
    return (
        f'{{"key":{_bytes(key)},"create_revision":"{create}","mod_revision":"{mod}",'
        f'"version":"{version}","value":{_bytes(value)}}}'
    )


def write_field(field: FieldDescriptor, value: Any) -> str:
    """Return the JSON of a field's value; for a repeated field, its items without the brackets."""
    _, write, is_list = _field_writers.get(field.full_name) or _add_field_writer(field)
    return ",".join([write(item) for item in value]) if is_list else write(value)


def write_status(code: int, message: str) -> str:
    """Return the JSON of an error status.  Clients for etcd before 3.6 read the text from ``error``."""
    return f'{{"code":{code},"message":{_text(message)},"error":{_text(message)}}}'


def write_stream_status(code: int, message: str, http_code: int) -> str:
    """Like ``write_status``, for a stream, where old clients read ``grpc_code`` and ``http_code``."""
    return f'{{"code":{code},"message":{_text(message)},"grpc_code":{code},"http_code":{http_code}}}'


def _text(value: str) -> str:
    return json.dumps(value, ensure_ascii=False)


def _bytes(value: bytes) -> str:
    return f'"{b2a_base64(value, newline=False).decode()}"'


def _int64(value: int) -> str:
    return f'"{value}"'


def _bool(value: bool) -> str:
    return "true" if value else "false"


def _enum(descriptor: EnumDescriptor) -> _Writer:
    names = {number: _text(value.name) for number, value in descriptor.values_by_number.items()}

    def write(value: int) -> str:
        return names.get(value) or str(value)

    return write


_WRITERS: Final[dict[int, _Writer]] = {
    FieldDescriptor.TYPE_BYTES: _bytes,
    FieldDescriptor.TYPE_STRING: _text,
    FieldDescriptor.TYPE_BOOL: _bool,
    FieldDescriptor.TYPE_INT32: str,
    FieldDescriptor.TYPE_UINT32: str,
    FieldDescriptor.TYPE_INT64: _int64,
    FieldDescriptor.TYPE_UINT64: _int64,
    FieldDescriptor.TYPE_MESSAGE: write_message,
}

#: By field: its name with the colon, the function that writes a value, and whether the field is repeated.
_field_writers: dict[str, tuple[str, _Writer, bool]] = {}


def _add_field_writer(field: FieldDescriptor) -> tuple[str, _Writer, bool]:
    write = _enum(field.enum_type) if field.enum_type is not None else _WRITERS[field.type]
    if field.message_type is KeyValue.DESCRIPTOR:
        write = _pair
    _field_writers[field.full_name] = entry = (f'"{field.name}":', write, is_repeated(field))
    return entry
