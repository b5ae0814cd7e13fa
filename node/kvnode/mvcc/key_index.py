"""The sorted index of keys, with the revisions at which each key was changed.

A *packed* revision is main revision, sub-revision and a deletion bit (``packed & 1``) in one integer.  So
consecutive sub-revisions differ by 2.  A *flip* is the creation or deletion of a key.

Most keys of most stores are live and have one retained version.  ``key_blocks`` keeps those in little memory.
The others also have a *history*: the numbers ``[version, create revision, r0, r1, ... rn]``
with the packed revisions in order, including deletions.  Version and create revision belong to ``rn``, and
are 0 if that is a deletion.  For older revisions, only the stored records have them.  Changing a key with a
history only changes the history, so the numbers in its block are out of date.

Example: puts at 5 and 7, a deletion at 9 and a put at 12 make the history
``[1, 12, 5.0, 7.0, 9.0t, 12.0]``.

Deleted keys are in separate blocks, which only reads at old revisions use, so counts and pages at the
current revision don't depend on them.  A key that had one version needs no history there either, so a
deletion takes no more memory.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator, MutableSequence, Sequence
from heapq import merge
from itertools import chain
from operator import itemgetter
from typing import Any, Final, TypeAlias

from kvnode.base.dictionaries import shrink_if_sparse
from kvnode.base.steps import (
    RECORDS_PER_STEP,
    STEP_KEY_BYTES,
    finish,
    releasing_gil,
    slices_of,
    sort_in_steps,
)
from kvnode.mvcc.index_copy import KeysPiece
from kvnode.mvcc.key_blocks import BLOCK_KEYS, KeyBlocks, KeyMeta, UnloadedBlocks, items_of
from kvnode.mvcc.revision import (
    MAIN_SHIFT,
    NO_REVISION,
    WIDE_REVISION,
    Versions,
    extended,
    version_bytes,
    versions_of,
)

__all__ = ["FLIPS_KEPT", "HISTORY_BYTES", "LONG_KEY_BYTES", "BatchLoader", "Flip", "KeyIndex"]

History: TypeAlias = Versions

#: A key that appeared or disappeared: (main revision, key, +1 or -1).
Flip: TypeAlias = tuple[int, bytes, int]

#: Some (key, version) of a range, and the last key that was checked, or None at the end of the range.
Slice: TypeAlias = tuple[list[tuple[bytes, int]], bytes | None]

#: (key, version).  With an exact tuple type, compiled code would unbox and rebox every item.
_Item: TypeAlias = tuple[Any, ...]

#: Where a history's revisions begin.
_FIRST: Final = 2

#: The placeholder in the blocks for a key that has a history.  A key that gets a history later keeps its old
#: metadata in the block, which is never read.
_HAS_HISTORY: Final[KeyMeta] = (0, 0, 0)

#: How many flips are kept, to count the keys at recent revisions without walking the range.  A client that
#: lists keys in pages at a fixed revision needs the count on each page.
FLIPS_KEPT: Final = 16_384
#: A flip has at most this many bytes of its key.  Flips outlive their keys, and no quota counts them.
FLIP_KEY_BYTES: Final = 1024
#: Fewer flips are kept while their keys would take more than this.
_FLIPS_BYTES: Final = 2 * 2**20
#: Longer keys count in ``long_key_bytes``.
LONG_KEY_BYTES: Final = 4096
#: Looking at a key takes as long as copying this many bytes.
KEY_COST_BYTES: Final = 1024
#: Looking at a key takes about as long as copying this many numbers of a history.
_KEY_COST_NUMBERS: Final = 4
#: The memory of a history besides its key and revisions, in a dictionary that has just grown.
HISTORY_BYTES: Final = 210
#: ``restore_changes`` adds the last changes one by one, which records their flips.  Tests change it.
_UNSORTED_CHANGES = 2000


class KeyIndex:
    """The sorted index.

    Methods that return a version of a key return its packed revision (see ``revision``), or 0 for none.  Only
    in ``KeyMeta`` and histories, ``version`` is the number of puts since the key was created.
    """

    __slots__ = (
        "_deleted",
        "_flip_bytes",
        "_flips",
        "_flips_complete_since",
        "_histories",
        "_history_key_bytes",
        "_live",
        "_number_count",
        "long_key_bytes",
    )

    def __init__(self) -> None:
        self._live = KeyBlocks()
        self._histories: dict[bytes, History] = {}
        #: Deleted keys.  Here ``KeyMeta`` has the deletion's packed revision, and then the deleted version's
        #: packed revision in two parts: its main revision and its low bits.
        self._deleted = KeyBlocks()
        #: Totals over all histories: the bytes of their keys, and the count of their numbers.
        self._history_key_bytes = self._number_count = 0
        #: Oldest first.
        self._flips: deque[Flip] = deque()
        self._flip_bytes = 0
        #: All flips after this revision are kept.
        self._flips_complete_since = 0
        #: The size of all long keys, live or deleted.  After a restart, it may miss a few that share a block
        #: with many short keys (see ``restored``).
        self.long_key_bytes = 0

    def __len__(self) -> int:
        """The number of live keys."""
        return len(self._live)

    @property
    def live_bytes(self) -> int:
        """The memory of the live keys, without their histories."""
        return self._live.memory_bytes(self.long_key_bytes)

    @property
    def deleted_bytes(self) -> int:
        return self._deleted.memory_bytes()

    def history_bytes(self, revision: int) -> int:
        """Return the memory of all histories in a store at ``revision``, including over-allocation."""
        numbers_bytes = (self._number_count - _FIRST * len(self._histories)) * (version_bytes(revision) + 1)
        return len(self._histories) * HISTORY_BYTES + self._history_key_bytes + numbers_bytes

    def history_bytes_of(self, key: bytes, revision: int) -> int:
        """Return about one key's part of ``history_bytes``."""
        entry = self._histories.get(key)
        return 0 if entry is None else HISTORY_BYTES + len(key) + len(entry) * version_bytes(revision)

    # Changes.

    def put(self, key: bytes, main: int, packed: int) -> tuple[int, int, int]:
        """Record a put.  Return (create revision, version, packed revision of the replaced version or 0)."""
        entry = self._histories.get(key)
        if entry is None:
            previous, create_revision, version = self._live.add(key, (packed, main, 1))
            version += 1
            if previous:
                self._set_history(key, versions_of([version, create_revision, previous, packed]))
                return create_revision, version, previous
            self._finish_creation(key, (packed, main, 1))
            return main, 1, NO_REVISION
        previous = entry[-1]
        if previous & 1:
            entry[0] = 1
            entry[1] = main
            self._append(key, entry, packed)
            self._deleted.remove(key)
            self._live.add(key, _HAS_HISTORY)
            self._record_flip(main, key, 1)
            return main, 1, NO_REVISION
        version = entry[0] + 1
        entry[0] = version
        create_revision = entry[1]
        self._append(key, entry, packed)
        return create_revision, version, previous

    def _finish_creation(self, key: bytes, meta: KeyMeta) -> None:
        """Finish adding a live key that had no history."""
        # Most new keys were never deleted.  ``has`` finds that out faster than ``_deleted_history``.
        deleted = self._deleted_history(key) if len(self._deleted) and self._deleted.has(key) else None
        if deleted is not None:
            self._deleted.remove(key)
            self._set_history(key, versions_of([meta[2], meta[1], deleted[-2], deleted[-1], meta[0]]))
        elif len(key) > LONG_KEY_BYTES:
            self.long_key_bytes += len(key)
        self._record_flip(meta[0] >> MAIN_SHIFT, key, 1)

    def delete(self, key: bytes, main: int, packed: int) -> int:
        """Record the deletion of a key.  Return its last version, or 0 if it isn't live."""
        previous = self._end_history(key, packed, self._live.remove(key))
        if previous:
            self._deleted.add(key, _deletion_meta(previous, packed))
            self._record_flip(main, key, -1)
        return previous

    def delete_many(self, keys: list[bytes], first: int) -> list[int]:
        """``delete`` sorted keys at consecutive sub-revisions, from the packed revision ``first`` on."""
        main = first >> MAIN_SHIFT
        if len(keys) == 1:
            return [self.delete(keys[0], main, first)]
        versions = self._live.remove_many(keys)
        deleted: list[bytes] = []
        metas: list[KeyMeta] = []
        for at, key in enumerate(keys):
            if self._histories:
                versions[at] = self._end_history(key, first + 2 * at, versions[at])
            if versions[at]:
                deleted.append(key)
                metas.append(_deletion_meta(versions[at], first + 2 * at))
        self._deleted.add_many(deleted, metas)
        if main > self._flips_complete_since:  # else this revision has too many flips already
            for key in deleted:
                self._record_flip(main, key, -1)
        return versions

    def _end_history(self, key: bytes, deletion: int, block_version: int) -> int:
        """Add a deletion to a live key's history, and return the deleted version.

        For a key without a history, return ``block_version``.
        """
        entry = self._histories.get(key)
        if entry is None:
            return block_version
        previous = entry[-1]
        if previous & 1:
            return NO_REVISION
        entry[0] = 0
        entry[1] = 0
        self._append(key, entry, deletion)
        return previous

    def adopt(self, key: bytes, main: int, packed: int, create_revision: int, version: int) -> None:
        """Record a stored change.  The key's earlier changes may have been compacted."""
        if packed & 1:
            self.delete(key, main, packed)
            return
        meta = packed, create_revision, version
        if key not in self._histories and KeyBlocks.can_hold(meta):
            previous = self._live.add(key, meta)[0]
            if previous:
                self._set_history(key, versions_of([version, create_revision, previous, packed]))
            else:
                self._finish_creation(key, meta)
            return
        self.put(key, main, packed)
        entry = self._histories.get(key)
        if entry is None:
            self._set_history(key, versions_of([version, create_revision, packed]))
        else:
            entry[0] = version
            entry[1] = create_revision

    def adopt_many(self, keys: list[bytes], metas: list[KeyMeta]) -> None:
        """``adopt`` puts of sorted keys.  That is faster if no known key lies among them, as in an import."""
        if (
            len(keys) >= BLOCK_KEYS
            and self._is_empty_range(keys[0], keys[-1] + b"\0")
            and all(map(_fits_live_block, metas))
        ):
            self._live.add_many(keys, metas)
            for at, key in enumerate(keys):
                self._finish_creation(key, metas[at])
        else:
            for at, key in enumerate(keys):
                packed, create_revision, version = metas[at]
                self.adopt(key, packed >> MAIN_SHIFT, packed, create_revision, version)

    def _is_empty_range(self, start: bytes, stop: bytes) -> bool:
        deleted = self._deleted
        return not self.count(start, stop) and deleted.count_before(start) == deleted.count_before(stop)

    # Reads at the current revision.

    def latest(self, key: bytes) -> int:
        """Return the live version of ``key``."""
        return self.meta(key)[0]

    def meta(self, key: bytes) -> KeyMeta:
        """Return (packed revision, create revision, version) of a key; zeroes if it isn't live."""
        entry = self._histories.get(key)
        if entry is None:
            return self._live.meta(key)
        packed = entry[-1]
        return (0, 0, 0) if packed & 1 else (packed, entry[1], entry[0])

    def slice(self, start: bytes, stop: bytes | None, limit: int, *, reverse: bool = False) -> Slice:
        """Return the first live keys of the range, like ``slice_at``."""
        items, last = _take(self._live.items(start, stop, reverse=reverse), limit)
        histories = self._histories
        for at in range(len(items)):
            entry = histories.get(items[at][0])
            if entry is not None:
                items[at] = (items[at][0], entry[-1])
        return items, last

    def slice_with_meta(
        self, start: bytes, stop: bytes | None, limit: int
    ) -> tuple[list[tuple[bytes, int, int, int]], bytes | None]:
        """Like ``slice``, with the whole ``KeyMeta`` after each key."""
        items, last = _take(self._live.items(start, stop), limit)
        rows = []
        for at, meta in enumerate(self._live.meta_from(start, len(items))):
            key: bytes = items[at][0]
            packed, create_revision, version = self.meta(key) if key in self._histories else meta
            rows.append((key, packed, create_revision, version))
        return rows, last

    def count(self, start: bytes, stop: bytes | None) -> int:
        """Return the number of live keys in the range, without walking it."""
        end = len(self._live) if stop is None else self._live.count_before(stop)
        return max(0, end - self._live.count_before(start))

    # Reads at an older revision that is not compacted.

    def at(self, key: bytes, revision: int) -> int:
        """Return the version of ``key`` that was live at ``revision``."""
        packed = NO_REVISION if key in self._histories else self._live.meta(key)[0]
        return self._version_before(key, packed, (revision + 1) << MAIN_SHIFT)

    def slice_at(
        self, start: bytes, stop: bytes | None, revision: int, limit: int, *, reverse: bool = False
    ) -> Slice:
        """Scan up to ``limit`` keys (fewer if they are long), and return those live at ``revision``."""
        return self.slice_before(start, stop, (revision + 1) << MAIN_SHIFT, limit, reverse)

    def slice_before(self, start: bytes, stop: bytes | None, bound: int, limit: int, reverse: bool) -> Slice:
        """Like ``slice_at``, for the moment before the packed revision ``bound``."""
        items, last = _take(self._live.items(start, stop, reverse=reverse), limit)
        if deleted_keys := _take(self._deleted.items(start, stop, reverse=reverse), limit)[0]:
            # If either list was truncated, the same limits truncate the merged list there or earlier.
            items, last = _take(sorted(items + deleted_keys, key=itemgetter(0), reverse=reverse), limit)
        return [
            (item[0], found) for item in items if (found := self._version_before(item[0], item[1], bound))
        ], last

    def versions_at(
        self, start: bytes, stop: bytes | None, revision: int, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, int]]:
        """Yield (key, version) for the keys with ``start <= key < stop`` that were live at ``revision``.

        ``stop`` None means no upper bound.  The index must not change while the iterator is in use.
        """
        for key, packed in self._items(start, stop, reverse):
            version = self._version_before(key, packed, (revision + 1) << MAIN_SHIFT)
            if version:
                yield key, version

    def known_count_at(self, start: bytes, stop: bytes | None, revision: int) -> int | None:
        """Return how many keys of the range were live at ``revision``, or None if that needs a walk."""
        # Flips have truncated keys, which compare correctly only with bounds shorter than FLIP_KEY_BYTES.
        if revision < self._flips_complete_since or max(len(start), len(stop or b"")) >= FLIP_KEY_BYTES:
            return None
        count = self.count(start, stop)
        for main, key, delta in reversed(self._flips):
            if main <= revision:
                break
            if start <= key and (stop is None or key < stop):
                count -= delta
        return count

    def previous(self, key: bytes, packed: int) -> int:
        """Return the version that the change ``packed`` of ``key`` replaced, or 0 if that isn't retained."""
        entry = self._histories.get(key) or (self._deleted_history(key) if packed & 1 else None)
        if entry is None:
            return NO_REVISION
        position = bisect_left(entry, packed, _FIRST)
        if position == _FIRST:
            return NO_REVISION
        previous = entry[position - 1]
        return NO_REVISION if previous & 1 else previous

    def next_change(self, key: bytes, revision: int) -> int:
        """Return the key's first change from ``revision`` on, which must be above the compact revision."""
        entry = self._histories.get(key) or self._deleted_history(key) or [0, 0, self._live.meta(key)[0]]
        position = bisect_left(entry, revision << MAIN_SHIFT, _FIRST)
        return entry[position] if position < len(entry) else NO_REVISION

    def has_history(self, key: bytes) -> bool:
        return key in self._histories

    def retains(self, key: bytes, packed: int) -> bool:
        """Whether a change is still retained.  ``packed`` must be a change of this key."""
        entry = self._histories.get(key)
        if entry is None:
            if latest := self._live.meta(key)[0]:
                return latest == packed
            entry = self._deleted_history(key)
        return entry is not None and packed >= entry[_FIRST]  # compactions remove only the oldest changes

    # Compaction.

    def prune(self, key: bytes, compact_revision: int) -> Sequence[int]:
        """Remove the versions of ``key`` that reads from ``compact_revision`` on don't need.

        Returns them, oldest first.

        The last change up to the compact revision is kept, unless it is a deletion.
        """
        entry = self._histories.get(key) or self._deleted_history(key)
        if entry is None:
            return []
        kept_from = _kept_from(entry, compact_revision)
        if kept_from == _FIRST:
            return []
        if self._histories.pop(key, None) is not None:
            self._history_key_bytes -= len(key)
            self._number_count -= len(entry)
        if kept_from == len(entry):
            self._deleted.remove(key)
            if len(key) > LONG_KEY_BYTES:
                self.long_key_bytes = max(0, self.long_key_bytes - len(key))
        else:
            self._set_history_from(key, entry, kept_from)
        # Return the array slice itself: converting millions of versions to a list would take seconds.
        return entry[_FIRST:kept_from]

    def _set_history_from(self, key: bytes, entry: History, kept_from: int) -> None:
        """Store a history from ``kept_from`` on, or drop it if the key's block can say the same.

        The key must already be in ``_live`` or ``_deleted``, as its last change requires.
        """
        meta = entry[-1], entry[1], entry[0]
        count = len(entry) - kept_from
        if not meta[0] & 1 and count == 1 and KeyBlocks.can_hold(meta):
            self._live.replace(key, meta)
        elif not meta[0] & 1 or count != 2:
            # A deleted key's block can hold one put and its deletion.  Anything else needs a history.
            # Make a new array, because deleting from the old one would not free its memory.
            kept = entry[kept_from - _FIRST :]
            kept[0], kept[1] = entry[0], entry[1]
            self._set_history(key, kept)

    def shrink(self) -> None:
        """Free the dictionary's slots of pruned histories."""
        self._histories = shrink_if_sparse(self._histories)

    def unload(self) -> None:
        """Free all keys.  Reads then raise ``UnloadedError``."""
        self._live = self._deleted = UnloadedBlocks()
        self._histories = {}
        self._history_key_bytes = self._number_count = self._flip_bytes = 0
        self._flips.clear()

    # Saving.

    @property
    def flips(self) -> tuple[list[Flip], int]:
        """The latest flips, oldest first, and the revision after which the list is complete."""
        return list(self._flips), self._flips_complete_since

    def copy(
        self, start: bytes, limit: int, revision: int, leases: dict[bytes, int]
    ) -> tuple[KeysPiece, bytes | None]:
        """Copy the first keys from ``start`` on, as of ``revision``; see ``index_copy``.

        Returns the copy, and where to continue, or None at the end.  It stops after about ``limit`` keys, or
        sooner if they are long or have many versions.
        """
        bound = (revision + 1) << MAIN_SHIFT
        histories = self._histories
        piece = KeysPiece([], [], [], versions_of() if revision < WIDE_REVISION else [], [], [])
        blocks, keys, counts, numbers, leased, lease_ids = piece
        deleted_keys: list[tuple[bytes, History]] = []
        stop: bytes | None = None
        size = 0
        for key, _ in self._deleted.items(start, None):
            history = histories.get(key) or self._deleted_history(key) or []
            size += len(history) + len(key) * _KEY_COST_NUMBERS // KEY_COST_BYTES
            if deleted_keys and size > _KEY_COST_NUMBERS * limit:
                stop = key
                break
            deleted_keys.append((key, history))
        seen = 0
        for block in self._live.blocks(start, stop):
            items = items_of(block, 0, block[0])
            if seen >= limit or len(numbers) > _KEY_COST_NUMBERS * limit:
                stop = items[0][0]
                break
            blocks.append(block)
            seen += max(len(items), len(block) // KEY_COST_BYTES)
            for key, packed in items:
                entry = histories.get(key)
                if entry is not None or packed >= bound:
                    keys.append(key)
                    counts.append(_copy_history(entry, bound, numbers))
                if leases and key in leases:
                    leased.append(key)
                    lease_ids.append(leases[key])
        for key, history in deleted_keys:
            if stop is not None and key >= stop:
                break
            keys.append(key)
            counts.append(_copy_history(history, bound, numbers))
        return piece, stop

    # Rebuilding.

    def restore_copy(self, piece: KeysPiece, compacted_revision: int) -> None:
        """Add keys that ``copy`` has returned, without the versions that were compacted since."""
        for block in piece.blocks:
            self._live.append(block)
        # The keys in the blocks come first, and then those that were deleted when they were copied.
        live_count = bisect_left(piece.keys, True, key=self._is_not_live)
        bound = (compacted_revision + 1) << MAIN_SHIFT
        numbers, counts = piece.numbers, piece.counts
        no_longer_live: list[bytes] = []
        deleted_keys: list[bytes] = []
        deletion_metas: list[KeyMeta] = []
        at = 0
        for position, key in enumerate(piece.keys):
            count = counts[position]
            entry = numbers[at : at + count]
            at += count
            if isinstance(entry, list):
                entry = versions_of(entry)
            # Fast path: the key is live, and none of its versions was compacted since the copy.
            if (
                position < live_count
                and count > _FIRST + 1
                and entry[_FIRST + 1] >= bound
                and not entry[-1] & 1
            ):
                self._set_history(key, entry)
                continue
            kept_from = _kept_from(entry, compacted_revision)
            is_live = kept_from < count and not entry[-1] & 1
            if position >= live_count and is_live:
                self._live.add(key, _HAS_HISTORY)
            elif position < live_count and not is_live:
                no_longer_live.append(key)
            if kept_from >= count:
                continue
            if position >= live_count and not is_live:
                deleted_keys.append(key)
                deletion_metas.append(_deletion_meta(entry[-2], entry[-1]))
            elif not is_live:
                self._deleted.add(key, _deletion_meta(entry[-2], entry[-1]))
            self._set_history_from(key, entry, kept_from)
        self._live.remove_many(no_longer_live)
        self._deleted.add_many(deleted_keys, deletion_metas)

    def _is_not_live(self, key: bytes) -> bool:
        return not self._live.has(key)

    def restore_changes(self, changes: list[tuple[bytes, KeyMeta]]) -> None:
        """``adopt`` changes into an empty index, and clear the list.  Sorting their keys first is faster."""
        first_changes: dict[bytes, KeyMeta] = {}
        sorted_count = max(0, len(changes) - _UNSORTED_CHANGES)
        for key, meta in releasing_gil(changes[:sorted_count]):
            first_changes.setdefault(key, meta)
        for chunk in slices_of(finish(sort_in_steps(first_changes)), 100 * BLOCK_KEYS):
            plain = [key for key in chunk if _fits_live_block(first_changes[key])]
            self._live.add_many(plain, [first_changes[key] for key in plain])
        if sorted_count:
            self.restored((), max(self._flips_complete_since, changes[sorted_count - 1][1][0] >> MAIN_SHIFT))
        loader = BatchLoader(self)
        for key, meta in releasing_gil(changes):
            if first_changes.pop(key, None) is None or not _fits_live_block(meta):
                loader.add(key, meta)
        loader.flush()
        changes.clear()

    def restored(self, flips: Iterable[Flip], flips_complete_since: int) -> None:
        """Call this after the last ``restore_copy``, and then ``adopt`` the later records.

        Args:
            flips: the latest flips, oldest first.
            flips_complete_since: ``flips`` has all flips after this revision.
        """
        for block in chain(self._live.blocks(b"", None), self._deleted.blocks(b"", None)):
            # Unpack only blocks with a large average key size; unpacking all would slow startup.
            if len(block) > block[0] * LONG_KEY_BYTES // 8:
                sizes = [len(key) for key, _ in items_of(block, 0, block[0])]
                self.long_key_bytes += sum([size for size in sizes if size > LONG_KEY_BYTES])
        self._flips.clear()
        self._flip_bytes = 0
        self._flips_complete_since = flips_complete_since
        for main, key, delta in flips:
            self._record_flip(main, key, delta)

    def _record_flip(self, main: int, key: bytes, delta: int) -> None:
        flips, key = self._flips, key[:FLIP_KEY_BYTES]
        flips.append((main, key, delta))
        self._flip_bytes += len(key)
        while len(flips) > FLIPS_KEPT or self._flip_bytes > _FLIPS_BYTES:
            main, key, _ = flips.popleft()
            self._flip_bytes -= len(key)
            self._flips_complete_since = max(self._flips_complete_since, main)

    def _set_history(self, key: bytes, entry: History) -> None:
        """Give a history to a key that has none."""
        self._histories[key] = entry
        self._history_key_bytes += len(key)
        self._number_count += len(entry)

    def _deleted_history(self, key: bytes) -> History | None:
        """Build a history for a deleted key from its block.  Return None if the key isn't deleted."""
        if not len(self._deleted):
            return None
        packed, main, rest = self._deleted.meta(key)
        return [0, 0, main << MAIN_SHIFT | rest, packed] if packed else None

    def _items(self, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[tuple[bytes, int]]:
        """Yield all keys of the range, including deleted ones, each with the packed revision in its block."""
        items = self._live.items(start, stop, reverse=reverse)
        return merge(items, self._deleted.items(start, stop, reverse=reverse), reverse=reverse)

    def _version_before(self, key: bytes, packed: int, bound: int) -> int:
        """Return the version of a key before ``bound``; ``packed`` is the one in its block, or 0."""
        entry = self._histories.get(key)
        if entry is None:
            if packed and not packed & 1:
                return packed if packed < bound else NO_REVISION
            entry = None if 0 < packed < bound else self._deleted_history(key)
            if entry is None:
                return NO_REVISION
        position = bisect_left(entry, bound, _FIRST)
        if position == _FIRST:
            return NO_REVISION
        packed = entry[position - 1]
        return NO_REVISION if packed & 1 else packed

    def _append(self, key: bytes, entry: History, packed: int) -> None:
        self._number_count += 1
        try:
            entry.append(packed)
        except OverflowError:
            self._histories[key] = extended(entry, [packed])


class BatchLoader:
    """Loads stored changes into an index, in slices of sorted keys.  ``flush`` before using the index."""

    def __init__(self, index: KeyIndex) -> None:
        self._index = index
        self._keys: list[bytes] = []
        #: Only for a slice of puts.  A slice of deletions has successive revisions from ``_first`` on.
        self._metas: list[KeyMeta] = []
        self._first = self._key_bytes = 0

    def add(self, key: bytes, meta: KeyMeta) -> None:
        count, packed = len(self._keys), meta[0]
        if meta[2] > 1:  # an update gains nothing from a slice
            self.flush()
            self._index.adopt(key, packed >> MAIN_SHIFT, packed, meta[1], meta[2])
            return
        continues_slice = packed == self._first + 2 * count if packed & 1 else not self._first & 1
        has_room = 0 < count < RECORDS_PER_STEP and self._key_bytes < STEP_KEY_BYTES
        if not (continues_slice and has_room and key > self._keys[-1]):
            self.flush()
            self._first = packed
        self._keys.append(key)
        self._key_bytes += len(key)
        if not packed & 1:
            self._metas.append(meta)

    def flush(self) -> None:
        if not self._keys:
            return
        if self._first & 1:
            self._index.delete_many(self._keys, self._first)
        else:
            self._index.adopt_many(self._keys, self._metas)
        self._keys = []
        self._metas = []
        self._key_bytes = 0


def _take(items: Iterable[_Item], limit: int) -> tuple[list[_Item], bytes | None]:
    taken: list[_Item] = []
    size_bytes = 0
    for item in items:
        taken.append(item)
        key: bytes = item[0]
        size_bytes += len(key)
        if len(taken) == limit or size_bytes >= STEP_KEY_BYTES:
            return taken, key
    return taken, None


def _fits_live_block(meta: KeyMeta) -> bool:
    return not meta[0] & 1 and KeyBlocks.can_hold(meta)


def _deletion_meta(previous: int, deletion: int) -> KeyMeta:
    return deletion, previous >> MAIN_SHIFT, previous & ((1 << MAIN_SHIFT) - 1)


def _kept_from(entry: History, compact_revision: int) -> int:
    """Return where the changes begin that reads from ``compact_revision`` on need."""
    position = bisect_left(entry, (compact_revision + 1) << MAIN_SHIFT, _FIRST)
    return position if position == _FIRST or entry[position - 1] & 1 else position - 1


def _copy_history(entry: History | None, bound: int, numbers: MutableSequence[int]) -> int:
    """Append a history as it was before ``bound`` to ``numbers``.  Return how many numbers were added."""
    if entry is None:
        return 0
    if entry[-1] < bound:
        numbers.extend(entry)
        return len(entry)
    position = bisect_left(entry, bound, _FIRST)
    if position == _FIRST:
        return 0
    numbers.extend((0, 0))
    numbers.extend(entry[_FIRST:position])
    return position
