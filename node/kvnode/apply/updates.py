"""Recognizes the most common requests without parsing them: a plain get or put, and simple transactions.

Nearly all writes of a kube-apiserver are such transactions: if a key's mod revision is N, put or delete the
key, else read it.  Parsing and checking them with protobuf is slow, and every member would have to do it.

Only valid requests in the usual encoding are recognized.  Any other request is parsed, with the same result.
"""

from typing import Final

from kvnode.mvcc.key_index import LONG_KEY_BYTES, KeyIndex
from kvnode.mvcc.revision import MAIN_SHIFT

__all__ = ["Update", "read_deletion", "read_get", "read_put", "read_puts"]

#: The tags of fields 1, 2 and 3, if they contain bytes or a message.
_FIELD_1: Final = 0x0A
_FIELD_2: Final = 0x12
_FIELD_3: Final = 0x1A
#: The tag of ``lease`` in a PutRequest.
_LEASE_TAG: Final = 0x18
#: In a Compare: the tag of ``target``, and three of its values.  The operand is in field ``4 + target``.
_TARGET_TAG: Final = 0x10
_VERSION: Final = 0
_CREATE: Final = 1
_MOD: Final = 2
#: In a RangeRequest: ``limit`` 1, as kube-apiserver sends it, and ``serializable``.
_LIMIT_ONE: Final = b"\x18\x01"
_SERIALIZABLE: Final = b"\x38\x01"


class Update:
    """A transaction that puts distinct keys or deletes one key.

    It may have one condition: that the version, create revision or mod revision (``target``) of
    ``compared_key`` equals ``number``.
    """

    __slots__ = ("compared_key", "keys", "lease", "number", "target", "value_bounds")

    def __init__(self) -> None:
        #: Empty if the transaction compares nothing.
        self.compared_key = b""
        self.target = _VERSION
        self.number = 0
        self.keys: list[bytes] = []
        #: The lease of all keys, or 0.  The caller must check that it exists.
        self.lease = 0
        #: Where each key's value begins and ends in the payload: two numbers for each key.
        self.value_bounds: list[int] = []

    def holds(self, index: KeyIndex) -> bool:
        """Whether its comparison is true."""
        if not self.compared_key:
            return True
        packed, create_revision, version = index.meta(self.compared_key)
        if self.target == _MOD:
            return self.number == packed >> MAIN_SHIFT
        return self.number == (create_revision if self.target == _CREATE else version)


def read_get(payload: bytes) -> tuple[bytes, bool]:
    """Return the key, and whether the read is serializable.  The key is empty unless the get is plain.

    A plain get asks for the latest pair of one key.
    """
    key_at, key_end = _bytes_field(payload, 0, _FIELD_1)  # RangeRequest.key
    if key_end == len(payload):
        return payload[key_at:], False
    options = payload[key_end:]
    is_serializable = options == _SERIALIZABLE
    return payload[key_at:key_end] if is_serializable or options == _LIMIT_ONE else b"", is_serializable


def read_put(payload: bytes) -> tuple[bytes, int]:
    """Return the key and the value's offset.  The key is empty unless the put is plain.

    A plain put has a value, no options, and a key of at most ``LONG_KEY_BYTES``.
    """
    key, value_at, end = _key_and_value(payload, 0)
    return key if end == len(payload) else b"", value_at


def read_puts(payload: bytes, max_ops: int) -> Update | None:
    """Recognize a transaction of at most ``max_ops`` plain puts, perhaps on one lease; else return None."""
    size = len(payload)
    update = Update()
    end = _read_comparison(payload, update)
    keys = update.keys
    while end < size and payload[end] == _FIELD_2:
        at, end = _bytes_field(payload, end, _FIELD_2)  # TxnRequest.success
        at, put_end = _bytes_field(payload, at, _FIELD_2)  # RequestOp.request_put
        key, value_at, value_end = _key_and_value(payload, at)
        lease, at = _varint_field(payload, value_end, _LEASE_TAG, 9) if value_end < end else (0, value_end)
        if not key or not at == put_end == end <= size:
            return None
        if len(keys) >= max_ops or (keys and lease != update.lease):
            return None
        update.lease = lease
        # Reuse the compared key's object, so that Python hashes it only once.
        keys.append(update.compared_key if key == update.compared_key else key)
        update.value_bounds.append(value_at)
        update.value_bounds.append(value_end)
    if not keys or (len(keys) > 1 and len(set(keys)) < len(keys)):
        return None
    return update if _is_rest_a_read(payload, end, update.compared_key) else None


