"""The loads with which ``readers.py`` measures."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from kvnode.pb import rpc_pb2 as pb
from kvtest.processes import MemberProcess
from load import Connection, LoadError, closed_loop, connect

__all__ = ["KEY_COUNT", "FanOut", "Requests", "Updates", "connected", "get", "put", "watch"]

KV = "/etcdserverpb.KV/"
_VALUE = b"v" * 256
_LEASE = b"l" * 400
#: The keys that puts and updates write in turn.
KEY_COUNT = 2000
#: A stream's queue has 128 places. With more watches, one put would make some of them fall behind.
_WATCHES_PER_STREAM = 100
_TIMEOUT_S = 30.0
_GET = pb.RangeRequest(key=b"key-0").SerializeToString()


@contextlib.asynccontextmanager
async def connected(members: Sequence[MemberProcess], each: int) -> AsyncIterator[list[Connection]]:
    """Open ``each`` connections to every member. In the list, the members take turns."""
    opened: list[Connection] = []
    try:
        for member in [*members] * each:
            opened += await connect(member.client_url.removeprefix("http://"))
        yield opened
    finally:
        for connection in opened:
            connection.close()


class Requests:
    """Requests of one kind, from clients that each wait for their answer."""

    def __init__(self, method: str, request: Callable[[int], bytes]) -> None:
        self._method = method
        self._request = request
        self.done = 0

    async def run(self, opened: list[Connection], **limits: float) -> None:
        """``limits`` are those of `closed_loop`."""
        await closed_loop(
            opened, KV + self._method, self._request, on_answer=self._answered, timeout_s=_TIMEOUT_S, **limits
        )

    def _answered(self, number: int, answer: bytes) -> None:
        self.done += 1


def put() -> Requests:
    return Requests(
        "Put", lambda n: pb.PutRequest(key=b"key-%d" % (n % KEY_COUNT), value=_VALUE).SerializeToString()
    )


def get() -> Requests:
    """Linearizable reads of the first key that `put` writes."""
    return Requests("Range", lambda _: _GET)


class Updates(Requests):
    """Renewals of Leases, with the transaction that a kube-apiserver sends for an update."""

    def __init__(self) -> None:
        super().__init__("Txn", self._update)
        self._revisions = [0] * KEY_COUNT

    def _update(self, number: int) -> bytes:
        key = b"/registry/leases/kube-node-lease/node-%06d" % (number % KEY_COUNT)
        return pb.TxnRequest(
            compare=[
                {"key": key, "target": pb.Compare.MOD, "mod_revision": self._revisions[number % KEY_COUNT]}
            ],
            success=[{"request_put": {"key": key, "value": _LEASE}}],
            failure=[{"request_range": {"key": key}}],
        ).SerializeToString()

    def _answered(self, number: int, answer: bytes) -> None:
        self.done += 1
        response = pb.TxnResponse.FromString(answer)
        self._revisions[number % KEY_COUNT] = (
            response.header.revision
            if response.succeeded
            else response.responses[0].response_range.kvs[0].mod_revision
        )


async def watch(
    connection: Connection, count: int, on_events: Callable[[], None], key: bytes, range_end: bytes = b""
) -> None:
    """Create ``count`` watches on one stream, and call ``on_events`` for each answer that has events."""
    created = asyncio.Event()

    def received(message: bytes) -> None:
        nonlocal count
        if len(message) > len(_VALUE):  # parsing each would make the client slower than the members
            on_events()
        elif (response := pb.WatchResponse.FromString(message)).created and not response.canceled:
            count -= 1
            if not count:
                created.set()

    request = pb.WatchRequest(create_request={"key": key, "range_end": range_end}).SerializeToString()
    stream = connection.call("/etcdserverpb.Watch/Watch", request, lambda *_: None, received)
    for _ in range(count - 1):
        stream.send(request)
    await _in_time(created.wait(), "watches were not created")


class FanOut:
    """A key with many watches. It is written again when all have its event, so an answer is one event."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._watches = 0
        self._awaited = 0
        self._all_arrived = asyncio.Event()
        self.done = 0

    async def watch(self, connections: Sequence[Connection], count: int) -> None:
        """Spread ``count`` watches over the connections."""
        streams = [*connections] * (count // _WATCHES_PER_STREAM // len(connections))
        self._watches = _WATCHES_PER_STREAM * len(streams)
        await asyncio.gather(*(watch(one, _WATCHES_PER_STREAM, self._received, self._key) for one in streams))

    async def run(self, writer: Connection, duration_s: float) -> None:
        request = pb.PutRequest(key=self._key, value=_VALUE).SerializeToString()
        putting, loop = Requests("Put", lambda _: request), asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        while loop.time() < end_s:
            self._awaited += self._watches
            self._all_arrived.clear()
            await putting.run([writer], clients=1, total=1)
            await _in_time(self._all_arrived.wait(), "events did not arrive")

    def _received(self) -> None:
        self.done += 1
        if self.done == self._awaited:
            self._all_arrived.set()


async def _in_time(waiting: Awaitable[object], problem: str) -> None:
    try:
        await asyncio.wait_for(waiting, _TIMEOUT_S)
    except TimeoutError:
        raise LoadError(f"{problem} within {_TIMEOUT_S:g} s") from None
