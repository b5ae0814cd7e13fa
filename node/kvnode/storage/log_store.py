"""The Raft log on disk, and the Raft core's read access to it.

One save is one batch: hard state, entries and a snapshot's metadata reach the disk together or not at all,
with a single sync.  ``save`` has three steps: ``prepare_save`` encodes, ``PreparedSave.write`` writes, and
``finish`` makes the save readable.  They can be called one by one, so that a storage thread only has to wait
for the disk.  Until ``finish``, readers see the log as it was before.

Threads: use everything in one thread, except ``PreparedSave.write``, which touches only the engine.

The *base* is the last compacted entry.  Compaction needs no separate write: ``compact`` moves the base in
memory, and the next save writes the new base and deletes the entries below it.

Recent entries stay in memory, up to a number of bytes, so replication to members that keep up reads no disk.
The terms of all entries are kept in memory run-length encoded, so ``term`` never reads the disk.
"""

import struct
from bisect import bisect_right
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from typing import Final, NamedTuple, cast

from kvnode.raft.errors import CompactedError, RaftInvariantError, UnavailableError
from kvnode.raft.types import (
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Index,
    MemberId,
    SnapshotMetadata,
    Term,
)
from kvnode.storage.engine import LogBatch, LogEngine, ReadView
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import (
    LOG_BASE,
    LOG_ENTRIES_END,
    LOG_ENTRY_PREFIX,
    LOG_FORMAT,
    LOG_GENERATION,
    LOG_HARD_STATE,
    LOG_SNAPSHOT,
    id_of_key,
    log_entry_key,
)

__all__ = [
    "LogStore",
    "PreparedSave",
    "StoredLog",
    "decode_snapshot_metadata",
    "encode_snapshot_metadata",
]

_FORMAT_VERSION: Final = b"1"
_HARD_STATE: Final = struct.Struct(">QQQ")
_BASE: Final = struct.Struct(">QQ")
#: Index, term, number of voters, number of learners, and four bytes that are always 0.
_METADATA: Final = struct.Struct(">QQHH4x")
_ENTRY_HEAD: Final = struct.Struct(">QB")
_ENTRY_HEAD_BYTES: Final = _ENTRY_HEAD.size
_KINDS: Final = tuple(EntryKind)
#: Look up this many entries at a time.  A member may lag by a million entries, but each message carries
#: only some of them.
_STEP_ENTRIES: Final = 1000
#: Memory that an entry uses besides its data.
_ENTRY_OVERHEAD_BYTES: Final = 150

_pack_entry_head = _ENTRY_HEAD.pack


class PreparedSave:
    """A batch that is ready to be written; made by ``LogStore.prepare_save``, used once."""

    __slots__ = ("_batch", "_engine", "_sync", "entries", "hard_state", "snapshot", "state_generation")

    def __init__(
        self,
        engine: LogEngine,
        batch: LogBatch,
        sync: bool,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        snapshot: SnapshotMetadata | None,
        state_generation: str | None,
    ) -> None:
        self._engine = engine
        self._batch = batch
        self._sync = sync
        self.hard_state = hard_state
        self.entries = entries
        self.snapshot = snapshot
        self.state_generation = state_generation

    def write(self) -> None:
        """Write the save to disk.  After a failure, the engine accepts no further write."""
        self._engine.write(self._batch, sync=self._sync)

    def write_sync_marker(self) -> None:
        """Call this in the same thread after ``write``.  Nobody has to wait for it."""
        self._engine.write_sync_marker()


class _ReadableLog(NamedTuple):
    """The readable log.  It is replaced, never changed, except for ``recent``, which grows."""

    #: The last entry that is no longer readable; its term is still known.
    base_index: Index
    base_term: Term
    last_index: Index
    #: Entries ``recent_first``..``last_index``; the older ones are read from the engine.
    recent_first: Index
    recent: list[Entry]
    #: Runs of equal terms over all readable entries: where each begins, and its term.
    run_starts: tuple[Index, ...]
    run_terms: tuple[Term, ...]


