"""Keeps a copy of a member's state in etcd's format, for jobs that back up ``member/snap/db``.

The file is a bbolt database that is only appended to: a transaction appends its pages, syncs them, and then
writes a meta page.  Data pages are never reused.  So the file is valid after a power cut, and so is a copy
that is read from front to back while the file changes.

Compacted revisions and replaced pages therefore accumulate as garbage, until the whole file is rewritten.
The file records the compact revision, so a restore from it finishes the compaction.

The file also stores a ``Position``: the member that wrote it, and its latest revision.  That revision comes
from the *seal*, the commit record of the state's last write batch.
"""

import errno
import os
import sys
from bisect import bisect_right
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from functools import partial
from itertools import chain, groupby
from pathlib import Path
from typing import Final

from kvnode.base.steps import Steps
from kvnode.etcd_files.bbolt_reader import BboltReader
from kvnode.etcd_files.bbolt_writer import PAGE_BYTES, BboltWriter
from kvnode.etcd_files.exporting import Revisions, auth_pairs, lease_pairs, named_pairs
from kvnode.etcd_files.pages import BUCKET, Child, Meta, newest_meta
from kvnode.etcd_files.schema import BUCKETS, OWN_BUCKET
from kvnode.etcd_scripts.folder import put_database
from kvnode.etcd_scripts.ownership import SIGNATURE, Position, read_position
from kvnode.etcd_scripts.run_count import Run
from kvnode.mvcc.compaction import COMPACT_KEY, COMPACTED_KEY, read_compact_revision
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.member_folder import has_content
from kvnode.storage.durable import TEMPORARY_SUFFIX
from kvnode.storage.engine import ReadView
from kvnode.storage.errors import SnapshotError
from kvnode.storage.keyspace import (
    LEASE_PREFIX,
    ROLE_PREFIX,
    USER_PREFIX,
    prefix_end,
    revision_key,
)
from kvnode.storage.seal import read_seal, seal_at
from kvnode.system import advise, allocate, sync_data

__all__ = ["MIN_GARBAGE_BYTES", "NO_SPACE", "Mirror", "needed_bytes", "spare_bytes"]

Record = tuple[bytes, bytes]

NO_SPACE: Final = "the disk has too little free space"
_STEP_BYTES: Final = 32 << 10
_WRITE_BYTES: Final = 1 << 20
#: Syncing more at once would delay the Raft log's syncs.
_SYNC_BYTES: Final = 8 << 20
#: A file with less garbage than this is not worth rewriting.
MIN_GARBAGE_BYTES: Final = 16 << 20
#: Two segments of the Raft log.
_MIN_RESERVE_BYTES: Final = 32 << 20


def spare_bytes(free_bytes: int, reserve_bytes: int, *, is_new: bool) -> int:
    """Return by how much a file may grow, so that it stays well clear of the member's NOSPACE alarm.

    A new file (``is_new``) may leave less space free.  Otherwise a file that has reached its limit could
    never be replaced by a smaller one.
    """
    return free_bytes - int(max(reserve_bytes, _MIN_RESERVE_BYTES) * (1.5 if is_new else 2))


