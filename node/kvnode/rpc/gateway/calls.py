"""Calls whose messages are JSON: ``UnaryCall`` and ``StreamCall`` of ``api.port``, over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final, Protocol, TypeVar

from kvnode.api.port import RpcError
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.base.turn import Turn
from kvnode.rpc.gateway.routes import MessageTypes
from kvnode.rpc.json.pieces import Parts
from kvnode.rpc.json.reader import MAX_VALUES, JsonError, read_message
from kvnode.rpc.json.splitter import JsonSplitter
from kvnode.rpc.json.writer import write_message
from kvnode.rpc.stats import MethodStats, RpcStats
from kvnode.server.memory.client_budget import Account
from kvnode.status import KvError, StatusCode

__all__ = [
    "LARGE_BYTES",
    "Converter",
    "JsonCall",
    "JsonStreamCall",
    "RequestLimits",
    "UnaryJsonCall",
    "Wire",
    "in_thread_if_large",
    "read_payload",
    "read_requests",
    "stream_line",
]

ArgumentT = TypeVar("ArgumentT")
ResultT = TypeVar("ResultT")

#: Larger messages are converted in a thread, so that heartbeats don't wait for them: 16 KiB of empty objects
#: take 10 ms.
LARGE_BYTES: Final = 16 * 1024
#: Converting a message and framing it for a WebSocket needs this many times its size in memory.
CONVERSION_FACTOR: Final = 8
#: Messages up to this size, enough for one large value, are converted even if the memory budget is used up.
#: Only one is converted at a time.
UNCHARGED_BYTES: Final = 2 * 2**20
#: Only one thread, because the event loop may have to wait 5 ms for the GIL for every thread that computes.
_json_thread: Final = ThreadPoolExecutor(1, "kvnode-json")


class RequestLimits:
    """How large a caller's requests may be."""

    __slots__ = ("body_bytes", "message_bytes", "refusal", "values")

    def __init__(self, message_bytes: int, refusal: KvError | None = None, *, txn_ops: int = 0) -> None:
        #: A caller that fails authentication gets lower limits, and this error if it exceeds them.  None for
        #: all other callers.
        self.refusal = refusal
        #: Limit on the protobuf message, as in every transport.
        self.message_bytes = message_bytes
        #: Limit on the JSON, where base64 makes bytes a third longer, and names and spaces need room.
        self.body_bytes = 2 * message_bytes
        #: Limit on the JSON's values.  Each operation of a transaction's three lists has fewer than 16.
        self.values = max(MAX_VALUES, 3 * 16 * txn_ops)

    def check(self, size_bytes: int) -> None:
        """Raise ``KvError`` for a message that is too large."""
        if size_bytes > self.message_bytes:
            raise self.error(size_bytes)

    def error(self, size_bytes: int) -> KvError:
        """Return the error for a message or a body that is too large."""
        return self.refusal or RpcError(
            StatusCode.RESOURCE_EXHAUSTED,
            f"grpc: received message larger than max ({size_bytes} vs. {self.message_bytes})",
        )


class JsonCall:
    """A call's metadata, peer and deadline, taken from its HTTP request."""

    __slots__ = ("_deadline_s", "is_cancelled", "metadata", "peer")

    def __init__(self, metadata: Mapping[str, str], peer: str, timeout_s: float | None) -> None:
        self.metadata = metadata
        self.peer = peer
        self.is_cancelled = False
        now_s = asyncio.get_running_loop().time()
        self._deadline_s = now_s + timeout_s if timeout_s is not None else None

    @property
    def common_name(self) -> str | None:
        """None, because certificates don't identify callers who send JSON (etcd's rule)."""
        return None

    @property
    def deadline_s(self) -> float | None:
        if self._deadline_s is None:
            return None
        return max(0.0, self._deadline_s - asyncio.get_running_loop().time())


class UnaryJsonCall(AwaitedCall):
    """A unary call whose answer stays in its parts, because joining them would double its memory."""

    def __init__(self, call: JsonCall) -> None:
        super().__init__(call)
        self._json_call = call
        self.parts = Parts(())

    def give_up(self, error: KvError) -> None:
        """Fail the call, and stop its work as if the client had left."""
        if not self.answer.done():
            self.fail(error.code, error.message)
            self._json_call.is_cancelled = True
            self._on_cancel()

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        if not self.answer.done():
            self.parts = Parts((payload, *rest))
            self.answer.set_result(b"")


class Wire(Protocol):
    """Carries the JSON of a stream."""

    async def read(self) -> bytes:
        """Return the next bytes of the request stream; empty at its end."""
        ...

    def keep(self, size_bytes: int) -> None:
        """Keep charging for ``size_bytes`` of data that was read but is still in memory."""
        ...

    def hold_answer(self, size_bytes: int) -> None:
        """Set how much memory is charged for an answer.  Replaces the previous amount."""
        ...

    async def write(self, chunk: bytes) -> None:
        """Send a line; wait while the client is too slow to take more."""
        ...

    def try_write(self, chunk: bytes) -> bool:
        """Send a line if that needs no waiting.  Return whether it was sent."""
        ...


