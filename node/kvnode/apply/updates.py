"""Recognizes the two most common writes without parsing them: a plain put, and an update by Kubernetes.

Nearly all writes of a kube-apiserver have this form: if a key's mod revision is N, put the key, else read it.
Parsing and checking these requests with protobuf is slow, and every member would have to do it.

Only the usual encoding is recognized.  Any other request is parsed, with the same result.
"""

from typing import Final

from kvnode.mvcc.records import length_prefixed

__all__ = ["read_put", "read_update"]

#: The tags of fields 1, 2 and 3, if they contain bytes or a message.
_FIRST: Final = 0x0A
_SECOND: Final = 0x12
_THIRD: Final = 0x1A
#: In a Compare: the field ``target`` with the value MOD, and the tag of ``mod_revision``.
_TARGET_MOD: Final = b"\x10\x02"
_MOD_REVISION: Final = 0x30


def read_put(payload: bytes) -> tuple[bytes, int]:
    """Return the key and the value's offset.  The key is empty if the put has options or no value."""
    key_at, key_end = _field(payload, 0, _FIRST)  # PutRequest.key
    value_at, end = _field(payload, key_end, _SECOND)  # PutRequest.value
    return payload[key_at:key_end] if end == len(payload) else b"", value_at


def read_update(payload: bytes) -> tuple[bytes, int, bytes]:
    """Return the key, the expected mod revision and the new value.  The key is empty for other requests."""
    other = b"", 0, b""
    at, compare_end = _field(payload, 0, _FIRST)  # TxnRequest.compare
    if payload[at : at + 2] != _TARGET_MOD:
        return other
    at, end = _field(payload, at + 2, _THIRD)  # Compare.key
    key = payload[at:end]
    mod_revision, end = _number(payload, end, _MOD_REVISION, 8)
    if end != compare_end:
        return other
    at, success_end = _field(payload, end, _SECOND)  # TxnRequest.success
    at, put_end = _field(payload, at, _SECOND)  # RequestOp.request_put
    key_at, key_end = _field(payload, at, _FIRST)  # PutRequest.key
    value_at, end = _field(payload, key_end, _SECOND)  # PutRequest.value
    if not end == put_end == success_end <= len(payload) or payload[key_at:key_end] != key:
        return other
    if end < len(payload):
        # TxnRequest.failure and RequestOp.request_range.  A RangeRequest has its key where a PutRequest does.
        failure = b"\x1a" + length_prefixed(b"\x0a" + length_prefixed(payload[at:key_end]))
        if payload[end:] != failure:
            return other
    return key, mod_revision, payload[value_at:end]


def _field(payload: bytes, at: int, tag: int) -> tuple[int, int]:
    """Return where the content of a field begins and ends.  If there is none, both are past the end."""
    size, at = _number(payload, at, tag, 4)
    return at, at + size


def _number(payload: bytes, at: int, tag: int, max_bytes: int) -> tuple[int, int]:
    """Return the varint after a tag, and where it ends.  If there is none, that place is past the end."""
    size = len(payload)
    if at < size and payload[at] == tag:
        number = 0
        for count in range(min(max_bytes, size - at - 1)):
            octet = payload[at + 1 + count]
            number |= (octet & 0x7F) << 7 * count
            if octet < 0x80:
                return number, at + 2 + count
    return 0, size + 1
