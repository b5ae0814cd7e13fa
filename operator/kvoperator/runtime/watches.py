"""Keeps kopf's watches running, and makes up for events that they miss.

kopf exits after most watch errors. It doesn't report objects that were deleted while a watch was interrupted,
and after Kubernetes was restored from a backup it waits for a resourceVersion that no longer exists. So the
objects are also relisted periodically, and kopf is restarted if it has missed changes.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Any, Final

import kopf

from kvoperator.clients.cache import Cache
from kvoperator.clients.login import Configuration
from kvoperator.errors import KubeError
from kvoperator.runtime.handlers import make_registry

__all__ = ["Watches"]

logger = logging.getLogger(__name__)

_RESTART_S: Final = 2.0
_DELIVERY_S: Final = 5.0
"""How long kopf has to deliver a change that a relist has found, before it is restarted."""
_RELIST_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Watches:
    cache: Cache
    configuration: Configuration
    identity: str
    on_start: Callable[[], None]
    """Called after each start of kopf, which replaces the signal handlers."""

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            if namespaces := await self._relist():
                async with AsyncExitStack() as sessions:
                    await self._run_kopf(namespaces, sessions)
            await asyncio.sleep(_RESTART_S)

    async def _relist(self) -> set[str | None]:
        """Relist all objects, and return the readable namespaces. Watching any other would make kopf exit."""
        self.cache.was_interrupted.clear()
        feeds = self.cache.handled
        for (resource, _), feed in feeds.items():
            try:
                await feed.relist()
            except KubeError as error:
                logger.warning("list failed", extra={"type": resource.plural, "error": str(error)})
            except Exception:
                logger.exception("list failed with an unexpected error", extra={"type": resource.plural})
        refused = {namespace for (_, namespace), feed in feeds.items() if not feed.is_complete}
        return {namespace for _, namespace in feeds} - refused

    async def _run_kopf(self, namespaces: set[str | None], sessions: AsyncExitStack) -> None:
        for feed in self.cache.handled.values():
            feed.begin_watch()
        # `kopf.operator` would end by cancelling all tasks that started after it, including the operator's.
        roots = await kopf.spawn_tasks(
            registry=make_registry(self.cache, self.configuration, sessions),
            settings=kopf.OperatorSettings(),
            standalone=True,
            clusterwide=None in namespaces,
            namespaces=[namespace for namespace in namespaces if namespace],
            # kopf's default identity contains the user's name, but in a pod the user ID may have none.
            identity=self.identity,  # type: ignore[arg-type]  # a NewType of str that kopf keeps to itself
        )
        self.on_start()
        tasks = [*roots, asyncio.create_task(self._wait_until_restart_needed(namespaces))]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await _stop(tasks)
            # When one watch fails, kopf leaks the tasks of the other watches, so cancel them here. Stop the
            # root tasks first, which gives new watch tasks time to start. Cancelling one before it has
            # started would cause a "coroutine was never awaited" warning.
            await _stop([task for task in asyncio.all_tasks() if task.get_name().startswith("watcher for ")])

    async def _wait_until_restart_needed(self, namespaces: set[str | None]) -> None:
        """Return when kopf must start again."""
        feeds = [feed for (_, namespace), feed in self.cache.handled.items() if namespace in namespaces]
        await asyncio.sleep(_DELIVERY_S)
        while await self._relist() == namespaces:
            await asyncio.sleep(_DELIVERY_S)
            if any(feed.has_missed_events for feed in feeds):
                logger.warning("kopf has missed changes; will start it again")
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(_RELIST_S):
                    await self.cache.was_interrupted.wait()


async def _stop(tasks: Sequence[asyncio.Future[Any]]) -> None:
    for task in tasks:
        task.cancel()
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception):
            logger.warning("kopf failed; will start it again", extra={"error": repr(result)})
