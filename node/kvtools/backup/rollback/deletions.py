"""Notices keys that others delete during a rollback.

A rollback puts a missing key back only if its mod revision is still 0.  That is also true if another client
has meanwhile created the key and deleted it again, in which case the key should stay deleted.  Only a watch
can tell the two cases apart.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from typing import Final

from kvclient._services.client import Client
from kvclient._services.watch import Watcher
from kvclient.errors import CompactedError
from kvclient.keys import prefix as prefix_range

from kvtools.changes.errors import BackupError

__all__ = ["Deletions"]

#: How long to wait before repeating a progress request.  A server ignores it while the watch lags.
_PROGRESS_RETRY_S: Final = 0.1
#: Give up after this many progress requests, because a proxy may ignore them all.
_MAX_UNANSWERED: Final = 600


class Deletions:
    """The deletions in a prefix after ``revision``."""

    def __init__(self, prefix: bytes, revision: int) -> None:
        self._keys = prefix_range(prefix)
        self._revision = revision
        self._watcher: Watcher | None = None
        self._unanswered_requests = 0
        #: The revision of each key's first deletion.
        self.first: dict[bytes, int] = {}
        #: Whether a compaction has hidden some revisions.
        self.has_gap = False

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Within this block, `catch_up` keeps its watch open."""
        try:
            yield
        finally:
            await self._close()

    async def catch_up(self, client: Client, revision: int) -> None:
        while self._revision < revision:
            if self._unanswered_requests == _MAX_UNANSWERED:
                raise BackupError(
                    "the endpoint doesn't report a watch's progress, so it may be a proxy. It is unknown"
                    " whether keys were deleted or the cluster was replaced meanwhile."
                    " Repeat this with a member's address"
                )
            self._watcher = self._watcher or client.watch(
                self._keys, start_revision=self._revision + 1, no_puts=True
            )
            try:
                await self._read(self._watcher)
            except CompactedError as error:
                self.has_gap, self._revision = True, (error.compact_revision or revision + 1) - 1
                await self._close()

    def forget(self, keys: Iterable[bytes]) -> None:
        """Forget the finished keys.  Otherwise the rollback's own deletions would fill the memory."""
        for key in keys if self.first else ():
            self.first.pop(key, None)

    async def _read(self, watcher: Watcher) -> None:
        await watcher.request_progress()
        self._unanswered_requests += 1
        with suppress(TimeoutError):
            batch = await asyncio.wait_for(anext(watcher), _PROGRESS_RETRY_S)
            for event in batch.events:
                self.first.setdefault(event.kv.key, event.kv.mod_revision)
            self._revision = watcher.next_revision - 1
            self._unanswered_requests = 0

    async def _close(self) -> None:
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            await watcher.close()
