"""What etcd 3.4 to 3.7 keep in their buckets.

::

    key        <main> _ <sub> [t]: mvccpb.KeyValue; the trailing ``t`` marks a deletion
    lease      <ID>: ID, TTL and remaining TTL, as a protobuf message
    auth       authEnabled: one byte; authRevision: 8 bytes
    authUsers  name: authpb.User
    authRoles  name: authpb.Role
    meta       the scheduled and finished compact revisions; the applied index and its term; storageVersion

Four more buckets describe the old cluster and its alarms, which no restore keeps.

Our files have one more bucket, which etcd ignores: ``kvcluster`` has the history, times and quotas.
"""

import struct
from typing import Final

from kvnode.base.proto_fields import fields
from kvnode.mvcc.records import varint
from kvnode.storage.keyspace import meta_key

__all__ = [
    "AUTH_ENABLED",
    "AUTH_REVISION",
    "BUCKETS",
    "DIGEST_BYTES",
    "FINISHED",
    "LEASE_RECORD",
    "OWN_BUCKET",
    "OWN_PREFIXES",
    "SCHEDULED",
    "decode_lease",
    "encode_lease",
    "revision_bytes",
]

BUCKETS: Final = (
    b"alarm",
    b"auth",
    b"authRoles",
    b"authUsers",
    b"cluster",
    b"key",
    b"lease",
    b"members",
    b"members_removed",
    b"meta",
)
OWN_BUCKET: Final = b"kvcluster"
OWN_PREFIXES: Final = (meta_key("history"), meta_key("quota/rules"))
AUTH_ENABLED: Final = b"authEnabled"
AUTH_REVISION: Final = b"authRevision"
SCHEDULED: Final = b"scheduledCompactRev"
FINISHED: Final = b"finishedCompactRev"
#: The SHA-256 after the database.  Only the file's length tells whether it is there.
DIGEST_BYTES: Final = 32
#: A lease's TTL and its remaining time, as our lessor stores them.
LEASE_RECORD: Final = struct.Struct(">qq")


def revision_bytes(main: int) -> bytes:
    """Return the first key of a revision, which is also how etcd stores a compact revision."""
    return main.to_bytes(8, "big") + b"_" + bytes(8)


def encode_lease(lease_id: int, ttl_s: int, remaining_s: int) -> bytes:
    tagged = ((b"\x08", lease_id), (b"\x10", ttl_s), (b"\x18", remaining_s))
    return b"".join(tag + varint(number) for tag, number in tagged if number)


def decode_lease(data: bytes) -> tuple[int, int, int]:
    """Return ID, TTL and remaining time, as unsigned numbers.

    Raises:
        ValueError: The message is too long or incomplete, or has a field that is not a number.
    """
    if len(data) > 100:
        raise ValueError("too long")
    numbers = {}
    for number, content in fields(data):
        if isinstance(content, bytes):
            raise ValueError("not only numbers")
        numbers[number] = content
    return numbers.get(1, 0), numbers.get(2, 0), numbers.get(3, 0)