class LogStore:
    """``raft.LogStorage`` over an engine; made by ``create`` or ``open``."""

    def __init__(self, engine: LogEngine, path: str, base: SnapshotMetadata, cache_bytes: int) -> None:
        self._engine = engine
        self._path = path
        self.cache_bytes = cache_bytes
        #: The hard state saved last.
        self.hard_state = HardState()
        #: The state database that belongs to this log.
        self.state_generation = ""
        #: The newest state that could be sent; never older than the base.
        self._snapshot = base
        self._view = _ReadableLog(base.index, base.term, base.index, base.index + 1, [], (), ())
        self._recent_bytes = 0
        #: Whether the base in memory is newer than the one on disk.
        self._is_base_dirty = False
        self._is_save_pending = False

    @classmethod
    def create(
        cls,
        engine: LogEngine,
        start: SnapshotMetadata | None,
        *,
        state_generation: str,
        path: str = "log",
        cache_bytes: int = 8 << 20,
    ) -> "LogStore":
        """Create and sync the log of a new member.

        Args:
            engine: An empty database.
            start: Genesis for a founding member, the metadata of a restored state, or None for a member that
                joins and will receive a snapshot.
            state_generation: The state database that belongs to this log.
            path: The database's directory, for messages.
            cache_bytes: Limit for the entries kept in memory.
        """
        base = start or SnapshotMetadata(0, 0, ConfState())
        store = cls(engine, path, base, cache_bytes)
        store.hard_state = HardState(base.term, MemberId(0), base.index)
        store.state_generation = state_generation
        batch = engine.batch()
        batch.put(LOG_FORMAT, _FORMAT_VERSION)
        batch.put(LOG_HARD_STATE, _HARD_STATE.pack(*store.hard_state))
        batch.put(LOG_BASE, _BASE.pack(base.index, base.term))
        batch.put(LOG_SNAPSHOT, encode_snapshot_metadata(base))
        batch.put(LOG_GENERATION, state_generation.encode("ascii"))
        engine.write(batch, sync=True)
        return store

    @classmethod
    def open(cls, engine: LogEngine, *, path: str = "log", cache_bytes: int = 8 << 20) -> "LogStore":
        """Open the log of a member that has run before.

        This reads every entry once, to verify its checksum and to check for missing indexes and decreasing
        terms.  ``initial_state`` and ``snapshot`` return the membership of the last installed snapshot until
        ``create_snapshot`` is called with the state's membership.

        Raises:
            StorageCorruptError: Records are missing, or contradict each other.
        """
        stored = StoredLog(engine, path=path)
        base = SnapshotMetadata(stored.base_index, stored.base_term, stored.snapshot.conf_state)
        store = cls(engine, path, base, cache_bytes)
        term, vote, commit = stored.hard_state
        store.hard_state = HardState(term, MemberId(vote), max(commit, base.index))
        store.state_generation = stored.state_generation
        store._load()
        return store

    # Read by the Raft core.

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self.hard_state, self._snapshot.conf_state

    def first_index(self) -> Index:
        return self._view.base_index + 1

    def last_index(self) -> Index:
        return self._view.last_index

    def term(self, index: Index) -> Term:
        view = self._view
        if index > view.last_index:
            raise UnavailableError(index, last_index=view.last_index)
        if index > view.base_index:
            starts = view.run_starts
            if index >= starts[-1]:
                return view.run_terms[-1]
            return view.run_terms[bisect_right(starts, index) - 1]
        if index == view.base_index:
            return view.base_term
        raise CompactedError(index, first_index=view.base_index + 1)

    def entries(self, lo: Index, hi: Index, max_bytes: int) -> list[Entry]:
        view = self._view
        if lo <= view.base_index:
            raise CompactedError(lo, first_index=view.base_index + 1)
        if hi > view.last_index + 1:
            raise UnavailableError(hi - 1, last_index=view.last_index)
        first = view.recent_first
        if lo >= first:
            return _limited(view.recent[lo - first : hi - first], max_bytes)
        return self._read(view, lo, hi, max_bytes)

    def snapshot(self) -> SnapshotMetadata:
        return self._snapshot

    # Written by the driver.

    def prepare_save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry] = (),
        snapshot: SnapshotMetadata | None = None,
        *,
        state_generation: str | None = None,
        sync: bool = True,
    ) -> PreparedSave:
        """Encode a save.  This writes nothing, and readers see no change before ``finish``.

        Args:
            hard_state: None leaves the stored one.
            entries: Contiguous; they replace all stored entries from the first one's index on.
            snapshot: Replaces the whole log; ``entries`` continue after it.
            state_generation: The state database that a snapshot was received into.
            sync: False only with ``--unsafe-no-fsync``.

        Raises:
            RaftInvariantError: The entries would leave a gap or replace compacted ones, or an earlier save is
                not finished.
        """
        if self._is_save_pending:
            raise RaftInvariantError("a save was prepared while another is under way")
        engine = self._engine
        batch = engine.batch()
        put = batch.put
        view = self._view
        base, last = view.base_index, view.last_index
        if snapshot is not None:
            put(LOG_SNAPSHOT, encode_snapshot_metadata(snapshot))
            put(LOG_BASE, _BASE.pack(snapshot.index, snapshot.term))
            batch.delete_range(LOG_ENTRY_PREFIX, LOG_ENTRIES_END)
            base = last = snapshot.index
        elif self._is_base_dirty:
            put(LOG_BASE, _BASE.pack(base, view.base_term))
            batch.delete_range(LOG_ENTRY_PREFIX, log_entry_key(base + 1))
        if entries:
            first = entries[0].index
            new_last = entries[-1].index
            if not base < first <= last + 1 or new_last - first != len(entries) - 1:
                raise RaftInvariantError(
                    f"entries {first}..{new_last} ({len(entries)}) don't fit a log of {base + 1}..{last}"
                )
            for term, index, kind, data in entries:
                put(log_entry_key(index), _pack_entry_head(term, kind), data)
            if new_last < last:
                batch.delete_range(log_entry_key(new_last + 1), LOG_ENTRIES_END)
        if hard_state is not None:
            put(LOG_HARD_STATE, _HARD_STATE.pack(*hard_state))
        if state_generation is not None:
            put(LOG_GENERATION, state_generation.encode("ascii"))
        # Here and not in the storage thread, which would hold the GIL meanwhile and block the event loop.
        batch.encode()
        self._is_base_dirty = False
        self._is_save_pending = True
        return PreparedSave(engine, batch, sync, hard_state, entries, snapshot, state_generation)

    def finish(self, save: PreparedSave) -> None:
        """Make a written save readable."""
        self._is_save_pending = False
        if save.snapshot is not None:
            self._reset_to(save.snapshot)
        if save.entries:
            self._append(save.entries)
        if save.hard_state is not None:
            self.hard_state = save.hard_state
        if save.state_generation is not None:
            self.state_generation = save.state_generation

    def save(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry] = (),
        snapshot: SnapshotMetadata | None = None,
        *,
        state_generation: str | None = None,
    ) -> None:
        """Do a whole save at once; see ``prepare_save``."""
        save = self.prepare_save(hard_state, entries, snapshot, state_generation=state_generation)
        save.write()
        self.finish(save)

    def create_snapshot(self, index: Index, conf_state: ConfState) -> None:
        """Record that the state at ``index`` can be sent to members from now on.

        This is kept in memory only, because the state database says after a restart what it holds.  Call it
        before creating a RawNode, with the state's applied index and membership.

        Raises:
            StorageCorruptError: The log begins after the state, or ends before it.
        """
        view = self._view
        if not view.base_index <= index <= view.last_index:
            raise StorageCorruptError(
                self._path,
                f"the state is at {index}, but the log holds {view.base_index + 1}..{view.last_index}",
            )
        self._snapshot = SnapshotMetadata(index, self.term(index), conf_state)

    def compact(self, index: Index) -> None:
        """Delete the entries up to and including ``index``.

        The caller has synced a state that contains their effect, and has passed it to ``create_snapshot``.

        Raises:
            RaftInvariantError: No snapshot covers ``index``.
        """
        if index > self._snapshot.index:
            raise RaftInvariantError(
                f"compacting to {index}, but the snapshot ends at {self._snapshot.index}"
            )
        view = self._view
        if index <= view.base_index:
            return
        starts, terms = view.run_starts, view.run_terms
        drop = len(starts) if index >= view.last_index else bisect_right(starts, index + 1) - 1
        # Entries below the base stay in ``recent`` until its memory is needed.
        self._view = view._replace(
            base_index=index,
            base_term=self.term(index),
            run_starts=starts[drop:],
            run_terms=terms[drop:],
        )
        self._is_base_dirty = True

    def flush(self) -> None:
        """Write a compaction that is only in memory so far, for an orderly shutdown.

        After an unfinished save, the disk may be ahead of this object, so the compaction is left out.
        """
        if self._is_base_dirty and not self._is_save_pending:
            self.save(None)

    # Private.

    def _load(self) -> None:
        """Read and check all entries on disk."""
        engine, path = self._engine, self._path
        last, term = self._view.base_index, self._view.base_term
        for key, value in engine.iterate(LOG_ENTRY_PREFIX, LOG_ENTRIES_END):
            entry = _decode_entry(path, key, value)
            if entry.index != last + 1:
                raise StorageCorruptError(path, f"entry {entry.index} follows entry {last}")
            if entry.term < term:
                raise StorageCorruptError(
                    path, f"entry {entry.index} has term {entry.term}, the one before it {term}"
                )
            last, term = entry.index, entry.term
            self._append((entry,))
        if self.hard_state.commit > last:
            raise StorageCorruptError(
                path,
                f"entries up to {self.hard_state.commit} were committed, but the log ends at {last}",
            )
        if self.hard_state.term < term:
            raise StorageCorruptError(
                path, f"the stored term is {self.hard_state.term}, but an entry has term {term}"
            )

    def _read(self, view: _ReadableLog, lo: Index, hi: Index, max_bytes: int) -> list[Entry]:
        """Read from the engine up to the entries in memory, then continue with those."""
        found: list[Entry] = []
        size_bytes = 0
        stop = min(hi, view.recent_first)
        while (start := lo + len(found)) < stop:
            step_stop = min(start + _STEP_ENTRIES, stop)
            stored = self._engine.iterate(log_entry_key(start), log_entry_key(step_stop))
            # Compiled iterators that are not read to their end must be closed.  Otherwise the engine keeps
            # the files of deleted segments open for them.
            with closing(cast(Generator[tuple[bytes, bytes], None, None], stored)):
                for key, value in stored:
                    entry = _decode_entry(self._path, key, value)
                    if entry.index != lo + len(found):
                        break
                    size_bytes += len(entry.data)
                    if size_bytes > max_bytes and found:
                        return found
                    found.append(entry)
            if lo + len(found) != step_stop:
                if lo <= self._view.base_index:
                    raise CompactedError(lo, first_index=self.first_index())
                raise StorageCorruptError(self._path, f"entry {lo + len(found)} is missing")
        for entry in view.recent[: hi - stop]:
            size_bytes += len(entry.data)
            if size_bytes > max_bytes:
                return found
            found.append(entry)
        return found

    def _append(self, entries: Sequence[Entry]) -> None:
        """Make ``entries`` readable in place of everything from the first one's index on."""
        first = entries[0].index
        if first <= self._view.last_index:
            self._truncate(first)
        base_index, base_term, _, recent_first, recent, starts, terms = self._view
        size_bytes = 0
        for term, index, _, data in entries:
            if not terms or term != terms[-1]:
                starts, terms = (*starts, index), (*terms, term)
            size_bytes += len(data)
        recent.extend(entries)
        self._recent_bytes += size_bytes + _ENTRY_OVERHEAD_BYTES * len(entries)
        if self._recent_bytes > self.cache_bytes:
            recent_first, recent = self._evict(recent_first, recent)
        self._view = _ReadableLog(
            base_index, base_term, entries[-1].index, recent_first, recent, starts, terms
        )

    def _evict(self, recent_first: Index, recent: list[Entry]) -> tuple[Index, list[Entry]]:
        """Shrink the cache to half its limit, so that eviction is rare.  The newest entry always stays."""
        count, limit = 0, self.cache_bytes // 2
        while self._recent_bytes > limit and count < len(recent) - 1:
            self._recent_bytes -= len(recent[count].data) + _ENTRY_OVERHEAD_BYTES
            count += 1
        return recent_first + count, recent[count:]

    def _truncate(self, index: Index) -> None:
        """Forget everything in memory from ``index`` on; the disk is up to date already."""
        view = self._view
        keep = max(index - view.recent_first, 0)
        for entry in view.recent[keep:]:
            self._recent_bytes -= len(entry.data) + _ENTRY_OVERHEAD_BYTES
        runs = len([start for start in view.run_starts if start < index])
        self._view = view._replace(
            last_index=index - 1,
            recent_first=min(view.recent_first, index),
            recent=view.recent[:keep],
            run_starts=view.run_starts[:runs],
            run_terms=view.run_terms[:runs],
        )

    def _reset_to(self, snapshot: SnapshotMetadata) -> None:
        self._snapshot = snapshot
        self._recent_bytes = 0
        self._view = _ReadableLog(
            snapshot.index, snapshot.term, snapshot.index, snapshot.index + 1, [], (), ()
        )


