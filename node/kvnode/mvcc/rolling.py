"""A rolling hash over all changes, which is the same on all members that apply the same log.

Updating it costs one CRC-32C over the written records, and members compare just one number, whereas the
``hashing`` module has to read all data.  The hash detects changes that one member applied differently from
the others.  Later damage on disk is detected by the storage's checksums when the data is read.
"""

from collections import deque
from typing import Final, NamedTuple

import google_crc32c

from kvnode.mvcc.events import RevisionChanges, StoredChanges

__all__ = ["Checkpoint", "RollingHash"]

#: A checkpoint is taken at every log index that is a multiple of CHECKPOINT_ENTRIES.  The last
#: CHECKPOINTS_KEPT of them are kept.
CHECKPOINT_ENTRIES: Final = 64
CHECKPOINTS_KEPT: Final = 1024
#: If records average at least this many bytes, they are hashed one by one: the extra calls cost less than
#: concatenating the records.
_LARGE_RECORD_BYTES: Final = 2048
_extend_crc: Final = google_crc32c.extend


class Checkpoint(NamedTuple):
    """The hash at one log index."""

    index: int  # type: ignore[assignment]  # raft's word; tuple.index is never used
    revision: int
    #: The revision at which hashing began.  Hashes are comparable only if this is equal.
    since_revision: int
    hash: int


class RollingHash:
    """The rolling hash of one member.

    Args:
        since_revision: the revision at which hashing began.
        value: the hash so far.
    """

    def __init__(self, since_revision: int, value: int) -> None:
        self.since_revision = since_revision
        self.value = value
        #: Oldest first.
        self.checkpoints: deque[Checkpoint] = deque(maxlen=CHECKPOINTS_KEPT)
        #: How many revisions of the open batch are hashed already.
        self._hashed_count = 0

    def add(self, committed: list[RevisionChanges]) -> None:
        """Hash the changes that the open batch has committed since the last call.

        Skips ``StoredChanges`` (revisions too large for memory), which are hashed with ``add_record``.
        """
        if len(committed) > self._hashed_count:
            unhashed = committed[self._hashed_count :] if self._hashed_count else committed
            records: list[bytes] = []
            size_bytes = 0
            for revision in unhashed:
                changes = revision[1]
                if not isinstance(changes, StoredChanges):
                    for change in changes:
                        records.append(change.record)
                        size_bytes += len(change.record)
            for record in (
                records if size_bytes >= _LARGE_RECORD_BYTES * len(records) else [b"".join(records)]
            ):
                self.value = _extend_crc(self.value, record)
            self._hashed_count = len(committed)

    def add_record(self, record: bytes) -> None:
        """Hash the next record of a revision that is too large to keep in memory."""
        self.value = google_crc32c.extend(self.value, record)

    def checkpoint(self, index: int, revision: int) -> None:
        """Keep the current hash as the checkpoint of this log index."""
        self.checkpoints.append(Checkpoint(index, revision, self.since_revision, self.value))

    def end_batch(self) -> int:
        """End the batch.  Return the hash over all changes up to its end."""
        self._hashed_count = 0
        return self.value

    def at(self, index: int) -> Checkpoint | None:
        """Return the checkpoint of a log index, or None if it was never taken or is no longer kept."""
        return next((point for point in reversed(self.checkpoints) if point.index == index), None)
