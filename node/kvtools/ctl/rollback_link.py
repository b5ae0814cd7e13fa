"""The connection to the cluster for the phases of a rollback: read, compare, write and verify.

If the cluster is restored from a backup between two phases, its revision numbers refer to different data, and
the rollback's plan is invalid.  This module makes sure that such a restore is detected.
"""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, ExitStack, suppress
from typing import Any, TypeVar

from kvclient._services.client import Client
from kvclient._services.pinned import pinned
from kvclient._services.watch import Watcher
from kvclient.errors import KvClientError
from kvclient.keys import prefix as prefix_range

from kvtools.backup.rollback.rounds import can_reconnect, is_transient, status_of
from kvtools.changes.continuity import member_ids
from kvtools.changes.errors import BackupError
from kvtools.ctl.session import CommandFailedError, session

__all__ = ["Link"]

T = TypeVar("T")


class Link:
    """Runs each phase with a client.

    If the cluster reports history and term IDs, they reveal a restore, so each phase can use a new
    connection.  Other clusters, such as etcd, don't report them.  All phases then share one pinned client,
    which fails instead of reconnecting.
    """

    def __init__(self, prefix: bytes, stack: ExitStack) -> None:
        self._pinned: tuple[asyncio.Runner, Client] | None = None
        #: The cluster's history and revision before the first phase.
        self.start = self.run(lambda client: status_of(client, prefix))
        if not can_reconnect(self.start):
            runner = stack.enter_context(asyncio.Runner())
            clients = AsyncExitStack()
            stack.callback(lambda: runner.run(clients.aclose()))
            self._pinned = runner, runner.run(_connect(clients, prefix))
            self.start = self.run(lambda client: status_of(client, prefix))

    def refuse_proxy(self) -> None:
        """Fail if the endpoint is etcd's gRPC proxy, behind which a restore can't be detected.

        The proxy lacks the History service, which reports the history ID.  A pinned client doesn't help
        either, because the proxy moves watches to another server without ending them.
        """
        if self._pinned is not None and not self.run(member_ids):
            raise CommandFailedError(
                "the endpoint is etcd's gRPC proxy, which hides whether the cluster is restored or replaced"
                " meanwhile. Nothing was written. Give --endpoints the members' own addresses"
            )

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        try:
            if self._pinned is None:
                return session().run(work)
            runner, client = self._pinned
            return runner.run(work(client))
        except BackupError as error:
            raise CommandFailedError(str(error)) from None
        except KvClientError as error:
            if self._pinned is None or not is_transient(error):
                raise
            raise CommandFailedError(
                f"{error.text}. This cluster can't verify that it wasn't restored or replaced meanwhile."
                " If it wasn't, repeat the command"
            ) from None


async def _connect(stack: AsyncExitStack, prefix: bytes) -> Client:
    client = await stack.enter_async_context(session().client())
    pinned_client = await stack.enter_async_context(pinned(client))
    # A load balancer keeps the connection open when its backend dies, but ends the streams.  This watch
    # notices that, and makes the pinned client fail.
    watcher = await stack.enter_async_context(pinned_client.watch(prefix_range(prefix).key, no_puts=True))
    stack.callback(asyncio.create_task(_read_to_end(watcher)).cancel)
    return pinned_client


async def _read_to_end(watcher: Watcher) -> None:
    with suppress(KvClientError):
        async for _ in watcher:
            pass
