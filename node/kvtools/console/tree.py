"""Lists the keys as a tree that is split at ``/``, and reports changes to it."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from itertools import groupby
from typing import Final

from kvclient._services.watch import Watcher
from kvclient.errors import CompactedError, KvClientError
from kvclient.keys import prefix_end
from kvnode.pb import kv_pb2
from kvnode.status import StatusCode

from kvtools.console.messages import Answers, Json, from_wire, pace, to_wire
from kvtools.console.store import Cursor, Store

__all__ = ["changes", "child_of", "children", "folder"]

_MAX_ROWS: Final = 1000
_PAGE_KEYS: Final = 200
_MAX_CHANGES: Final = 200
_REPORT_EVERY_S: Final = 0.3


def child_of(parent: bytes, key: bytes) -> tuple[bytes, bool]:
    """Return the entry of ``parent`` that is or contains ``key``, and whether it is a folder."""
    slash = key.find(b"/", len(parent))
    return (key, False) if slash < 0 else (key[: slash + 1], True)


async def children(store: Store, parent: bytes, start: bytes = b"") -> AsyncIterator[list[Json]]:
    """Yield the entries of a folder.  A subfolder costs one request, however many keys it has."""
    cursor = Cursor(store, parent)
    limit = _PAGE_KEYS
    while page := await cursor.read(start, limit):
        rows: list[Json] = []
        for (key, is_folder), records in groupby(page.kvs, lambda record: child_of(parent, record.key)):
            rows.append({"key": to_wire(key), "is_folder": is_folder, "count": len(list(records))})
        if is_folder:
            # The last subfolder may have more keys beyond this page, so its count is unknown.
            rows[-1]["count"] = None
        yield rows
        start = prefix_end(key) if is_folder else key + b"\x00"
        # If one subfolder filled the whole page, the next subfolder is probably large too.  Request only one
        # key, which is enough to learn its name.
        limit = 1 if is_folder and len(rows) == 1 else _PAGE_KEYS


async def folder(store: Store, key: bytes, start: bytes = b"", limit: int = 100) -> Answers:
    """Stream one page of a folder's entries to the browser.

    The rows are sent as they are found, followed by the key at which the next page starts.  The key counts of
    large subfolders come last, because each needs a separate request.
    """
    rows_left = min(max(limit, 1), _MAX_ROWS)
    next_key = None
    uncounted: list[str] = []
    found: list[Json] = []
    total = 0
    is_due = pace()
    async for rows in children(store, key, start):
        found += rows[:rows_left]
        if is_due():
            yield {"rows": found}
            found = []
        uncounted += [row["key"] for row in rows[:rows_left] if row["count"] is None]
        total += sum(row["count"] or 0 for row in rows[:rows_left])
        if len(rows) > rows_left:
            next_key = rows[rows_left]["key"]
            break
        rows_left -= len(rows)
    yield {"rows": found, "next": next_key}
    counts: list[tuple[str, int]] = []
    for name in uncounted:
        counts.append((name, await store.count(from_wire(name))))
        total += counts[-1][1]
        if is_due() or name == uncounted[-1]:
            yield {"counts": counts}
            counts = []
    if not key:
        # Reuse the sum if it covers all keys, because etcd scans every key to count them.
        yield {"total": await store.count(key) if start or next_key else total}


async def changes(store: Store) -> Answers:
    """Answer once the watch has started, then a few times a second with the latest changes.

    If events are compacted or too large to receive, the watch restarts and reports a gap.
    """
    while True:
        has_started = False
        try:
            async with aclosing(_watched(store)) as reports:
                async for report in reports:
                    has_started = True
                    yield report
            return
        except KvClientError as error:
            # The deletion of a large folder is one message, which may be larger than the client accepts.
            is_gap = isinstance(error, CompactedError) or error.code is StatusCode.RESOURCE_EXHAUSTED
            if not (has_started and is_gap):
                raise


async def _watched(store: Store) -> Answers:
    latest: deque[Json] = deque(maxlen=_MAX_CHANGES)

    async def collect(watcher: Watcher) -> None:
        async for batch in watcher:
            for event in batch.events[-_MAX_CHANGES:]:
                is_put = event.type == kv_pb2.Event.PUT
                kind = "deleted" if not is_put else "created" if event.kv.version == 1 else "changed"
                latest.append({"key": to_wire(event.kv.key), "kind": kind, "revision": event.kv.mod_revision})

    async with AsyncExitStack() as stack:
        tasks = []
        for part in store.readable:
            watcher = await stack.enter_async_context(store.client.watch(part, require_leader=False))
            tasks.append(asyncio.create_task(collect(watcher)))
            stack.callback(tasks[-1].cancel)
        yield {"changes": [], "has_gap": True}
        while tasks:
            ended, _ = await asyncio.wait(tasks, timeout=_REPORT_EVERY_S)
            if ended:
                await asyncio.gather(*ended)
                return
            if latest:
                report = {"changes": list(latest), "has_gap": len(latest) == _MAX_CHANGES}
                latest.clear()
                yield report
