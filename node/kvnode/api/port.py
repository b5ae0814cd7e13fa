"""The interface between the services and the transports.

A transport (``kvnode.rpc``) implements the calls; the services implement the methods.  Everything runs in the
event loop's thread.

A unary handler is a plain function that answers by callback, now or later, so that frequent requests need no
task or future.  Only ``KvService`` and renewals of leases are written that way; all other unary methods are
coroutines, and ``Gate.unary`` makes handlers from them.  A stream's handler is a coroutine.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

from kvnode.status import KvError, StatusCode

__all__ = [
    "REQUEST_OVERHEAD_BYTES",
    "Call",
    "Method",
    "PerMessageCall",
    "PerMessageHandler",
    "RpcError",
    "SendInParts",
    "StreamCall",
    "StreamHandler",
    "StreamMethod",
    "UnaryCall",
    "UnaryHandler",
    "UnaryMethod",
    "ask_to_reconnect",
    "sender_in_parts",
]

#: Room above --max-request-bytes for the message around a value (etcd's number).  The sum is the largest
#: message that a transport accepts, and the size above which a watch's events may be split.
REQUEST_OVERHEAD_BYTES = 512 * 1024


class RpcError(KvError):
    """Ends a call with exactly this status."""

    prefix = ""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(message)
        self.code = code  # type: ignore[misc]  # each error has its own


class Call(Protocol):
    """What is known about a call before its first message."""

    @property
    def metadata(self) -> Mapping[str, str]:
        """Text metadata by lower-case name; if a name repeats, the last value wins."""
        ...

    @property
    def peer(self) -> str:
        """The caller's address, for logs."""
        ...

    @property
    def common_name(self) -> str | None:
        """Subject common name of the caller's certificate, if the transport has verified one."""
        ...

    @property
    def deadline_s(self) -> float | None:
        """Seconds that the client still waits.  None means no limit."""
        ...

    @property
    def is_cancelled(self) -> bool:
        """Whether nobody waits for the answer any more."""
        ...


class UnaryCall(Call, Protocol):
    """One request and one answer: the handler must call either ``reply`` or ``fail``, once, or raise."""

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        """Send the answer.  A large one continues in ``rest``, because joining its parts would take long."""
        ...

    def fail(self, code: StatusCode, message: str) -> None: ...

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` if the call is cancelled before it is answered.

        That is when the client cancels, disconnects, or lets its deadline pass.  The callback runs at most
        once, in the event loop's thread.  If the call is already cancelled, it runs at once.  A call has only
        one callback; a later one replaces it.  After a cancellation, ``reply`` and ``fail`` are not needed
        and have no effect.
        """
        ...


class StreamCall(Call, Protocol):
    """Requests are read by iteration, responses are sent by ``write``; the stream ends with the handler.

    The handler is cancelled when the client disconnects.  It may raise ``KvError`` to end the stream with a
    status.
    """

    @property
    def is_local(self) -> bool:
        """Whether the client has dialled a loopback address or a Unix socket."""
        ...

    def __aiter__(self) -> AsyncIterator[bytes]: ...

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        """Send one message; wait while the client is too slow to take more.

        If many streams send messages with the same suffix, pass it as ``shared``: streams that wait then
        don't hold a copy each.
        """
        ...

    def try_write(self, payload: bytes, shared: bytes = b"") -> bool:
        """Send one message like ``write`` if that needs no waiting.  Return whether it was sent."""
        ...


#: Sends one message without holding all of it in memory.  The arguments are its first bytes, its total size,
#: and an iterator over the rest, which advances only as the client reads.  This completes a unary call.  If
#: it raises, the call can only be failed.
SendInParts = Callable[[bytes, int, AsyncIterator[bytes]], Awaitable[None]]


def sender_in_parts(call: Call) -> SendInParts | None:
    """Return the call's method ``send_in_parts``, which a transport need not have."""
    return getattr(call, "send_in_parts", None)


def ask_to_reconnect(call: Call) -> None:
    """Have the client make its next calls on a new connection, if the transport can ask for that."""
    if (retire := getattr(call, "retire_connection", None)) is not None:
        retire()


UnaryHandler = Callable[[bytes, UnaryCall], None]
StreamHandler = Callable[[StreamCall], Awaitable[None]]


class PerMessageCall(Call, Protocol):
    """A stream that no task serves."""

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` once the stream has ended, for any reason.  A stream has only one callback."""
        ...


#: Opens a stream whose messages are answered one by one, like unary calls; returns the handler for them.  It
#: may raise ``KvError`` to refuse the stream.
PerMessageHandler = Callable[[PerMessageCall], UnaryHandler]


class UnaryMethod(NamedTuple):
    """A unary method; ``path`` is HTTP/2's ``:path``, for example ``/etcdserverpb.KV/Put``."""

    path: str
    handler: UnaryHandler
    #: Returns the name of a call's client, for logs.
    client_of: Callable[[Call], str] | None = None


class StreamMethod(NamedTuple):
    """A method that streams requests, responses or both; a single request is a stream of one."""

    path: str
    handler: StreamHandler
    #: As in the labels of gRPC's metrics: ``server_stream`` or ``bidi_stream``.
    kind: str
    #: Serves the same method without a task, for transports that support it.  Some clients open a stream for
    #: each renewal of a lease, and this makes such a stream take 35 us instead of 70.
    per_message: PerMessageHandler | None = None


Method = UnaryMethod | StreamMethod
