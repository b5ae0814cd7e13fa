"""The clients of the chaos test, moving from one cluster to another, and watches that never reconnect."""

import asyncio
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from kvclient.aio import Client
from kvnode.pb import rpc_pb2
from kvtest.chaos.clients import LOCKERS, Load, change_of
from kvtest.chaos.history import History, WatchLog, now_ns
from kvtest.processes import MemberProcess

__all__ = ["MovingLoad", "failed_calls", "watch_one_stream"]

_HANDLED = re.compile(r'^grpc_server_handled_total\{(.*"etcdserverpb\.(?:KV|Lease)".*)\} ([1-9].*)$', re.M)
#: The answers to a compacted revision and to an expired lease are right, and so is the end of a stream.
_NO_FAILURE = re.compile(r'"(OK|OutOfRange|NotFound|Canceled)"')


class _Connection:
    """A client whose next calls go to the new cluster once it has moved."""

    def __init__(self, old: Client, new: Client) -> None:
        self.current, self.new = old, new

    def __getattr__(self, name: str) -> Any:
        return getattr(self.current, name)


class MovingLoad(Load):
    """Calls go to the old cluster at first. Watches use the new one as soon as it serves."""

    def __init__(
        self, history: History, old: Sequence[str], new: Sequence[str], seed: int, *, pause_s: float
    ) -> None:
        super().__init__(history, new, seed, pause_s=pause_s)
        self._old = list(old)
        self._staying: list[_Connection] = []

    def _connection(self, number: int) -> Any:
        first = number % len(self._old)
        old = Client([*self._old[first:], *self._old[:first]], timeout_s=5.0)
        self._clients.append(old)
        self._staying.append(_Connection(old, super()._connection(number)))
        return self._staying[-1]

    async def move(self, seconds: float) -> None:
        """Move one connection after another within this time."""
        self._chance.shuffle(self._staying)
        for connection in self._staying:
            await asyncio.sleep(seconds / len(self._staying))
            connection.current = connection.new
        # Whoever waits for the lock still has a watch on the old cluster.
        holds = len(self._history.holds) + LOCKERS + 1
        while len(self._history.holds) < holds:
            await asyncio.sleep(0.05)


async def watch_one_stream(member: MemberProcess, log: WatchLog) -> None:
    """Record all changes. Unlike a client's watch, this one doesn't hide the end of its stream.

    A thread reads it. The load's busy event loop would fall behind, which would look like the cluster's lag.
    """
    with grpc.insecure_channel(member.client_url.partition("://")[2]) as channel:
        create = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=log.start_revision)
        call = channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            rpc_pb2.WatchRequest.SerializeToString,
            rpc_pb2.WatchResponse.FromString,
        )(iter([rpc_pb2.WatchRequest(create_request=create)]), metadata=(("hasleader", "true"),))
        loop = asyncio.get_running_loop()

        def read() -> None:
            for response in call:
                if response.canceled:
                    return
                if events := [(event.kv.mod_revision, change_of(event)) for event in response.events]:
                    loop.call_soon_threadsafe(log.batches.append, (now_ns(), events))

        with ThreadPoolExecutor(1) as thread:
            try:
                await loop.run_in_executor(thread, read)
            finally:
                call.cancel()


def failed_calls(member: MemberProcess) -> list[str]:
    """The member's own count of failed calls. It includes those that a client has repeated."""
    counts = _HANDLED.findall(member.http_get("/metrics")[1])
    assert counts, "the member counts no calls"
    return [
        f"{member.name}: {count} of {labels}" for labels, count in counts if not _NO_FAILURE.search(labels)
    ]
