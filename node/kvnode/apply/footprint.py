"""Computes the memory that the state needs, and how much a command would add.

The constants assume the worst case, dictionaries that have just been resized.  They include the memory needed
to delete everything.  ``tests/kvnode/apply/test_footprint.py`` compares them with real allocations.
"""

import zlib
from enum import IntEnum
from typing import Final, NamedTuple

from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind
from kvnode.apply.intent import Intent
from kvnode.auth.store import RECORD_BYTES
from kvnode.mvcc.key_index import HISTORY_BYTES
from kvnode.mvcc.records import key_of_record, parse_record
from kvnode.mvcc.revision import REVISIONS_END, version_bytes
from kvnode.pb.rpc_pb2 import (
    LeaseGrantRequest,
)
from kvnode.storage.engine import Engine
from kvnode.storage.keyspace import LEASE_PREFIX, REVISION_PREFIX, is_seal_key, prefix_end
from kvnode.storage.seal import read_seal

__all__ = ["Footprint", "Growth", "Part", "estimate_bytes", "footprint_of", "growth_of", "held_bytes"]

#: The memory of each key, leased key and quota account, in addition to the bytes of its key or prefix.
KEY_BYTES: Final = 38
#: The part of ``KEY_BYTES`` that is only reserved, so that the key can always be deleted.  A deletion needs
#: memory for its watch event, or because revision numbers then take more bytes.
_DELETION_BYTES: Final = 8
LEASED_KEY_BYTES: Final = 180
ACCOUNT_BYTES: Final = 250
#: The memory of a lease on the leader, which any voter may become.  Without mypyc, it is up to 32 bytes more.
LEASE_BYTES: Final = 315
#: ``estimate_bytes`` samples one key in this many.
_SAMPLE_ONE_IN: Final = 64
_AUTH_ADDITIONS: Final = frozenset(
    (
        CommandKind.USER_ADD,
        CommandKind.USER_GRANT_ROLE,
        CommandKind.ROLE_ADD,
        CommandKind.ROLE_GRANT_PERMISSION,
    )
)


class Part(IntEnum):
    """What a write can add."""

    KEY = 0
    VERSION = 1
    LEASE = 2
    #: A user, a role or a grant.
    ACCESS = 3


class Growth:
    """Memory that a write adds.  ``name`` is the key, or the lease's ID in digits."""

    def __init__(self, part: Part, name: bytes, size_bytes: int, ttl_s: int = 0) -> None:
        self.part = part
        self.name = name
        self.size_bytes = size_bytes
        self.ttl_s = ttl_s


class Footprint(NamedTuple):
    """The memory of a state, in bytes."""

    keys: int = 0
    old_versions: int = 0
    deleted_keys: int = 0
    leases: int = 0
    users_and_roles: int = 0
    quota_counters: int = 0


def footprint_of(applier: Applier) -> Footprint:
    store, ledger = applier.store, applier.quotas
    index = store.index
    revision = store.current_revision
    leased_bytes = len(store.leases) * LEASED_KEY_BYTES + applier.lessor.key_bytes
    counters = sum(len(rule.accounts) for rule in ledger.table.by_pattern.values())
    counters += sum(map(len, ledger.obsolete.values())) + len(ledger.overdrafts.bytes_by_key)
    return Footprint(
        keys=index.live_bytes + len(index) * _DELETION_BYTES + leased_bytes,
        old_versions=index.history_bytes(revision) + store.pruned_bytes,
        deleted_keys=index.deleted_bytes,
        leases=len(applier.lessor) * LEASE_BYTES,
        users_and_roles=applier.auth.memory_bytes,
        quota_counters=counters * ACCOUNT_BYTES + ledger.prefix_bytes + ledger.overdrafts.key_bytes,
    )


def estimate_bytes(engine: Engine) -> int:
    """Return about how much memory the keys and leases need, for a state that is too large to load."""
    revision = read_seal(engine).revision
    total_bytes = sum(LEASE_BYTES for _ in engine.iterate(LEASE_PREFIX, prefix_end(LEASE_PREFIX)))
    sampled_bytes: dict[int, int] = {}
    for db_key, record, _ in engine.stubs(REVISION_PREFIX, REVISIONS_END):
        if is_seal_key(db_key):
            continue
        total_bytes += version_bytes(revision)
        key = key_of_record(record)
        if (name := zlib.crc32(key)) % _SAMPLE_ONE_IN == 0:
            size_bytes = KEY_BYTES + len(key)
            size_bytes += HISTORY_BYTES + len(key) if name in sampled_bytes else 0
            sampled_bytes[name] = size_bytes + (
                LEASED_KEY_BYTES + len(key) if parse_record(record).lease else 0
            )
    return total_bytes + _SAMPLE_ONE_IN * sum(sampled_bytes.values())


def growth_of(applier: Applier, intent: Intent) -> list[Growth]:
    """Estimate the memory that a command adds.  Deletions add none."""
    if intent.kind is CommandKind.LEASE_GRANT:
        grant = LeaseGrantRequest.FromString(intent.payload)
        return [Growth(Part.LEASE, b"%d" % grant.ID, LEASE_BYTES, grant.TTL)]
    if intent.kind in _AUTH_ADDITIONS:
        return [Growth(Part.ACCESS, b"", RECORD_BYTES + len(intent.payload))]
    store, growth = applier.store, []
    index = store.index
    revision = store.current_revision
    for key in intent.puts:
        key_bytes = LEASED_KEY_BYTES + len(key) if intent.has_lease and key not in store.leases else 0
        if index.next_change(key, 1):  # it is live, or deleted and not compacted yet
            new_history_bytes = 0 if index.history_bytes_of(key, revision) else HISTORY_BYTES + len(key)
            growth.append(Growth(Part.VERSION, key, version_bytes(revision) + new_history_bytes))
        else:
            key_bytes += KEY_BYTES + len(key)
        if key_bytes:
            growth.append(Growth(Part.KEY, key, key_bytes))
    return growth


def held_bytes(applier: Applier, part: Part, name: bytes) -> int:
    """Return an upper bound for the memory that an earlier ``Growth`` still takes."""
    store = applier.store
    if part is Part.LEASE:
        return LEASE_BYTES if int(name) in applier.lessor else 0
    if part is Part.ACCESS:
        return applier.auth.memory_bytes
    if part is Part.VERSION:
        return store.index.history_bytes_of(name, store.current_revision)
    leased_bytes = LEASED_KEY_BYTES + len(name) if name in store.leases else 0
    return KEY_BYTES + len(name) + leased_bytes if store.index.next_change(name, 1) else 0
