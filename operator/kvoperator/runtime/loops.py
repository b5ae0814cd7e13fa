"""The leader's reconcile loops: one per object, woken by events and timers."""

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from kvoperator.base.kind import Dependent, Kind, Tools
from kvoperator.clients.events import Event
from kvoperator.clients.kube import CLUSTERS, Manifest, ResourceType
from kvoperator.clients.scope import confined_to
from kvoperator.errors import KubeError, LeadershipLostError

__all__ = ["Key", "Runtime"]

logger = logging.getLogger(__name__)

Key = tuple[str, str]
"""Namespace and name."""

_RETRY_UNAVAILABLE_S: Final = 2.0
_RETRY_BUG_S: Final = 10.0
_DEADLINE_S: Final = 60.0
"""A pass is cancelled after this time, as when a member is slow with each of many requests. That is safe,
because the operator may be killed between any two steps. The next pass continues."""
_STUCK_S: Final = 2 * _DEADLINE_S
"""A pass that even ignores its cancellation shows a fault of the process."""


class _Loops:
    """One loop for each object. It runs passes from the object's first event until nothing is left to do."""

    def __init__(self, run: Callable[[Key], Awaitable[float | None]], *, spread_s: float = 0.0) -> None:
        self._run = run
        self._spread_s = spread_s
        self._wake_events: dict[Key, asyncio.Event] = {}
        self._tasks: dict[Key, asyncio.Task[None]] = {}

    def trigger(self, key: Key) -> None:
        """Start a pass, because the object has changed."""
        if key in self._wake_events:
            self._wake_events[key].set()
        else:
            self._wake_events[key] = asyncio.Event()
            self._tasks[key] = asyncio.create_task(self._run_loop(key))

    def trigger_all(self, namespace: str) -> None:
        for key, wake in self._wake_events.items():
            if key[0] == namespace:
                wake.set()

    async def stop(self) -> None:
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _run_loop(self, key: Key) -> None:
        wake = self._wake_events[key]
        try:
            await _wait(wake, random.random() * self._spread_s)
            while True:
                wake.clear()
                delay_s = await self._run(key)
                if delay_s is not None:
                    await _wait(wake, delay_s)
                elif not wake.is_set():
                    # Exit only if no event arrived during the pass: the object may have been recreated.
                    break
        finally:
            del self._wake_events[key], self._tasks[key]


async def _wait(wake: asyncio.Event, delay_s: float) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(delay_s):
            await wake.wait()


class Runtime:
    """The loops of all kinds."""

    def __init__(
        self, kinds: Sequence[Kind], tools: Tools, *, concurrency: int, on_lost: Callable[[str], None]
    ) -> None:
        self._kinds = kinds
        self._metrics = tools.metrics
        self._on_lost = on_lost
        self._running_since: dict[object, float] = {}
        self._cache = tools.cache
        self._events = tools.events
        self._reconcilers = {kind.resource: kind.make_reconciler(tools) for kind in kinds}
        self._dependents = {
            resource: reconciler
            for resource, reconciler in self._reconcilers.items()
            if isinstance(reconciler, Dependent)
        }
        self._queues = WeakValueDictionary[object, asyncio.Semaphore]()
        self._queue_slots = max(concurrency // 4, 1)
        # One team's slow objects leave some slots to the others.
        self._namespace_slots = max(concurrency - self._queue_slots, 1)
        self._loops = {
            # Each kind has its own slots, so that slow passes of one kind don't hold up the others.
            kind.resource: _Loops(
                partial(self._run_pass_safely, kind.resource, asyncio.Semaphore(concurrency)),
                spread_s=kind.spread_s,
            )
            for kind in kinds
        }

    def trigger(self, resource: ResourceType, key: Key) -> None:
        """Start a pass over an object, because something about it has changed."""
        self._loops[resource].trigger(key)

    def object_changed(self, resource: ResourceType, obj: Manifest) -> None:
        """Start a pass over the object itself, or over the objects that it belongs to."""
        metadata = obj["metadata"]
        labels = metadata.get("labels") or {}
        for kind in self._kinds:
            name = metadata["name"] if resource is kind.resource else labels.get(kind.label)
            for namespace in kind.other_namespaces(self._cache, resource, obj):
                self._loops[kind.resource].trigger_all(namespace)
            if name and metadata.get("namespace"):
                self.trigger(kind.resource, (metadata["namespace"], name))
            elif resource in kind.shared:
                self._loops[kind.resource].trigger_all(metadata["namespace"])

    async def stop(self) -> None:
        """End all loops, in the middle of their passes."""
        for loops in self._loops.values():
            await loops.stop()

    def oldest_pass_s(self) -> float:
        """Age of the longest running pass."""
        now_s = time.monotonic()
        return max((now_s - since for since in self._running_since.values()), default=0.0)

    @property
    def is_stuck(self) -> bool:
        return self.oldest_pass_s() > _STUCK_S

    async def _run_pass(self, resource: ResourceType, slots: asyncio.Semaphore, key: Key) -> float | None:
        queued_s = time.monotonic()
        queue = None
        if dependent := self._dependents.get(resource):
            queue = self._queues.setdefault(
                await dependent.queue_of(*key), asyncio.Semaphore(self._queue_slots)
            )
        share = self._queues.setdefault((resource, key[0]), asyncio.Semaphore(self._namespace_slots))
        async with queue or contextlib.nullcontext(), share, slots:
            self._running_since[slots, key] = started_s = time.monotonic()
            try:
                delay_s = await self._run_until_deadline(resource, key)
            finally:
                del self._running_since[slots, key]
        if resource is CLUSTERS:
            for other, dependent in self._dependents.items():
                for outdated in await dependent.outdated(*key):
                    self.trigger(other, outdated)
        # Back off under load: wait at least as long as this pass had to queue for a slot.
        return None if delay_s is None else max(delay_s, started_s - queued_s)

    async def _run_until_deadline(self, resource: ResourceType, key: Key) -> float | None:
        try:
            async with asyncio.timeout(_DEADLINE_S) as deadline:
                return await self._reconcilers[resource].run_pass(*key)
        except TimeoutError:
            if not deadline.expired():
                raise
        if obj := await self._cache.get(resource, *key):
            message = f"the operator did not finish within {_DEADLINE_S:.0f} s, and will continue later"
            await self._events.post(obj, Event(reason="DeadlineExceeded", message=message, is_warning=True))
        return _RETRY_BUG_S

    async def _run_pass_safely(
        self, resource: ResourceType, slots: asyncio.Semaphore, key: Key
    ) -> float | None:
        """Run a pass and handle its errors. An error must not end the loop: nothing would start it again."""
        try:
            with confined_to(key[0]):
                delay_s = await self._run_pass(resource, slots, key)
        except LeadershipLostError as error:
            self._on_lost(str(error))
            return _RETRY_BUG_S
        except KubeError as error:
            self._metrics.passes.labels("unavailable").inc()
            logger.warning(
                "reconciliation failed; will retry", extra={"object": "/".join(key), "error": str(error)}
            )
            return _RETRY_UNAVAILABLE_S
        except Exception:
            self._metrics.passes.labels("bug").inc()
            logger.exception(
                "reconciliation failed with an unexpected error", extra={"object": "/".join(key)}
            )
            return _RETRY_BUG_S
        self._metrics.passes.labels("done").inc()
        return delay_s
