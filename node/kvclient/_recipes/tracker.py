"""Keeps the `State` of a prefix up to date, for the sync and async `View`.

A watch without events doesn't prove that nothing has changed: its member may be frozen or lagging.  So the
tracker regularly gets the store's revision with a linearizable read, and waits for the watch to reach it.  If
no such check succeeds for ``stale_after_s``, the state is marked as stale.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final

from kvnode.backoff import Backoff
from kvnode.pb import kv_pb2
from kvnode.status import StatusCode

from kvclient._base.arguments import check_seconds
from kvclient._base.receipt_keys import RECEIPTS, is_hidden_receipt
from kvclient._base.tasks import first_of, in_background
from kvclient._recipes.one_stream import OneStream
from kvclient._recipes.state import State
from kvclient._services.client import BaseClient
from kvclient._services.watch import WatchBatch, Watcher
from kvclient._transport.retry import is_temporary
from kvclient.errors import ClientClosedError, CompactedError, KvClientError, as_client_error, without_frames
from kvclient.keys import KeyRange, as_bytes, as_text, prefix
from kvclient.records import Record, Row, record_of, rows_of

__all__ = ["STALE_AFTER_S", "Tracker"]

logger = logging.getLogger(__name__)

STALE_AFTER_S: Final = 10.0
# Checks per ``stale_after_s``.  With several, an election or one lost answer doesn't make the state stale.
_CHECKS_PER_PERIOD: Final = 4
# How often a progress request is retried. etcd ignores these requests while the watch is behind.
_PROGRESS_RETRY_S: Final = 0.25
# Values may be large, so the first page has few keys.  Later pages grow, up to about `_PAGE_BYTES`.
_FIRST_PAGE_KEYS: Final = 64
_MAX_PAGE_KEYS: Final = 2000
_PAGE_BYTES: Final = 4 << 20
# Other tasks run after this many keys of a page.
_CONVERTED_KEYS: Final = 250
# `history` returns at most this many states.
_MAX_HISTORY: Final = 1000


class Tracker:
    """Reads a prefix, watches it, and reads it again whenever the watch breaks.

    Any thread may read ``state`` and ``error``.  Given an initial ``state``, `start` never fails.
    """

    def __init__(
        self, client: BaseClient, start: str | bytes, stale_after_s: float, state: State | None = None
    ) -> None:
        check_seconds("stale_after_s", stale_after_s)
        if stale_after_s < 1:
            raise ValueError(f"stale_after_s must be at least 1 second, not {stale_after_s}")
        self._client = client
        self._prefix = as_bytes(start)
        self._keys = prefix(start)
        self._stale_after_s = stale_after_s
        self.state = State(is_stale=True) if state is None else state._after((), state.revision, True)
        self.error: KvClientError | None = None
        #: The cause of ``error`` if the problem is local, such as a missing certificate file.
        self._local_error: Exception | None = None
        self.is_closed = False
        self._changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._stale_timer: asyncio.TimerHandle | None = None
        #: Since the first of these revisions, the keys have changed only in the second, if at all.
        self._last_step = (0, 0)

    async def start(self) -> None:
        """Return when there is a state."""
        if self._task is None:
            self._task = in_background(self._run())
            self._client._connections.releases.at_close.add(self.close)
        is_first = not self.state.revision
        try:
            await self._wait_until(lambda state: not state.is_stale or bool(state.revision and self.error))
        except BaseException:
            # Close only if the first start fails.  On a restart, other threads may be using the view.
            if is_first:
                await self.close()
            raise
        if not self.state.revision:
            raise self._local_error or self.error or ClientClosedError

    async def close(self) -> None:
        self._end()
        if self._task is not None and not self._task.done():
            self._task.cancel()
            await asyncio.wait([self._task])

    def close_soon(self) -> None:
        """Like `close`.  Any thread may call this, and so may the garbage collector."""
        if self._task is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def has_changed_at_most_once(self, since_revision: int) -> bool:
        """Whether that is certain.  Any thread may call this."""
        return since_revision >= self._last_step[0]

    async def history(self, since_revision: int, until_revision: int) -> list[State] | None:
        """Return the keys at one revision, and after each change up to another, unless that is compacted.

        Return None if the cluster doesn't answer in time.
        """
        with suppress(KvClientError, TimeoutError):
            async with asyncio.timeout(self._client._connections.timeout_s):
                while since_revision < until_revision:
                    try:
                        return await first_of(self._replay(since_revision, until_revision), self._closed())
                    except CompactedError as error:
                        since_revision = max(error.compact_revision or 0, since_revision + 1)
                return []
        return None

    async def _closed(self) -> list[State]:
        await self._wait_until(lambda _: False)
        raise ClientClosedError

    async def _replay(self, since_revision: int, until_revision: int) -> list[State]:
        # The watch is read first, because only its error says how far the history is compacted.
        events: list[kv_pb2.Event] = []
        async with self._client.watch_batches(
            self._keys, start_revision=since_revision + 1, timeout_s=_PROGRESS_RETRY_S
        ) as watcher:
            while watcher.next_revision <= until_revision:
                try:
                    if (batch := await anext(watcher, None)) is None:
                        raise ClientClosedError
                    events += batch.events
                except TimeoutError:
                    await watcher.request_progress()
        states = deque([await self._read(since_revision)], _MAX_HISTORY)
        for revision, same in groupby(events, lambda event: event.kv.mod_revision):
            if revision <= until_revision:
                states.append(states[-1]._after(self._writes(same), revision, False))
        return list(states)

    async def wait(
        self, condition: Callable[[State], object], timeout_s: float | None = None
    ) -> State | None:
        """Return the state once it meets the condition, or None once the tracker is closed."""

        def is_met(state: State) -> object:
            if not (result := condition(state)) and self._local_error:
                raise without_frames(self._local_error)
            return result

        return await self._wait_until(is_met, timeout_s)

    async def news(self, seen: State | None, *, raises: bool = True) -> State | None:
        """Wait for a state that differs from ``seen``.  Return None once the tracker is closed."""
        return await (self.wait if raises else self._wait_until)(lambda state: state._differs_from(seen))

    async def _wait_until(
        self, condition: Callable[[State], object], timeout_s: float | None = None
    ) -> State | None:
        try:
            async with asyncio.timeout(timeout_s):
                while not self.is_closed:
                    if condition(self.state):
                        return self.state
                    await self._changed.wait()
        except TimeoutError:
            raise TimeoutError("the view did not meet the condition within timeout_s") from None
        return None

    async def _run(self) -> None:
        now = asyncio.get_running_loop().time
        backoff = Backoff(0.05, 2)
        deadline_s = now() + self._client._connections.timeout_s
        try:
            while not self.is_closed:
                try:
                    await self._read_and_follow()
                    return  # The client was closed.
                except ClientClosedError:
                    return
                except Exception as error:
                    if self.error is None:
                        backoff.reset()
                    self.error = as_client_error(without_frames(error))
                    self._local_error = None if error is self.error else error
                    is_retryable = is_temporary(self.error) or isinstance(error, CompactedError)
                    if not self.state.revision and (not is_retryable or now() >= deadline_s):
                        return
                self._publish(self.state)
                await asyncio.sleep(backoff.take_s())
        finally:
            self._end()

    async def _read_and_follow(self) -> None:
        """Read all keys, and then apply the watch's events until it fails.

        The keys are read in pages, and a restore from backup between two pages would mix two histories.  A
        restore also breaks the watch's stream, so the watch is opened first to detect one.  Its events are
        buffered until the read is complete.
        """
        watcher = OneStream(self._client._connections, self._keys)
        pending: list[WatchBatch] = []
        base_revision = 0

        def apply_pending() -> None:
            while base_revision and pending:
                self._apply(pending.pop(0), base_revision)

        def take(batch: WatchBatch) -> None:
            pending.append(batch)
            apply_pending()

        async def read_and_check() -> None:
            nonlocal base_revision
            state = await self._read()
            base_revision = state.revision
            self._last_step = base_revision, base_revision
            self._publish_fresh(state, asyncio.get_running_loop().time())
            apply_pending()
            while True:
                await asyncio.sleep(self._stale_after_s / _CHECKS_PER_PERIOD)
                await self._check_freshness(watcher)

        async with watcher:
            await first_of(watcher.follow(take), read_and_check())

    async def _read(self, revision: int = 0) -> State:
        limit = _FIRST_PAGE_KEYS
        page = await self._client.range(self._keys, limit=limit, revision=revision)
        state = State(None, revision or page.header.revision)
        while page.more:
            rest = KeyRange(page.kvs[-1].key + b"\0", self._keys.range_end)
            limit = min(4 * limit, _MAX_PAGE_KEYS, limit * _PAGE_BYTES // page.ByteSize() + 1)
            # The member reads the next page while this one is converted.
            following = in_background(self._client.range(rest, limit=limit, revision=state.revision))
            try:
                for at in range(0, len(page.kvs), _CONVERTED_KEYS):
                    await asyncio.sleep(0)
                    self._load(state, page.kvs[at : at + _CONVERTED_KEYS])
                page = await following
            finally:
                following.cancel()
        self._load(state, page.kvs)
        return state

    def _load(self, state: State, pairs: Sequence[kv_pb2.KeyValue]) -> None:
        rows = rows_of(pairs)
        if RECEIPTS.encode() in b"".join([row[0] for row in rows]):
            rows = rows_of(filter(self._is_visible, pairs))
        state._load(self._names_of(rows), rows)

    def _apply(self, batch: WatchBatch, base_revision: int) -> None:
        events = [event for event in batch.events if event.kv.mod_revision > base_revision]
        revision = batch.events[-1].kv.mod_revision if batch.events else batch.revision
        if events:
            is_one_step = events[0].kv.mod_revision == revision
            self._last_step = self._last_step[1] if is_one_step else revision, revision
        self._publish(
            self.state._after(self._writes(events), max(revision, base_revision), self.state.is_stale)
        )

    def _writes(self, events: Iterable[kv_pb2.Event]) -> Iterator[tuple[str, Record | None]]:
        events = [event for event in events if self._is_visible(event.kv)]
        rows = rows_of([event.kv for event in events])
        for event, name, row in zip(events, self._names_of(rows), rows, strict=True):
            yield name, None if event.type == kv_pb2.Event.DELETE else record_of(row)

    async def _check_freshness(self, watcher: Watcher) -> None:
        """Confirm the state, or raise if the keys must be read again."""
        now = asyncio.get_running_loop().time
        connections = self._client._connections
        asked_s = now()
        try:
            newest = (await self._client.range(self._keys.key, count_only=True)).header.revision
        except KvClientError as error:
            self.error = without_frames(error)
            return
        last_progress_s = now()
        while (reached := self.state.revision) < newest:
            await watcher.request_progress()
            with suppress(TimeoutError):
                await self.wait(lambda state: state.revision >= newest, _PROGRESS_RETRY_S)
            if self.is_closed:
                raise ClientClosedError
            if self.state.revision > reached:
                last_progress_s = now()
            elif now() > last_progress_s + connections.timeout_s:
                connections.avoid(watcher.endpoint)
                text = "the watch gets no more changes"
                raise KvClientError(text, code=StatusCode.UNAVAILABLE, endpoint=watcher.endpoint)
        if now() < asked_s + self._stale_after_s:
            self._publish_fresh(self.state, asked_s)

    def _publish_fresh(self, state: State, as_of_s: float) -> None:
        """Publish the state as fresh.  It turns stale ``stale_after_s`` after ``as_of_s``."""
        if self._stale_timer is not None:
            self._stale_timer.cancel()
        self._stale_timer = asyncio.get_running_loop().call_at(
            as_of_s + self._stale_after_s, self._mark_stale
        )
        self.error = self._local_error = None
        self._publish(state._after((), state.revision, False))

    def _mark_stale(self) -> None:
        reason = self.error or f"no confirmation for {self._stale_after_s:g} s"
        logger.warning("the view of %r is stale: %s", as_text(self._prefix), str(reason))
        self._publish(self.state._after((), self.state.revision, True))

    def _end(self) -> None:
        if self._stale_timer is not None:
            self._stale_timer.cancel()
        self._client._connections.releases.at_close.discard(self.close)
        self.is_closed = True
        self._publish(self.state._after((), self.state.revision, True))

    def _publish(self, state: State) -> None:
        self.state = state
        self._changed.set()
        self._changed.clear()

    def _is_visible(self, pair: kv_pb2.KeyValue) -> bool:
        return not is_hidden_receipt(pair.key, self._prefix)

    def _names_of(self, rows: list[Row]) -> list[str]:
        start = len(self._prefix)
        return [row[0][start:].decode("utf-8", "surrogateescape") for row in rows]
