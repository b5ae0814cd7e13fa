"""Recognizes the updates that Kubernetes makes in order to delete an object.

These updates make the object larger.  If they were refused, a prefix that has reached its quota could never
be emptied.
"""

from typing import Final

from kvnode.mvcc.records import find_field

__all__ = ["is_being_deleted", "is_encrypted", "may_hold_object"]

_PROTOBUF: Final = b"k8s\0"
_CBOR: Final = b"\xd9\xd9\xf7"
#: The tags of ``Unknown.raw``, an object's ``metadata``, and its ``deletionTimestamp``.
_TIMESTAMP_PATH: Final = (0x12, 0x0A, 0x4A)
#: The type of the condition that a pod gets before it is evicted, as protobuf encodes it.
_EVICTION: Final = b"\x0a\x10DisruptionTarget"


def may_hold_object(request: bytes) -> bool:
    """A quick test of a serialized request.  If it fails, no value is encrypted or being deleted."""
    return b"k8s" in request or b"deletionTimestamp" in request


def is_encrypted(value: bytes) -> bool:
    return value.startswith(b"k8s:enc:")


def is_being_deleted(value: bytes) -> bool:
    if value.startswith(_CBOR):
        return b"deletionTimestamp" in value
    if not value.startswith(_PROTOBUF):
        return value.startswith(b"{") and b'"deletionTimestamp":"' in value
    start, stop = len(_PROTOBUF), len(value)
    for tag in _TIMESTAMP_PATH:
        start, stop = find_field(value, start, stop, tag)
    return start < stop or _EVICTION in value