def needed_bytes(retained_bytes: int, key_count: int) -> int:
    """Estimate the size of a new file."""
    # Up to an eighth of each leaf is unused (see ``bbolt_writer``), and each key has a header in its leaf.
    return _with_margin(retained_bytes * 9 // 8 + 20 * key_count)


def _with_margin(size_bytes: int) -> int:
    """Add padding of a quarter of the size, between 4 and 64 MiB.

    ``tar`` and upload tools get the file's length first, and then read only that many bytes.  If the file
    grew in between, the copy's meta page would refer to pages that the copy lacks.  With padding, new pages
    lie within the old length.
    """
    return size_bytes + (min(max(size_bytes >> 22, 4), 64) << 20)


class Mirror:
    """Writes one file.  Begin with ``create`` or ``resume``.  After an error, only ``close`` it.

    Args:
        room_bytes: Returns by how much the file may still grow.  Its argument is whether the file is new.
    """

    def __init__(
        self, path: Path, identity: Identity, room_bytes: Callable[[bool], int] = lambda _: sys.maxsize
    ) -> None:
        self._path = path
        self._temporary_path = path.with_suffix(TEMPORARY_SUFFIX)
        self._is_temporary = False
        self._room_bytes = room_bytes
        self._descriptor = -1
        self.position = Position(identity.cluster_id, identity.member_id)
        self._meta = Meta(self.position.transaction, PAGE_BYTES, 0, 2)
        self._roots: dict[bytes, int] = {}
        self._lease_leaves: list[Child] = []
        #: The rightmost path of the bucket ``key``, where revisions are appended.
        self._right_edge: tuple[list[list[Child]], list[Record]] = [], []
        self._written_bytes = self._synced_bytes = self._meta.size_bytes
        self._file_bytes = self._revision_bytes = 0

    def create(self) -> None:
        """Begin a new file under a temporary name; ``publish`` renames it."""
        self._temporary_path.unlink(missing_ok=True)
        self._descriptor = os.open(self._temporary_path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
        self._is_temporary = True

    def resume(self) -> bool:
        """Open the file of an earlier run.  Return whether it is as that run has left it."""
        if not has_content(self._path):
            return False
        self._descriptor = os.open(self._path, os.O_RDWR)
        self._file_bytes = os.fstat(self._descriptor).st_size
        reader = self._reader()
        stored = read_position(reader)
        # The first two fields are the cluster ID and the member ID.
        if stored is None or stored[:2] != self.position[:2]:
            return False
        self._roots = {name: BUCKET.unpack_from(bucket)[0] for name, bucket in reader.buckets().items()}
        if (stored.transaction, stored.key_root) != (reader.meta.transaction, self._roots.get(b"key")):
            return False
        self.position = stored
        self._meta = reader.meta
        self._right_edge = reader.right_edge(stored.key_root)
        self._written_bytes = self._synced_bytes = self._meta.size_bytes
        return True

    def is_earlier_state_of(self, view: ReadView) -> bool:
        """Whether this file is an earlier state of ``view``, and no revision since then was compacted."""
        position = self.position
        seal = seal_at(view, position.revision)
        if seal is None or read_compact_revision(view, COMPACT_KEY) > position.revision:
            return False
        return (seal.hashed_since, seal.rolling_hash) == (position.hashed_since, position.rolling_hash)

    def is_wasteful(self, retained_bytes: int) -> bool:
        """Whether a new file would be a third smaller."""
        return (
            self._meta.size_bytes > (retained_bytes + self.position.overhead_bytes) * 1.5 + MIN_GARBAGE_BYTES
        )

    def garbage_bytes(self, retained_bytes: int) -> int:
        # Up to an eighth of each leaf is unused even in a new file.
        useful_bytes = retained_bytes * 9 // 8 + self.position.overhead_bytes
        return self._meta.size_bytes - useful_bytes

    def set_run(self, run: Run) -> None:
        """Set the count of starts and stops (see ``run_count``) that the next ``update`` writes."""
        self.position = self.position._replace(directory_id=run.directory_id, run_number=run.number)

    def update(
        self, view: ReadView, leases: Collection[bytes] | None = None, *, has_new_users: bool = True
    ) -> Steps[None]:
        """Add one transaction.  All file I/O is in the yielded calls, so that a thread can run it.

        Args:
            view: Has all revisions since the last update.
            leases: The keys of the leases that have changed since then; None at the first update.
        """
        writer = BboltWriter(_STEP_BYTES, page_count=self._meta.page_count)
        pieces: list[bytes] = []
        for piece in self._pieces(writer, view, leases, has_new_users):
            pieces.append(piece)
            if sum(map(len, pieces)) < _WRITE_BYTES:
                yield None
            else:
                yield partial(self._append, pieces)
                pieces = []
        yield partial(self._commit, pieces, writer.page_count)

    def check(self) -> None:
        """Raise ``SnapshotError`` or ``OSError`` if somebody has replaced, changed or deleted the file."""
        if self._is_temporary:
            return
        status = os.fstat(self._descriptor)
        is_same = os.path.samestat(status, self._path.stat()) and status.st_size == self._file_bytes
        if not is_same or newest_meta(os.pread(self._descriptor, 2 * PAGE_BYTES, 0)) != self._meta:
            raise SnapshotError(str(self._path), "another program has changed it")

    def sync(self) -> None:
        sync_data(self._descriptor)

    def publish(self) -> None:
        self.sync()
        put_database(self._temporary_path, self._path)
        self._is_temporary = False

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)
            if self._is_temporary:
                self._temporary_path.unlink(missing_ok=True)

    # The pages.

    def _pieces(
        self, writer: BboltWriter, view: ReadView, leases: Collection[bytes] | None, has_new_users: bool
    ) -> Iterator[bytes]:
        roots = self._roots
        position = self.position
        seal = read_seal(view)
        is_new = not roots
        if leases is None or leases:
            roots[b"lease"] = yield from self._write_leases(writer, view, leases)
        if has_new_users:
            roots[b"auth"] = yield from writer.tree(auth_pairs(view.get))
            for name, prefix in (b"authUsers", USER_PREFIX), (b"authRoles", ROLE_PREFIX):
                roots[name] = yield from writer.tree(named_pairs(view.iterate(prefix, prefix_end(prefix))))
        revisions = Revisions(seal.revision, read_compact_revision(view, COMPACT_KEY), position.last_revision)
        if seal.revision > position.revision:
            records = view.iterate(revision_key(position.revision + 1, 0), revision_key(seal.revision + 1, 0))
            pairs = self._counted(revisions.pairs(records)) if is_new else revisions.pairs(records)
            edge, last_leaf = self._right_edge
            roots[b"key"] = yield from writer.tree(chain(last_leaf, pairs), edge)
        if is_new:
            position = position._replace(
                compacted_revision=read_compact_revision(view, COMPACTED_KEY),
                overhead_bytes=writer.page_count * PAGE_BYTES - self._revision_bytes,
            )
        self.position = position._replace(
            revision=seal.revision,
            hashed_since=seal.hashed_since,
            rolling_hash=seal.rolling_hash,
            last_revision=revisions.last_revision,
            transaction=position.transaction + 1,
            key_root=roots[b"key"],
        )
        roots[b"meta"] = yield from writer.tree(revisions.marks(position.compacted_revision))
        roots[OWN_BUCKET] = yield from writer.tree([self.position.pair()])
        for name in BUCKETS:
            if name not in roots:
                roots[name] = yield from writer.tree(())
        yield from writer.end(roots)

    def _counted(self, pairs: Iterable[Record]) -> Iterator[Record]:
        for key, value in pairs:
            self._revision_bytes += len(key) + len(value)
            yield key, value

    def _write_leases(
        self, writer: BboltWriter, view: ReadView, changed: Collection[bytes] | None
    ) -> Generator[bytes, None, int]:
        """Write the leaves with changes, and all branches.  Return the root."""
        old = [] if changed is None else self._lease_leaves
        starts = [LEASE_PREFIX, *(LEASE_PREFIX + key for key, _ in old[1:])]
        stops = [*starts[1:], prefix_end(LEASE_PREFIX)]
        stale = {bisect_right(starts, key) - 1 for key in changed or [LEASE_PREFIX]}
        leaves: list[Child] = []
        for is_stale, group in groupby(range(len(starts)), stale.__contains__):
            run = list(group)
            if is_stale:
                records = view.iterate(starts[run[0]], stops[run[-1]])
                yield from writer.leaves(lease_pairs(records), leaves.append)
            else:
                leaves += old[run[0] : run[-1] + 1]
        self._lease_leaves = leaves
        return (yield from writer.tree((), [leaves]))

    # The file.

    def _append(self, pieces: list[bytes]) -> None:
        self.check()
        data = b"".join(pieces)
        end = self._written_bytes + len(data)
        if _with_margin(end) > self._file_bytes:
            self._grow(_with_margin(end) + (1 << 20))
        self._write(data, self._written_bytes)
        self._written_bytes = end
        if end - self._synced_bytes >= _SYNC_BYTES:
            self.sync()
            advise(self._descriptor, "DONTNEED", 2 * PAGE_BYTES, self._synced_bytes)
            self._synced_bytes = end

    def _grow(self, size_bytes: int) -> None:
        """Extend the file, and allocate its disk blocks.

        The file must not be sparse.  ``cp`` skips the holes that it has found, so it would miss pages that
        are written into a hole during the copy.
        """
        if self._room_bytes(self._is_temporary) < size_bytes - self._file_bytes:
            raise OSError(errno.ENOSPC, NO_SPACE)
        allocate(self._descriptor, size_bytes, self._file_bytes)
        self._file_bytes = size_bytes

    def _commit(self, pieces: list[bytes], page_count: int) -> None:
        self._append(pieces)
        self.sync()
        self.check()
        meta = Meta(self.position.transaction, PAGE_BYTES, page_count - 1, page_count)
        # Transactions alternate between the two meta pages.  A new file needs both.
        for transaction in (meta.transaction,) if self._meta.root else (1, 2):
            page = transaction % 2
            encoded = meta._replace(transaction=transaction).encode(page)
            self._write(encoded[: -len(SIGNATURE)] + SIGNATURE, page * PAGE_BYTES)
        self._meta = meta
        self._right_edge = self._reader().right_edge(self.position.key_root)

    def _write(self, data: bytes, at: int) -> None:
        if os.pwrite(self._descriptor, data, at) != len(data):
            raise OSError(errno.ENOSPC, NO_SPACE)

    def _reader(self) -> BboltReader:
        return BboltReader(str(self._path), self._descriptor, self._file_bytes)
