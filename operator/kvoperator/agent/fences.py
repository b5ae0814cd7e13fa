"""Records in a cluster's archive that it is fenced or a standby. A restored cluster would accept writes.

Each change adds an empty file, such as ``fences/1-up`` or ``fences/2-lifted``: a locked bucket deletes
nothing.
"""

import asyncio
import re
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import Final

from kvclient import KvClientError
from kvclient.aio import Client
from kvtools.backup.jobs import retry
from kvtools.backup.status import Status
from kvtools.changes.threads import in_thread
from kvtools.migrate.fence import Fence, has_own_fence, needs_alarm
from kvtools.stores import Store

__all__ = ["Barrier", "record_fences"]

_POLL_S: Final = 1.0


class Barrier(StrEnum):
    """The values are the folders of the marks."""

    FENCE = "fences"
    """A switch has stopped the cluster."""
    STANDBY = "standby"
    """The cluster follows a source."""

    def mark(self, store: Store) -> str:
        """The URL of the file which says that this barrier is up; empty if it isn't."""
        number, is_up = self._last_mark(store)
        return store.url(f"{self}/{number}-up") if is_up else ""

    def record(self, store: Store, is_up: bool) -> None:
        number, was_up = self._last_mark(store)
        if is_up != was_up:
            store.put(f"{self}/{number + 1}-{'up' if is_up else 'lifted'}", b"")

    def _last_mark(self, store: Store) -> tuple[int, bool]:
        marks = (re.fullmatch(rf"{self}/(\d+)-(up|lifted)", file.name) for file in store.scan(self.value))
        return max(((int(mark[1]), mark[2] == "up") for mark in marks if mark), default=(0, False))


async def _is_fenced(client: Client) -> bool:
    return await (Fence(client, 0).has_rival() if await needs_alarm(client) else has_own_fence(client))


async def record_fences(client: Client, store: Store, status: Status) -> None:
    """Work until cancelled."""
    recorded = None
    while True:
        with suppress(KvClientError):  # the other jobs report a cluster that doesn't answer
            if status.catalog is not None and (is_up := await _is_fenced(client)) != recorded:
                record = partial(Barrier.FENCE.record, store, is_up)
                await retry(status, "record of switches", partial(in_thread, record))
                recorded = is_up
        await asyncio.sleep(_POLL_S)
