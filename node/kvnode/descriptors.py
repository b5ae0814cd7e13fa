"""Builds the classes of ``kvnode.pb``.

This replaces the code that protoc generates, which fails if another etcd client was imported first, and
refuses any protobuf runtime that is older than protoc.
"""

from typing import Any, Final

from google.protobuf import symbol_database
from google.protobuf.descriptor_pool import Default
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper
from google.protobuf.message import Message
from google.protobuf.reflection import GeneratedProtocolMessageType

from kvnode.descriptor_pool import choose_pool

__all__ = ["POOL", "define", "is_repeated", "takes_stream"]

POOL: Final = choose_pool()


def define(module: dict[str, Any], serialized_file: bytes) -> None:
    """Add the messages and enums of a file to the globals of its module."""
    file = module["DESCRIPTOR"] = POOL.AddSerializedFile(serialized_file)
    symbols = symbol_database.Default()
    symbols.RegisterFileDescriptor(file)
    for name, enum in file.enum_types_by_name.items():
        module[name] = EnumTypeWrapper(enum)
        module.update(module[name].items())
    for name, message in file.message_types_by_name.items():
        members = {"DESCRIPTOR": message, "__module__": module["__name__"]}
        module[name] = GeneratedProtocolMessageType(name, (Message,), members)
        if file.pool is Default():
            symbols.RegisterMessage(module[name])


def takes_stream(method: Any) -> bool:
    """Whether a method is client-streaming.  Old versions of protobuf need a slow import to tell."""
    if not hasattr(method, "client_streaming"):
        from google.protobuf.descriptor_pb2 import MethodDescriptorProto

        described = MethodDescriptorProto()
        method.CopyToProto(described)
        return described.client_streaming
    return bool(method.client_streaming)


def is_repeated(field: Any) -> bool:
    """Whether a field is repeated.  Old protobuf versions have only ``label``, new ones ``is_repeated``."""
    try:
        return bool(field.is_repeated)
    except AttributeError:
        return bool(field.label == field.LABEL_REPEATED)
