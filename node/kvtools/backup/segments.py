"""Collects changes and uploads them as segments, in bounded memory."""

import asyncio
import zlib
from functools import partial
from typing import Final

from kvnode.backup.changes import Change, Kind

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Segment
from kvtools.backup.clock import steady
from kvtools.changes.threads import in_thread

__all__ = ["SegmentWriter"]

#: With this much waiting, a segment is due at once, and `add` waits for its upload to begin.
_FULL_BYTES: Final = 8 << 20
#: What Python needs for a change besides its bytes.
_CHANGE_BYTES: Final = 48
#: An idle cluster gets an empty segment this often, which extends the times that can be restored.
_IDLE_MS: Final = 60_000


class SegmentWriter:
    """Continues the archive after the segment ``last``.  One task adds, and another one flushes."""

    def __init__(self, archive: Archive, cluster_id: int, last: Segment) -> None:
        self._archive, self._cluster_id = archive, cluster_id
        #: The segment that is being filled.
        self.open = last._replace(number=last.number + 1, after=last.last)
        #: The last segment that is in the store.
        self.stored = last
        self._changes: list[bytes] = []
        self._size_bytes = 0
        self._has_news = False
        #: The segment whose upload has not succeeded yet, with its file's content.
        self._upload: tuple[Segment, bytes] | None = None
        self.is_full = asyncio.Event()
        self._is_empty = asyncio.Event()
        self._is_empty.set()

    async def add(self, change: Change) -> None:
        """Add a change.  Wait if the store is too slow."""
        if self.is_full.is_set():
            await self._is_empty.wait()
        number, after, _, time_ms, fingerprint, _, _ = self.open
        if change.time_ms < time_ms:  # the clock was set back
            change = change._replace(time_ms=steady(change.time_ms, time_ms))
        if change.kind is Kind.EVENTS:
            fingerprint = zlib.crc32(change.data)
        self.open = Segment(number, after, change.revision, change.time_ms, fingerprint)
        idle_ms = abs(change.time_ms - self.stored.time_ms)
        self._has_news |= change.kind is not Kind.PROGRESS or idle_ms >= _IDLE_MS
        self._changes.append(change.encode())
        self._size_bytes += len(self._changes[-1]) + _CHANGE_BYTES
        self._is_empty.clear()
        if self._size_bytes >= _FULL_BYTES:
            self.is_full.set()

    async def skip_to(self, revision: int) -> None:
        """Go on after a gap.  It must be between two segments."""
        self._has_news = bool(self._changes)
        await self._is_empty.wait()
        self.open = self.open._replace(after=revision, last=revision, fingerprint=0)

    async def flush(self) -> None:
        """Upload what was added.  After a StoreError, the next call repeats the same upload."""
        await self._send()
        if self._has_news:
            name, data = self._archive.pack_segment(self._cluster_id, self.open, self._changes)
            self._upload = self.open._replace(name=name), data
            self.open = self.open._replace(number=self.open.number + 1, after=self.open.last)
            self._changes, self._size_bytes, self._has_news = [], 0, False
            self.is_full.clear()
            self._is_empty.set()
            await self._send()

    async def _send(self) -> None:
        if self._upload is not None:
            segment, data = self._upload
            await in_thread(partial(self._archive.store.put, segment.name, data))
            self.stored, self._upload = segment, None
