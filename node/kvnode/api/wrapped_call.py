"""Wrappers around a transport's call: a base class, and a call whose answer can be awaited."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Generic, TypeVar

from kvnode.api.port import Call, RpcError, UnaryHandler, ask_to_reconnect
from kvnode.server.unexpected import unexpected
from kvnode.status import StatusCode

__all__ = ["AwaitedCall", "WrappedCall"]

#: The parts of an answer above this size are joined in a thread.  Joining takes 2 ms per MiB, and doesn't
#: need the GIL.
THREAD_BYTES: Final = 4 * 2**20

_Wrapped = TypeVar("_Wrapped", bound=Call)


class WrappedCall(Generic[_Wrapped]):
    """Has the properties of the wrapped call."""

    __slots__ = ("_call",)

    def __init__(self, call: _Wrapped) -> None:
        self._call = call

    @property
    def metadata(self) -> Mapping[str, str]:
        return self._call.metadata

    @property
    def peer(self) -> str:
        return self._call.peer

    @property
    def common_name(self) -> str | None:
        return self._call.common_name

    @property
    def deadline_s(self) -> float | None:
        return self._call.deadline_s

    @property
    def is_cancelled(self) -> bool:
        return self._call.is_cancelled

    def retire_connection(self) -> None:
        ask_to_reconnect(self._call)


class AwaitedCall(WrappedCall[Call]):
    """A unary call whose answer a coroutine awaits; cancelling the coroutine cancels the call."""

    def __init__(self, call: Call) -> None:
        super().__init__(call)
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self.answer.add_done_callback(self._ended)
        self._on_cancel: Callable[[], object] = lambda: None

    @property
    def is_cancelled(self) -> bool:
        return self._call.is_cancelled or self.answer.cancelled()

    async def invoke(self, handler: UnaryHandler, payload: bytes) -> bytes:
        """Make the call and return its answer."""
        handler(payload, self)
        return await self.answer

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        if sum(map(len, rest)) > THREAD_BYTES:
            joining = asyncio.get_running_loop().run_in_executor(None, b"".join, (payload, *rest))
            joining.add_done_callback(self._joined)
        elif not self.answer.done():
            self.answer.set_result(b"".join((payload, *rest)))

    def _joined(self, joining: asyncio.Future[bytes]) -> None:
        try:
            self.reply(joining.result())
        except Exception as error:
            refusal = unexpected(error, "a large answer")
            self.fail(refusal.code, refusal.message)

    def fail(self, code: StatusCode, message: str) -> None:
        if not self.answer.done():
            self.answer.set_exception(RpcError(code, message))
            # Mark the exception as retrieved, or asyncio logs it if the coroutine was just cancelled.
            self.answer.exception()

    def on_cancel(self, callback: Callable[[], object]) -> None:
        if self.answer.cancelled():
            callback()
        else:
            self._on_cancel = callback

    def _ended(self, answer: asyncio.Future[bytes]) -> None:
        if answer.cancelled():
            self._on_cancel()
