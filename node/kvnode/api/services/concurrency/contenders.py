"""Tells callers that queue for a lock or an election when it is their turn.

A queue consists of the keys under a prefix, and it is the turn of the client with the oldest key.  New keys
always get a higher revision, so the oldest key stays the oldest until it is deleted.  A member can therefore
decide from its own state whose turn it is.  Waiting needs neither polling nor the log.

All callers that wait under one prefix share one watch and one queue.  So a change under the prefix costs the
same, no matter how many callers wait.

A lock's name may be a prefix of every key in the store.  So a queue keeps only the oldest keys, and reads the
prefix again once they are gone.  Long keys are kept as hashes.  A queue is charged to the memory budget like
a watch of its first waiter.
"""

from __future__ import annotations

import asyncio
from functools import partial
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from typing import TYPE_CHECKING, Final

from kvnode.api.watches.catch_up import CatchUp
from kvnode.base.scheduler import Priority, Work, this_scheduler
from kvnode.base.steps import RECORDS_PER_STEP, Steps
from kvnode.mvcc.errors import CompactedError, UnloadedError
from kvnode.mvcc.view import StoreView
from kvnode.mvcc.watch import Watcher, WatchSpec
from kvnode.read.range_read import key_meta_at
from kvnode.server.memory.ledger import LIGHT_OWNER_DIVISOR
from kvnode.storage.keyspace import prefix_end

if TYPE_CHECKING:
    from kvnode.mvcc.events import EventBatch
    from kvnode.server.member import Member

__all__ = ["Contenders"]

#: The minimum limit on the keys that a queue caches.  The limit grows to two keys per waiting caller, or to
#: 1/``KEPT_ONE_IN`` of the keys under the prefix, if either is more.
FEW_KEYS: Final = 16
#: A long queue caches the oldest 1/64 of its keys, and rescans the prefix once they are all deleted.  On
#: average, that costs 4 bytes per key under the prefix, and 64 key reads per deletion.
KEPT_ONE_IN: Final = 64
#: The memory of a queue without its keys and its name, and of one key.
QUEUE_BYTES: Final = 3000
KEY_BYTES: Final = 300
#: While a snapshot replaces the state, a queue tries to read its keys this often.
RETRY_S: Final = 0.05