def read_deletion(payload: bytes) -> Update | None:
    """Recognize a transaction that deletes only the key that it compares; else return None."""
    update = Update()
    at, end = _bytes_field(payload, _read_comparison(payload, update), _FIELD_2)  # TxnRequest.success
    at, deletion_end = _bytes_field(payload, at, _FIELD_3)  # RequestOp.request_delete_range
    at, key_end = _bytes_field(payload, at, _FIELD_1)  # DeleteRangeRequest.key
    key = update.compared_key
    if not (0 < len(key) <= LONG_KEY_BYTES and key_end == deletion_end == end and payload[at:end] == key):
        return None
    return update if _is_rest_a_read(payload, end, key) else None


def _read_comparison(payload: bytes, update: Update) -> int:
    """Fill in the comparison, if any.  Return its end offset, which is past the payload if unrecognized."""
    size = len(payload)
    if not size or payload[0] != _FIELD_1:
        return 0
    at, compare_end = _bytes_field(payload, 0, _FIELD_1)  # TxnRequest.compare
    if at < size and payload[at] == _TARGET_TAG:
        update.target, at = _varint_field(payload, at, _TARGET_TAG, 1)
    key_at, key_end = _bytes_field(payload, at, _FIELD_3)  # Compare.key
    update.number, end = _varint_field(payload, key_end, (4 + update.target) * 8, 8)
    if update.target > _MOD or end != compare_end or key_at == key_end:
        return size + 1
    update.compared_key = payload[key_at:key_end]
    return end


def _is_rest_a_read(payload: bytes, at: int, key: bytes) -> bool:
    """Whether the payload from ``at`` on is empty, or a ``failure`` branch that only reads ``key``."""
    size = len(payload)
    if at >= size:
        return at == size
    at, end = _bytes_field(payload, at, _FIELD_3)  # TxnRequest.failure
    at, read_end = _bytes_field(payload, at, _FIELD_1)  # RequestOp.request_range
    at, key_end = _bytes_field(payload, at, _FIELD_1)  # RangeRequest.key
    return len(key) > 0 and key_end == read_end == end == size and payload[at:] == key


def _key_and_value(payload: bytes, start: int) -> tuple[bytes, int, int]:
    """Return a PutRequest's key (empty if it is too long), and where its value begins and ends."""
    key_at, key_end = _bytes_field(payload, start, _FIELD_1)  # PutRequest.key
    value_at, end = _bytes_field(payload, key_end, _FIELD_2)  # PutRequest.value
    return payload[key_at:key_end] if key_end - key_at <= LONG_KEY_BYTES else b"", value_at, end


def _bytes_field(payload: bytes, at: int, tag: int) -> tuple[int, int]:
    """Return where the content of a field begins and ends.  If there is none, both are past the end."""
    size, at = _varint_field(payload, at, tag, 4)
    return at, at + size


def _varint_field(payload: bytes, at: int, tag: int, max_bytes: int) -> tuple[int, int]:
    """Return the varint after a tag, and where it ends.  If there is none, that place is past the end."""
    size = len(payload)
    if at < size and payload[at] == tag:
        number = 0
        weight = 1  # mypyc compiles ``<<`` to a function call
        stop = min(size, at + 1 + max_bytes)
        at += 1
        while at < stop:
            octet = payload[at]
            at += 1
            number += (octet & 0x7F) * weight
            if octet < 0x80:
                return number, at
            weight *= 0x80
    return 0, size + 1
