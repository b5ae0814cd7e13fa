"""The whole log: the entries in storage, and a window of newer entries in memory.

Three indexes divide it, and ``stable_index <= issued_index <= last_index`` always holds:

    ... storage ... | stable_index | being written | issued_index | not yet written | last_index

An entry stays in the window until it is durable and was returned for applying, so a leader or follower that
keeps up never reads storage.  Entries are appended to one list and sliced from it, and not copied otherwise.

The *shell* is the code around the Raft core that does the I/O.  A ``Persist`` is one atomic write to disk
that the core asks it to make.
"""

from collections.abc import Sequence

from kvnode.raft.errors import CompactedError, RaftInvariantError, UnavailableError
from kvnode.raft.storage import LogStorage
from kvnode.raft.types import Entry, EntryKind, Index, SnapshotMetadata, Term

__all__ = ["Log"]

_NO_ENTRIES: tuple[Entry, ...] = ()


class Log:
    """Reads cover storage and window.  New entries are in the window until the shell has persisted them."""

    __slots__ = (
        "_cached_slice",
        "_slice_key",
        "_storage",
        "_term_before_window",
        "_window",
        "_window_first",
        "applied_index",
        "applying_index",
        "commit_index",
        "conf_barrier",
        "durable_commit",
        "issued_index",
        "last_index",
        "last_term",
        "pending_snapshot",
        "snapshot_issued",
        "stable_index",
    )

    def __init__(self, storage: LogStorage, commit_index: Index, applied_index: Index | None) -> None:
        """Start from the state in storage.

        Raises:
            RaftInvariantError: the state machine lacks entries that are compacted, or the log lacks entries
                that were applied or committed.
        """
        compacted_index = storage.first_index() - 1
        last = storage.last_index()
        applied = compacted_index if applied_index is None else applied_index
        if not compacted_index <= applied <= last:
            raise RaftInvariantError(
                f"applied up to {applied}, but the log reaches from {compacted_index + 1} to {last}"
            )
        if commit_index > last:
            raise RaftInvariantError(
                f"committed up to {commit_index}, but the log ends at {last}: entries are lost"
            )
        self._storage = storage
        self._window: list[Entry] = []
        self._window_first = last + 1
        self._term_before_window = storage.term(last)
        """The term of the entry before the window, so that getting a prev_term doesn't read storage."""
        self._slice_key = (0, 0, 0)
        self._cached_slice = (_NO_ENTRIES, 0)
        self.last_index = last
        self.last_term = self._term_before_window
        self.stable_index = last
        """The last entry that is durable on this member."""
        self.issued_index = last
        """The last entry that is durable or being written, without entries truncated since."""
        self.commit_index = max(commit_index, applied)
        self.durable_commit = max(commit_index, applied)
        """The commit index that this member would know after a restart."""
        self.conf_barrier: Index = 0
        """The index of a committed membership change that must wait for durable_commit to reach it, or 0.

        After a restart a member must know every membership that it has used.  Otherwise, after a change
        from two voters to one, it could wait forever for the removed member's vote."""
        self.applying_index = applied
        """The last entry given to the shell for applying."""
        self.applied_index = applied
        """The last entry that the shell has reported as applied."""
        self.pending_snapshot: SnapshotMetadata | None = None
        """A restored snapshot that isn't durable yet.  Until it is, no entries are returned for applying."""
        self.snapshot_issued = False

    # --- reading

    @property
    def first_index(self) -> Index:
        """The first entry that can be read."""
        if self.pending_snapshot is not None:
            return self.pending_snapshot.index + 1
        return self._storage.first_index()

    def term(self, index: Index) -> Term:
        """Return the term of an entry.

        Raises:
            CompactedError: ``index`` is too old.
            UnavailableError: ``index`` is above last_index.
        """
        offset = index - self._window_first
        if offset >= 0:
            if index > self.last_index:
                raise UnavailableError(index, last_index=self.last_index)
            return self._window[offset].term
        if offset == -1:
            return self._term_before_window
        if self.pending_snapshot is not None:
            raise CompactedError(index, first_index=self.first_index)
        return self._storage.term(index)

    def matches(self, index: Index, term: Term) -> bool:
        """Return whether there is an entry at ``index`` and it has this ``term``."""
        if index > self.last_index:
            return False
        try:
            return self.term(index) == term
        except CompactedError:
            return False

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Return whether a log that ends there is at least as up to date as this one (Raft paper 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def slice(self, lo: Index, hi: Index, max_bytes: int) -> tuple[tuple[Entry, ...], int]:
        """Return entries from ``lo`` up to at most ``hi``, inclusive, and the size of their data.

        It returns at least one entry, and further ones only up to ``max_bytes`` of data in total.  The last
        result is cached, because a leader needs the same entries for each member.

        Raises:
            CompactedError: ``lo`` is too old.
        """
        key = (lo, hi, max_bytes)
        if key == self._slice_key:
            return self._cached_slice
        found: list[Entry]
        if lo >= self._window_first:
            found = self._window[lo - self._window_first : hi + 1 - self._window_first]
        elif self.pending_snapshot is not None:
            raise CompactedError(lo, first_index=self.first_index)
        else:
            found = self._storage.entries(lo, min(hi + 1, self._window_first), max_bytes)
            if lo + len(found) == self._window_first <= hi:
                found = found + self._window[: hi + 1 - self._window_first]
        self._cached_slice = _limit_size(found, max_bytes)
        self._slice_key = key
        return self._cached_slice

    def snapshot(self) -> SnapshotMetadata:
        """Return the metadata of the snapshot that could be sent to a member now."""
        return self._storage.snapshot()

    def find_agreement(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the last entry at or before ``index`` whose term is not above ``term``, and its term.

        Two logs can't agree on entries of a term that only one of them has.  So both sides use this to skip
        whole terms instead of single entries (Raft paper 5.3, end).  Term 0 means that the entry is compacted
        and its term not known.
        """
        index = min(index, self.last_index)
        while index > 0:
            try:
                found = self.term(index)
            except CompactedError:
                return index, 0
            if found <= term:
                return index, found
            index -= 1
        return 0, 0

    # --- writing

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries that follow the last one."""
        self._window.extend(entries)
        last = entries[-1]
        self.last_index = last.index
        self.last_term = last.term

    def merge(self, prev_index: Index, entries: Sequence[Entry]) -> tuple[Index, Index] | None:
        """Add the leader's ``entries`` that this log lacks.  Up to ``prev_index`` the logs already match.

        Returns:
            The first and last index of the entries dropped because they conflict with the leader's, or None.
        Raises:
            RaftInvariantError: a committed entry would be dropped, or there is a gap.
        """
        if entries[0].index != prev_index + 1:
            raise RaftInvariantError(f"entries from {entries[0].index} cannot follow {prev_index}")
        if prev_index == self.last_index:
            self.append(entries)
            return None
        for count, entry in enumerate(entries):
            if not self.matches(entry.index, entry.term):
                dropped = None
                if entry.index <= self.last_index:
                    dropped = (entry.index, self.last_index)
                    self._truncate(entry.index)
                self.append(entries[count:])
                return dropped
        return None

    def _truncate(self, from_index: Index) -> None:
        """Drop all entries from ``from_index`` on.  The next Persist also drops them from storage.

        The current Persist may still write some of them.  As issued_index moves back too, ``persisted``
        doesn't count these as durable.
        """
        if from_index <= self.commit_index:
            raise RaftInvariantError(f"entry {from_index} conflicts, but {self.commit_index} is committed")
        if from_index < self._window_first:
            self._term_before_window = self.term(from_index - 1)
            self._window_first = from_index
        del self._window[from_index - self._window_first :]
        self.stable_index = min(self.stable_index, from_index - 1)
        self.issued_index = min(self.issued_index, from_index - 1)
        self.last_index = from_index - 1
        self.last_term = self.term(self.last_index)
        self._slice_key = (0, 0, 0)

    def commit_to(self, index: Index) -> bool:
        """Move the commit index forward to ``index``.  Return whether it moved.

        Raises:
            RaftInvariantError: the log ends before ``index``.
        """
        if index <= self.commit_index:
            return False
        if index > self.last_index:
            raise RaftInvariantError(f"commit index {index} is beyond the log's end {self.last_index}")
        self.commit_index = index
        return True

    def restore(self, metadata: SnapshotMetadata) -> None:
        """Replace the log with a snapshot, which becomes durable with the next Persist."""
        self._window = []
        self._window_first = metadata.index + 1
        self._term_before_window = metadata.term
        self._slice_key = (0, 0, 0)
        self.last_index = self.stable_index = self.issued_index = metadata.index
        self.last_term = metadata.term
        self.commit_index = metadata.index
        self.conf_barrier = 0
        self.pending_snapshot = metadata
        self.snapshot_issued = False

    # --- persisting and applying

    def take_unwritten(self) -> tuple[tuple[Entry, ...], SnapshotMetadata | None]:
        """Return the entries and the snapshot for the next Persist, and mark them as being written."""
        snapshot = None
        if self.pending_snapshot is not None and not self.snapshot_issued:
            snapshot = self.pending_snapshot
            self.snapshot_issued = True
        if self.issued_index == self.last_index:
            return _NO_ENTRIES, snapshot
        entries = tuple(self._window[self.issued_index + 1 - self._window_first :])
        self.issued_index = self.last_index
        return entries, snapshot

    def has_unwritten(self) -> bool:
        """Return whether ``take_unwritten`` would return anything."""
        return self.issued_index != self.last_index or (
            self.pending_snapshot is not None and not self.snapshot_issued
        )

    def persisted(self, durable_commit: Index) -> None:
        """Record that the current Persist is durable, including this commit index."""
        self.stable_index = self.issued_index
        self.durable_commit = max(self.durable_commit, durable_commit)
        if self.conf_barrier <= self.durable_commit:
            self.conf_barrier = 0
        if self.pending_snapshot is not None and self.snapshot_issued:
            self.applying_index = self.applied_index = self.pending_snapshot.index
            self.pending_snapshot = None
            self.snapshot_issued = False

    def has_committed(self) -> bool:
        """Return whether ``take_committed`` may return anything."""
        return self._max_appliable_index() > self.applying_index and self.pending_snapshot is None

    def _max_appliable_index(self) -> Index:
        index = min(self.commit_index, self.stable_index)
        return min(index, self.conf_barrier - 1) if self.conf_barrier else index

    def take_committed(self, max_bytes: int) -> tuple[tuple[Entry, ...], int]:
        """Return the next entries to apply and the size of their data, and mark them as returned."""
        if not self.has_committed():
            return _NO_ENTRIES, 0
        entries, size_bytes = self.slice(self.applying_index + 1, self._max_appliable_index(), max_bytes)
        if entries[-1].index > self.durable_commit:
            entries = self._before_barrier(entries)
            if not entries:
                return _NO_ENTRIES, 0
        self.applying_index = entries[-1].index
        self._trim()
        return entries, size_bytes

    def _before_barrier(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Return the entries before the first membership change whose commit isn't durable yet."""
        change = EntryKind.CONF_CHANGE
        for count, entry in enumerate(entries):
            if entry[2] is change and entry.index > self.durable_commit:
                self.conf_barrier = entry.index
                return entries[:count]
        return entries

    def applied(self, index: Index) -> None:
        """Record that the shell has applied the entries up to ``index``; ignores a lower index than before.

        Raises:
            RaftInvariantError: the entry at ``index`` was never returned for applying.
        """
        if index > self.applying_index:
            raise RaftInvariantError(
                f"applied {index}, but only entries up to {self.applying_index} were returned for applying"
            )
        self.applied_index = max(self.applied_index, index)

    def _trim(self) -> None:
        """Drop entries from the window that are durable and were returned for applying."""
        count = min(self.stable_index, self.applying_index) + 1 - self._window_first
        if count > 0:
            self._term_before_window = self._window[count - 1].term
            del self._window[:count]
            self._window_first += count


def _limit_size(entries: Sequence[Entry], max_bytes: int) -> tuple[tuple[Entry, ...], int]:
    total = 0
    for count, entry in enumerate(entries):
        size_bytes = len(entry.data)
        if total + size_bytes > max_bytes and count > 0:
            return tuple(entries[:count]), total
        total += size_bytes
    return tuple(entries), total