class Contenders:
    """All queues of one member; a queue exists only while somebody waits in it."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._catch_up = CatchUp(member)
        self._queues: dict[bytes, _Queue] = {}

    def __len__(self) -> int:
        """The number of queues."""
        return len(self._queues)

    async def turn(self, prefix: bytes, key: bytes, create_revision: int, client: bytes = b"") -> bool:
        """Wait until no key under ``prefix`` is older than ``key``.

        Local state must have reached ``create_revision``.

        Returns:
            False if the key that was created at this revision is deleted, so that its turn will never come.

        Raises:
            MemoryBudgetError: There is no room for another queue.
        """
        queue = self._queues.get(prefix)
        if queue is None:
            queue = self._queues[prefix] = _Queue(self._member, prefix, client)
            self._catch_up.stream_opened()
        waiter = queue.enter(key, create_revision)
        try:
            return await waiter
        finally:
            queue.leave(key, create_revision, waiter)
            if queue.is_idle:
                del self._queues[prefix]
                queue.close()
                self._catch_up.stream_closed()


class _Queue:
    """The keys under one prefix, and the callers who wait for theirs to become the oldest."""

    def __init__(self, member: Member, prefix: bytes, client: bytes) -> None:
        self._member = member
        watches = member.memory.watches
        owner = (client, "locks")
        self._charge = partial(watches.add_for, owner)
        #: How many keys are charged to the memory budget.
        self._charged_keys = FEW_KEYS
        self._base_bytes = QUEUE_BYTES + 2 * len(prefix)
        watches.take_for(owner, self._base_bytes + FEW_KEYS * KEY_BYTES, "wait for fewer locks at a time")
        self._prefix = prefix
        self._loop = asyncio.get_running_loop()
        #: Create revision of the oldest keys, and whether there may be newer ones.
        self._create_revisions: dict[bytes, int] = {}
        self._has_more = False
        #: A heap of (create revision, key).  Deleted keys are removed when they reach the front.
        self._order: list[tuple[int, bytes]] = []
        #: The callers that wait, by the create revision of their key, and by their key.
        self._waiters: dict[int, set[asyncio.Future[bool]]] = {}
        self._waiters_by_key: dict[bytes, dict[asyncio.Future[bool], int]] = {}
        #: None while the keys are being read.
        self._watcher: Watcher | None = None
        self._loading: Work | asyncio.TimerHandle = this_scheduler().start(self._load(), Priority.CLIENT)

    @property
    def is_idle(self) -> bool:
        return not self._waiters

    def enter(self, key: bytes, create_revision: int) -> asyncio.Future[bool]:
        """Return a future.  It gets True when it is the key's turn, or False if the key is deleted first."""
        waiter: asyncio.Future[bool] = self._loop.create_future()
        self._waiters.setdefault(create_revision, set()).add(waiter)
        self._waiters_by_key.setdefault(key, {})[waiter] = create_revision
        if self._watcher is not None:
            try:
                self._check_exists(key)
            except UnloadedError:
                self._reload()
            self._grant()
        return waiter

    def leave(self, key: bytes, create_revision: int, waiter: asyncio.Future[bool]) -> None:
        self._waiters[create_revision].remove(waiter)
        if not self._waiters[create_revision]:
            del self._waiters[create_revision]
        del self._waiters_by_key[key][waiter]
        if not self._waiters_by_key[key]:
            del self._waiters_by_key[key]

    def close(self) -> None:
        self._charge(-self._base_bytes - self._charged_keys * KEY_BYTES)
        self._loading.cancel()
        if self._watcher is not None:
            self._member.hub.cancel(self._watcher)

    # Called by the watch hub.

    def deliver(self, watcher: Watcher, revision: int, batch: EventBatch) -> bool:
        """Update the queue after changes under the prefix."""
        if watcher is not self._watcher:
            return True
        # A batch that is too large for memory only refers to its events on disk.  Rescan the prefix instead.
        if batch.versions is not None:
            self._reload()
            return True
        for event in batch.events:
            key = _key_or_digest(event.key)
            if event.is_deletion:
                self._create_revisions.pop(key, None)
                self._fail_waiters(event.key, event.mod_revision)
            elif key not in self._create_revisions and not self._has_more:
                self._has_more = len(self._create_revisions) >= self._max_keys()
                if not self._has_more:
                    self._create_revisions[key] = event.mod_revision
                    heappush(self._order, (event.mod_revision, key))
        self._grant()
        return True

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        """Load the keys again, because changes were missed."""
        if watcher is self._watcher:
            self._watcher = None
            self._reload()

    def _reload(self) -> None:
        if self._watcher is not None:
            self._loop.call_soon(self._member.hub.cancel, self._watcher)
        self._watcher = None
        self._loading = this_scheduler().start(self._load(), Priority.CLIENT)

    def _max_keys(self) -> int:
        # The memory charged for each waiting call covers two keys.
        return max(self._charged_keys, 2 * len(self._waiters))

    def _reserve_keys(self, count: int) -> None:
        """Reserve memory to keep more of a queue of ``count`` keys, up to a fraction of the free budget."""
        room_keys = self._member.memory.watches.room_bytes // LIGHT_OWNER_DIVISOR // KEY_BYTES
        more = max(0, min(count // KEPT_ONE_IN - self._charged_keys, room_keys))
        self._charged_keys += more
        self._charge(more * KEY_BYTES)

    def _load(self) -> Steps[None]:
        """Read the oldest keys at the current revision, then watch what comes after it."""
        self._create_revisions, self._order = {}, []
        start, end = self._prefix, prefix_end(self._prefix)
        oldest: list[tuple[int, bytes]] = []
        found = limit = 0
        with StoreView(self._member.applier.store) as view:
            while True:
                try:
                    store = view.check()
                    self._reserve_keys(0 if limit else store.index.count(self._prefix, end))
                except (CompactedError, UnloadedError):
                    self._loading = self._loop.call_later(RETRY_S, self._reload)
                    return
                versions, last = store.index.slice_at(start, end, view.revision, RECORDS_PER_STEP)
                oldest += [
                    (key_meta_at(store, key, packed)[0], _key_or_digest(key)) for key, packed in versions
                ]
                found += len(versions)
                del versions  # many queues may be loading
                # Set only once: if the limit grew, a dropped key could be older than a kept one.
                limit = limit or self._max_keys()
                if last is None or len(oldest) > 2 * limit:
                    oldest = sorted(oldest)[:limit]
                if last is None:
                    break
                start = last + b"\0"
                yield None
        self._order = oldest  # a sorted list is a heap
        self._has_more = found > len(oldest)
        self._create_revisions = {key: created for created, key in oldest}
        spec = WatchSpec(self._prefix, end or b"\0", start_revision=view.revision + 1, reads_disk=True)
        self._watcher = self._member.hub.create(spec, self)
        for key in self._waiters_by_key:
            self._check_exists(key)
        self._grant()

    def _check_exists(self, key: bytes) -> None:
        """Tell a key's waiters if it was deleted before now."""
        store = self._member.applier.store
        packed = store.index.at(key, store.current_revision)
        self._fail_waiters(key, key_meta_at(store, key, packed)[0] if packed else store.current_revision + 1)

    def _fail_waiters(self, key: bytes, revision: int) -> None:
        """Tell the waiters whose key was created before ``revision`` that it is gone."""
        for waiter, created in self._waiters_by_key.get(key, {}).items():
            if created < revision and not waiter.done():
                waiter.set_result(False)

    def _grant(self) -> None:
        order, created = self._order, self._create_revisions
        if len(order) > 2 * len(created) + FEW_KEYS:
            # Deleted keys are popped only from the front of the heap, so they pile up while one client holds
            # the lock for long.  Rebuild the heap without them.
            order[:] = [(revision, key) for key, revision in created.items()]
            heapify(order)
        while order and created.get(order[0][1]) != order[0][0]:
            heappop(order)
        if self._watcher is None:
            return
        if order:
            # Keys created in one transaction are equally old.
            for waiter in self._waiters.get(order[0][0], ()):
                if not waiter.done():
                    waiter.set_result(True)
        elif self._has_more:
            self._reload()


def _key_or_digest(key: bytes) -> bytes:
    return key if len(key) < 64 else blake2b(key).digest()
