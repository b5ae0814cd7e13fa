"""Keeps the phases of a rollback or an undelete on one history."""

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
    """Runs each phase with a client.  If the cluster can't prove its history, all share one connection."""

    def __init__(self, prefix: bytes, stack: ExitStack) -> None:
        self._held: tuple[asyncio.Runner, Client] | None = None
        #: Where the cluster was before the first phase.
        self.start = self.run(lambda client: status_of(client, prefix))
        if not can_reconnect(self.start):
            runner, clients = stack.enter_context(asyncio.Runner()), AsyncExitStack()
            stack.callback(lambda: runner.run(clients.aclose()))
            self._held = runner, runner.run(_connect(clients, prefix))
            self.start = self.run(lambda client: status_of(client, prefix))

    def refuse_proxy(self) -> None:
        """etcd's proxy continues even watches on the next server, and doesn't pass the history's calls on."""
        if self._held is not None and not self.run(member_ids):
            raise CommandFailedError(
                "the endpoint is etcd's gRPC proxy, which hides whether the cluster is restored or replaced"
                " meanwhile. Nothing was written. Give --endpoints the members' own addresses"
            )

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        try:
            if self._held is None:
                return session().run(work)
            runner, client = self._held
            return runner.run(work(client))
        except BackupError as error:
            raise CommandFailedError(str(error)) from None
        except KvClientError as error:
            if self._held is None or not is_transient(error):
                raise
            raise CommandFailedError(
                f"{error.text}. This cluster can't prove that it wasn't restored or replaced meanwhile."
                " If it wasn't, repeat the command"
            ) from None


async def _connect(stack: AsyncExitStack, prefix: bytes) -> Client:
    client = await stack.enter_async_context(session().client())
    one = await stack.enter_async_context(pinned(client))
    # A load balancer keeps the connection when its server goes, but ends the streams.  That ends `one`.
    watcher = await stack.enter_async_context(one.watch(prefix_range(prefix).key, no_puts=True))
    stack.callback(asyncio.create_task(_read_to_end(watcher)).cancel)
    return one


async def _read_to_end(watcher: Watcher) -> None:
    with suppress(KvClientError):
        async for _ in watcher:
            pass
