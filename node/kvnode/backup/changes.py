"""The stream of changes, for clients.  It is defined in `kvnode.apply.changes`, because members apply it."""

from kvnode.apply.changes import (
    UNKNOWN_TTL_S,
    Change,
    Hash,
    Kind,
    decode_changes,
    decode_leases,
    decode_records,
    encode_events,
    encode_leases,
    encode_records,
)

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
