"""Writes the records of a member's state as a database that etcd 3.4 to 3.7 restore.

It has no members and no alarms, because a restore replaces them.  It has no ``storageVersion`` either: etcd
refuses a version above its own, and accepts a file without one.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby

from kvnode.auth.store import ENABLED_KEY, REVISION_KEY
from kvnode.etcd_files.bbolt_writer import BboltWriter
from kvnode.etcd_files.schema import (
    AUTH_ENABLED,
    AUTH_REVISION,
    BUCKETS,
    FINISHED,
    LEASE_RECORD,
    OWN_BUCKET,
    OWN_PREFIXES,
    SCHEDULED,
    encode_lease,
    revision_bytes,
)
from kvnode.mvcc.compaction import COMPACTED_KEY, NEVER_COMPACTED
from kvnode.storage.keyspace import (
    LEASE_PREFIX,
    META_PREFIX,
    REVISION_PREFIX,
    ROLE_PREFIX,
    USER_PREFIX,
    id_of_key,
    is_seal_key,
)
from kvnode.storage.seal import FIRST_REVISION
from kvnode.storage.snapshots import SnapshotHeader

__all__ = ["Revisions", "auth_pairs", "export", "lease_pairs", "named_pairs"]

Record = tuple[bytes, bytes]


def export(
    header: SnapshotHeader,
    sketch: Callable[[], Iterable[Record]],
    records: Callable[[], Iterable[Record]],
    piece_bytes: int,
) -> Iterator[bytes]:
    """Yield the database in pieces, without a SHA-256.

    A first pass over ``sketch`` computes the length of the file, and yields only empty pieces.

    Args:
        sketch: Yields the same as ``records``, but only the lengths of the revisions' values matter.
        records: Yields the state in key order, as a backup has it.
    """
    counter = BboltWriter(piece_bytes, only_counts=True)
    yield from counter.pieces(_Buckets(header, sketch()))
    yield counter.meta_pages()
    writer = BboltWriter(piece_bytes)
    yield from writer.pieces(_Buckets(header, records()))
    assert writer.meta_pages() == counter.meta_pages(), "the state has changed during its export"


class _Buckets:
    """etcd's buckets with their pairs.  Each must be read to its end before the next one."""

    def __init__(self, header: SnapshotHeader, records: Iterable[Record]) -> None:
        self._records = records
        self._revisions = Revisions(header.revision, header.compact_revision)

    def __iter__(self) -> Iterator[tuple[bytes, Iterable[Record]]]:
        remaining_buckets: dict[bytes, Iterable[Record]] = dict.fromkeys(BUCKETS, ())
        meta: dict[bytes, bytes] = {}
        for prefix, records in groupby(self._records, lambda record: record[0][:1]):
            if prefix == META_PREFIX:
                meta = dict(records)
            elif prefix in (LEASE_PREFIX, USER_PREFIX, ROLE_PREFIX, REVISION_PREFIX):
                name, pairs = self._bucket(prefix, records)
                del remaining_buckets[name]
                yield name, pairs
        remaining_buckets[b"auth"] = auth_pairs(meta.get)
        stored = meta.get(COMPACTED_KEY)
        finished = NEVER_COMPACTED if stored is None else int.from_bytes(stored, "big", signed=True)
        remaining_buckets[b"meta"] = self._revisions.marks(finished)
        if own_records := [record for record in meta.items() if record[0].startswith(OWN_PREFIXES)]:
            remaining_buckets[OWN_BUCKET] = own_records
        yield from remaining_buckets.items()

    def _bucket(self, prefix: bytes, records: Iterator[Record]) -> tuple[bytes, Iterable[Record]]:
        if prefix == REVISION_PREFIX:
            return b"key", self._revisions.pairs(records)
        if prefix == LEASE_PREFIX:
            return b"lease", lease_pairs(records)
        return b"authUsers" if prefix == USER_PREFIX else b"authRoles", named_pairs(records)


def auth_pairs(get: Callable[[bytes], bytes | None]) -> list[Record]:
    keys = ((AUTH_ENABLED, ENABLED_KEY), (AUTH_REVISION, REVISION_KEY))
    return [(etcd_key, value) for etcd_key, state_key in keys if (value := get(state_key)) is not None]


def lease_pairs(records: Iterable[Record]) -> Iterator[Record]:
    return ((key[1:], encode_lease(id_of_key(key), *LEASE_RECORD.unpack(value))) for key, value in records)


def named_pairs(records: Iterable[Record]) -> Iterator[Record]:
    """Turn the records of users or roles into etcd's pairs."""
    return ((key[1:], value) for key, value in records)


class Revisions:
    """Builds the buckets ``key`` and ``meta``.  ``last_revision`` is the newest revision written so far."""

    def __init__(self, revision: int, compact_revision: int, last_revision: int = FIRST_REVISION) -> None:
        self._revision = revision
        self._compact_revision = compact_revision
        self.last_revision = last_revision

    def pairs(self, records: Iterable[Record]) -> Iterator[Record]:
        last = revision_bytes(self.last_revision)
        for key, value in records:
            if not is_seal_key(key):
                # Drop our prefix byte, and separate main and sub-revision as etcd does.
                last = key[1:9] + b"_" + key[9:]
                yield last, value
        self.last_revision = int.from_bytes(last[:8], "big")
        if self._revision > max(self.last_revision, self._compact_revision):
            # etcd derives the current revision from the last record.  So add an empty record to raise it, as
            # etcdutl's --bump-revision does.
            self.last_revision = self._revision
            yield revision_bytes(self._revision), b""

    def marks(self, finished: int) -> list[Record]:
        """Return the finished and the scheduled compact revision.  Call this after ``pairs``.

        If the two differ, etcd finishes the compaction.
        """
        scheduled = self._compact_revision
        if scheduled > self.last_revision:
            # Older versions of etcd take the current revision from the finished compaction, but not from the
            # scheduled one.  So mark it as finished.  Its records then stay until the next compaction.
            finished = scheduled
        marks = ((FINISHED, finished), (SCHEDULED, scheduled))
        return [(key, revision_bytes(mark)) for key, mark in marks if mark != NEVER_COMPACTED]