class StoredLog:
    """A log on disk, for inspection: yields entries in order and caches nothing.

    Unlike ``LogStore.open``, it accepts a log whose parts contradict each other.

    Raises:
        StorageCorruptError: There is no log, or it has another format.
    """

    def __init__(self, engine: ReadView, *, path: str = "log") -> None:
        self._engine = engine
        self._path = path
        version = engine.get(LOG_FORMAT)
        if version != _FORMAT_VERSION:
            raise StorageCorruptError(
                path, f"the log's format version is {version!r}, not {_FORMAT_VERSION!r}"
            )
        try:
            self.hard_state = HardState(*_HARD_STATE.unpack(_required(engine, path, LOG_HARD_STATE)))
            #: The last compacted entry.
            self.base_index, self.base_term = _BASE.unpack(_required(engine, path, LOG_BASE))
            self.snapshot = decode_snapshot_metadata(_required(engine, path, LOG_SNAPSHOT))
            self.state_generation = _required(engine, path, LOG_GENERATION).decode("ascii")
        except (struct.error, ValueError) as error:
            raise StorageCorruptError(path, f"a record of the log can't be read: {error}") from error
        if (index := max(self.base_index, self.snapshot.index)) >= 1 << 63:
            raise StorageCorruptError(path, f"the log claims to be at the impossible index {index}")

    def entries(self, first: Index = 0) -> Iterator[Entry]:
        """Yield the entries from ``first`` on, without compacted ones."""
        start = log_entry_key(max(first, self.base_index + 1))
        for key, value in self._engine.iterate(start, LOG_ENTRIES_END):
            yield _decode_entry(self._path, key, value)


