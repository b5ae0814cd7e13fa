"""Records in a cluster's archive whether a switch has stopped it. Restored data has no fence.

Each change adds an empty file, ``fences/1-up`` or ``fences/2-lifted``: a locked bucket deletes nothing.
"""

import asyncio
import re
from contextlib import suppress
from functools import partial
from typing import Final

from kvclient import KvClientError
from kvclient.aio import Client
from kvtools.backup.jobs import retry
from kvtools.backup.status import Status
from kvtools.changes.threads import in_thread
from kvtools.migrate.fence import Fence, has_own_fence, needs_alarm
from kvtools.stores import Store

__all__ = ["fence_mark", "record_fences"]

_MARK: Final = re.compile(r"fences/(\d+)-(up|lifted)")
_POLL_S: Final = 1.0


def _last_mark(store: Store) -> tuple[int, bool]:
    marks = (_MARK.fullmatch(file.name) for file in store.scan("fences"))
    return max(((int(mark[1]), mark[2] == "up") for mark in marks if mark), default=(0, False))


def fence_mark(store: Store) -> str:
    """The URL of the file which says that the archive's cluster is fenced; empty if it isn't."""
    number, is_up = _last_mark(store)
    return store.url(f"fences/{number}-up") if is_up else ""


def _record(store: Store, is_up: bool) -> None:
    number, was_up = _last_mark(store)
    if is_up != was_up:
        store.put(f"fences/{number + 1}-{'up' if is_up else 'lifted'}", b"")


async def _is_fenced(client: Client) -> bool:
    return await (Fence(client, 0).has_rival() if await needs_alarm(client) else has_own_fence(client))


async def record_fences(client: Client, store: Store, status: Status) -> None:
    """Work until cancelled."""
    recorded = None
    while True:
        with suppress(KvClientError):  # the other jobs report a cluster that doesn't answer
            if status.catalog is not None and (is_up := await _is_fenced(client)) != recorded:
                await retry(status, "record of switches", partial(in_thread, partial(_record, store, is_up)))
                recorded = is_up
        await asyncio.sleep(_POLL_S)
