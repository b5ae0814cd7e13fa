"""The stream of changes: revisions with their events, and the leases, users and quotas.

`kvtools.changes.reader` makes the stream.  `copying` applies it to a running cluster, and `backup.replay` to
a snapshot.  docs/reference/backup-archive.md describes its encoding.
"""

import struct
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from kvnode.pb.kv_pb2 import Event
from kvnode.pb.rpc_pb2 import WatchResponse

__all__ = [
    "UNKNOWN_TTL_S",
    "Change",
    "Hash",
    "Kind",
    "decode_changes",
    "decode_leases",
    "decode_records",
    "encode_events",
    "encode_leases",
    "encode_records",
]

#: The TTL assumed for a lease that was revoked or expired before the reader could look up its TTL.
UNKNOWN_TTL_S: Final = 60

_CHANGE: Final = struct.Struct(">BqqI")
_LEASE: Final = struct.Struct(">qq")
_RECORD: Final = struct.Struct(">II")
_HASH: Final = struct.Struct(">qqI")


class Kind(IntEnum):
    """The type of a change's data."""

    #: The events of one revision.
    EVENTS = 1
    #: Leases that were granted or have ended.  An ended lease has a TTL of 0.
    LEASES = 2
    #: All leases that exist.
    ALL_LEASES = 3
    #: All records about users and roles.
    USERS = 4
    #: The compact revision, as a signed 64-bit number.
    COMPACTION = 5
    #: A `Hash` that the cluster has computed.
    HASH = 6
    #: No data.  Everything that the cluster had written by this time came earlier in the stream.
    PROGRESS = 7
    #: All quota rules, as ``QuotaRules``.  A cluster accepts them from feature level 2 on (see ``levels``).
    QUOTAS = 8


class Change(NamedTuple):
    """One item of the stream."""

    kind: Kind
    #: The cluster's revision after this change.  Only EVENTS raise it.
    revision: int
    #: When the reader saw the change, in Unix time.
    time_ms: int
    data: bytes = b""

    def encode(self) -> bytes:
        return _CHANGE.pack(self.kind, self.revision, self.time_ms, len(self.data)) + self.data

    @property
    def events(self) -> Iterable[Event]:
        return WatchResponse.FromString(self.data).events if self.kind is Kind.EVENTS else ()


class Hash(NamedTuple):
    """An answer to HashKV."""

    revision: int
    compact_revision: int
    value: int

    def encode(self) -> bytes:
        return _HASH.pack(*self)

    @classmethod
    def decode(cls, data: bytes) -> "Hash":
        return cls(*_HASH.unpack(data))


def decode_changes(pieces: Iterable[bytes], limit_bytes: int = 1 << 62) -> Iterator[Change]:
    """Yield the changes in a stream of bytes.

    Raises:
        ValueError: The stream ends inside a change, has an unknown kind, or claims to exceed the limit.
    """
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= _CHANGE.size:
            kind, revision, time_ms, size = _CHANGE.unpack_from(buffer)
            if size > limit_bytes:
                raise ValueError(f"it unpacks to an impossible size, with a change of {size} bytes")
            end = _CHANGE.size + size
            if len(buffer) < end:
                break
            yield Change(Kind(kind), revision, time_ms, bytes(buffer[_CHANGE.size : end]))
            del buffer[:end]
            limit_bytes -= end
    if buffer:
        raise ValueError("it ends inside a change")


def encode_events(events: Iterable[Event]) -> bytes:
    return WatchResponse(events=events).SerializeToString()


def encode_leases(ttls_s: dict[int, int]) -> bytes:
    return b"".join(_LEASE.pack(*lease) for lease in ttls_s.items())


def decode_leases(data: bytes) -> dict[int, int]:
    return dict(_LEASE.iter_unpack(data))


def encode_records(records: dict[bytes, bytes]) -> bytes:
    return b"".join(_RECORD.pack(len(key), len(value)) + key + value for key, value in records.items())


def decode_records(data: bytes) -> dict[bytes, bytes]:
    records, at = {}, 0
    while at < len(data):
        key_bytes, value_bytes = _RECORD.unpack_from(data, at)
        value_at = at + _RECORD.size + key_bytes
        at = value_at + value_bytes
        records[data[value_at - key_bytes : value_at]] = data[value_at:at]
    return records