def encode_snapshot_metadata(metadata: SnapshotMetadata) -> bytes:
    """Return index, term, the numbers of voters and learners, and their IDs."""
    voters, learners = metadata.conf_state
    head = _METADATA.pack(metadata.index, metadata.term, len(voters), len(learners))
    return head + struct.pack(f">{len(voters) + len(learners)}Q", *voters, *learners)


def decode_snapshot_metadata(data: bytes) -> SnapshotMetadata:
    """Return what ``encode_snapshot_metadata`` wrote.

    Raises:
        ValueError: ``data`` has another form.
    """
    if len(data) < _METADATA.size:
        raise ValueError(f"{len(data)} bytes are not snapshot metadata")
    index, term, voters, learners = _METADATA.unpack_from(data)
    if len(data) != _METADATA.size + 8 * (voters + learners):
        raise ValueError(f"{len(data)} bytes of snapshot metadata for {voters + learners} members")
    ids = tuple(MemberId(i) for i in struct.unpack_from(f">{voters + learners}Q", data, _METADATA.size))
    return SnapshotMetadata(index, term, ConfState(ids[:voters], ids[voters:]))


def _decode_entry(path: str, key: bytes, value: bytes) -> Entry:
    try:
        term, kind = _ENTRY_HEAD.unpack_from(value)
        return Entry(term, id_of_key(key), _KINDS[kind], value[_ENTRY_HEAD_BYTES:])
    except (struct.error, IndexError, ValueError) as error:
        raise StorageCorruptError(path, f"entry {key.hex()} can't be read: {error}") from error


def _limited(entries: list[Entry], max_bytes: int) -> list[Entry]:
    """Return the first entries whose data fit into ``max_bytes``, but at least one."""
    size_bytes = 0
    for count, entry in enumerate(entries):
        size_bytes += len(entry.data)
        if size_bytes > max_bytes and count > 0:
            return entries[:count]
    return entries


def _required(engine: ReadView, path: str, key: bytes) -> bytes:
    value = engine.get(key)
    if value is None:
        raise StorageCorruptError(path, f"the record {key.decode('ascii')!r} of the log is missing")
    return value