async def read_requests(
    wire: Wire, types: MessageTypes, limits: RequestLimits, turn: Turn
) -> AsyncIterator[bytes]:
    """Yield the requests of a stream, serialized, as they arrive; raises ``KvError``."""
    splitter = JsonSplitter()
    read = partial(read_payload, types, limits)
    is_end = False
    last_request_bytes = 0
    try:
        while not is_end:
            data = await wire.read()
            is_end = not data
            # Run this at least once, because the splitter must also see the end.
            for at in range(0, len(data) or 1, LARGE_BYTES):
                for value in splitter.feed(data[at : at + LARGE_BYTES]):
                    payload = await in_thread_if_large(len(value), read, value)
                    limits.check(len(payload))
                    # The last request stays in memory: as JSON, serialized, and parsed.
                    last_request_bytes = 3 * len(value)
                    wire.keep(len(data) + last_request_bytes)
                    yield payload
                    # Let other tasks run: one piece may hold thousands of requests.
                    await turn.next()
                if splitter.held_bytes > limits.body_bytes:
                    raise limits.error(splitter.held_bytes)
                await turn.next()
            wire.keep(splitter.held_bytes + len(data) + last_request_bytes)
    except JsonError as error:
        raise RpcError(StatusCode.INVALID_ARGUMENT, f"Failed to decode request: {error}") from error


def read_payload(types: MessageTypes, limits: RequestLimits, body: bytes) -> bytes:
    """Convert the JSON ``body`` into a serialized message; raises ``JsonError``."""
    return read_message(body, types.request(), limits.values).SerializeToString()


class Converter:
    """Converts answers to JSON in one piece.  Large ones take turns, because each needs much memory."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._lock = asyncio.Lock()

    async def send(self, wire: Wire, convert: Callable[[bytes], bytes], parts: Sequence[bytes]) -> None:
        """Write the JSON of a serialized message; raises ``MemoryBudgetError``."""
        size_bytes = sum(map(len, parts))
        if size_bytes <= LARGE_BYTES:
            await wire.write(convert(b"".join(parts)))
            return
        wire.hold_answer(size_bytes)
        try:
            async with self._lock:
                needed_bytes = CONVERSION_FACTOR * size_bytes if size_bytes > UNCHARGED_BYTES else 0
                if needed_bytes:
                    self._account.take(needed_bytes, "ask for less at a time, use gRPC")
                try:
                    text = await in_thread_if_large(
                        size_bytes, lambda chunks: convert(b"".join(chunks)), parts
                    )
                finally:
                    self._account.add(-needed_bytes)
            wire.hold_answer(size_bytes + len(text))
            await wire.write(text)
        finally:
            wire.hold_answer(0)


class JsonStreamCall(JsonCall):
    """A call with a stream of requests, and a stream of answers as lines of JSON."""

    __slots__ = ("_all_stats", "_converter", "_requests", "_stats", "_types", "_wire", "is_local")

    def __init__(
        self,
        metadata: Mapping[str, str],
        peer: str,
        timeout_s: float | None,
        *,
        is_local: bool,
        requests: AsyncIterator[bytes],
        wire: Wire,
        converter: Converter,
        types: MessageTypes,
        all_stats: RpcStats,
        stats: MethodStats,
    ) -> None:
        super().__init__(metadata, peer, timeout_s)
        self.is_local = is_local
        self._requests = requests
        self._wire = wire
        self._converter = converter
        self._types = types
        self._all_stats = all_stats
        self._stats = stats

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for payload in self._requests:
            self._stats.received += 1
            self._all_stats.received_bytes += len(payload)
            yield payload

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        self._stats.sent += 1
        self._all_stats.sent_bytes += len(payload) + len(shared)
        # In one piece, because some clients expect a whole message in each chunk.
        await self._converter.send(self._wire, self._line, (payload, shared))

    def try_write(self, payload: bytes, shared: bytes = b"") -> bool:
        size_bytes = len(payload) + len(shared)
        if size_bytes > LARGE_BYTES or not self._wire.try_write(self._line(payload + shared)):
            return False
        self._stats.sent += 1
        self._all_stats.sent_bytes += size_bytes
        return True

    def _line(self, payload: bytes) -> bytes:
        result = write_message(self._types.response.FromString(payload))
        return stream_line("result", result)


def stream_line(name: str, value: str) -> bytes:
    """Return one line of a stream: an object with a single member, whose JSON is ``value``.

    As in Go's library, characters that HTML could take for markup are escaped, but only in streams.
    """
    return f'{{"{name}":{value.translate(_MARKUP)}}}\n'.encode()


_MARKUP = str.maketrans(
    {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
)


async def in_thread_if_large(
    size_bytes: int, work: Callable[[ArgumentT], ResultT], argument: ArgumentT
) -> ResultT:
    """Return the result of ``work``, which runs in a thread if the data are large."""
    if size_bytes <= LARGE_BYTES:
        return work(argument)
    return await asyncio.get_running_loop().run_in_executor(_json_thread, work, argument)
