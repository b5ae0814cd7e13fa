"""Keeps the phases of a rollback or an undelete on one history."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack, ExitStack
from typing import Any, TypeVar

from kvclient.client import Client
from kvclient.errors import KvClientError
from kvclient.pinned import pinned

from kvtools.backup.rollback.rounds import ReplacedError, can_reconnect, is_transient, status_of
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
            self._held = runner, runner.run(_connect(clients))
            self.start = self.run(lambda client: status_of(client, prefix))

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        try:
            if self._held is None:
                return session().run(work)
            runner, client = self._held
            return runner.run(work(client))
        except ReplacedError as error:
            raise CommandFailedError(str(error)) from None
        except KvClientError as error:
            if self._held is None or not is_transient(error):
                raise
            raise CommandFailedError(
                f"{error.text}. This cluster can't prove that it wasn't restored or replaced meanwhile."
                " If it wasn't, repeat the command"
            ) from None


async def _connect(stack: AsyncExitStack) -> Client:
    client = await stack.enter_async_context(session().client())
    return await stack.enter_async_context(pinned(client))
