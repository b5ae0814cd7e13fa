"""Wraps the services' methods, so that the audit log records each call."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

from kvnode.api.auth.token_wait import once_token_is_known
from kvnode.api.gate import Gate, token_of
from kvnode.api.port import (
    Call,
    Method,
    PerMessageCall,
    PerMessageHandler,
    SendInParts,
    StreamCall,
    StreamHandler,
    StreamMethod,
    UnaryCall,
    UnaryHandler,
    UnaryMethod,
    sender_in_parts,
)
from kvnode.api.wrapped_call import WrappedCall
from kvnode.logs.audit import HEADER_BYTES, AuditLog, AuditRecord
from kvnode.status import KvError, StatusCode

__all__ = ["AuditLogFullError", "audited"]


class AuditLogFullError(KvError):
    """The audit log has no room for a record of the request."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "audit log is full"


def audited(gate: Gate, log: AuditLog, method: Method) -> Method:
    """Return the method, wrapped so that ``log`` records each call."""
    if isinstance(method, UnaryMethod):
        return method._replace(handler=_unary(gate, log, method.path, method.handler))
    if method.per_message is not None:
        method = method._replace(per_message=_per_message(gate, log, method.path, method.per_message))
    return method._replace(handler=_stream(gate, log, method))


def _user_of(gate: Gate, call: Call) -> str | None:
    """Return the user of a call; None while auth is off, or if the call has no valid credentials."""
    try:
        caller = gate.caller(call)
    except KvError:
        return None
    return caller.user if caller is not None else None


def _record(
    gate: Gate, path: str, call: Call, event: str, request: bytes = b"", code: StatusCode | None = None
) -> AuditRecord:
    return AuditRecord(
        time.time(),
        _user_of(gate, call),
        call.common_name,
        call.peer,
        path,
        event,
        request,
        None,
        code.name if code is not None else None,
        b"",
    )


def _record_opening(gate: Gate, log: AuditLog, path: str, call: Call) -> None:
    # The record names the user, and this member may not know yet whose token it is.
    once_token_is_known(gate, call, lambda: log.put(_record(gate, path, call, "stream")))


def _unary(gate: Gate, log: AuditLog, path: str, handler: UnaryHandler) -> UnaryHandler:
    def serve(payload: bytes, call: UnaryCall) -> None:
        if log.admits():
            handler(payload, _AuditedCall(gate, log, path, payload, call))
        else:
            call.fail(AuditLogFullError.code, AuditLogFullError().message)

    return serve


def _stream(gate: Gate, log: AuditLog, method: StreamMethod) -> StreamHandler:
    path = method.path

    async def serve(call: StreamCall) -> None:
        if not log.admits():
            raise AuditLogFullError
        _record_opening(gate, log, path, call)
        try:
            # This is a stream of unary requests, such as lease renewals.  Only its opening is recorded.
            await method.handler(call if method.per_message else _AuditedStream(gate, log, path, call))
        except KvError as error:
            log.put(_record(gate, path, call, "stream", code=error.code))
            raise

    return serve


def _per_message(
    gate: Gate, log: AuditLog, path: str, open_per_message: PerMessageHandler
) -> PerMessageHandler:
    def open_audited(call: PerMessageCall) -> UnaryHandler:
        if not log.admits():
            raise AuditLogFullError
        try:
            handler = open_per_message(call)
        except KvError as error:
            log.put(_record(gate, path, call, "stream", code=error.code))
            raise
        _record_opening(gate, log, path, call)
        return handler

    return open_audited


class _AuditedCall(WrappedCall[UnaryCall]):
    """A unary call that is recorded when it ends, no matter how."""

    __slots__ = ("_begun_s", "_callback", "_clock_s", "_gate", "_is_logged", "_log", "_path",
                 "_payload", "_user")  # fmt: skip

    def __init__(self, gate: Gate, log: AuditLog, path: str, payload: bytes, call: UnaryCall) -> None:
        self._gate = gate
        self._log = log
        self._path = path
        self._payload = payload
        super().__init__(call)
        self._callback: Callable[[], object] | None = None
        self._is_logged = False
        self._begun_s = time.time()
        self._clock_s = time.perf_counter()
        # Look this up now, because the call may invalidate its own token.
        self._user = _user_of(gate, call)
        call.on_cancel(self._cancelled)

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        self._log_call(StatusCode.OK, payload[:HEADER_BYTES])
        self._call.reply(payload, rest)

    @property
    def send_in_parts(self) -> SendInParts | None:
        send = sender_in_parts(self._call)
        return None if send is None else partial(self._send_in_parts, send)

    async def _send_in_parts(
        self, send: SendInParts, head: bytes, size_bytes: int, rest: AsyncIterator[bytes]
    ) -> None:
        self._log_call(StatusCode.OK, head[:HEADER_BYTES])
        await send(head, size_bytes, rest)

    def fail(self, code: StatusCode, message: str) -> None:
        self._log_call(code, b"")
        self._call.fail(code, message)

    def on_cancel(self, callback: Callable[[], object]) -> None:
        if self._call.is_cancelled:
            callback()
        else:
            self._callback = callback

    def _cancelled(self) -> None:
        # The request may still take effect, but nobody waits for the result.
        self._log_call(StatusCode.CANCELLED, b"")
        if self._callback is not None:
            self._callback()

    def _log_call(self, code: StatusCode, answer: bytes) -> None:
        if self._is_logged:
            return
        self._is_logged = True
        user = self._user
        if user is None and token_of(self._call) is not None:
            # The member may have learned of the token only after the call began.
            user = _user_of(self._gate, self._call)
        self._log.put(
            AuditRecord(
                self._begun_s,
                user,
                self._call.common_name,
                self._call.peer,
                self._path,
                "call",
                self._payload,
                time.perf_counter() - self._clock_s,
                code.name,
                answer,
            )
        )


class _AuditedStream(WrappedCall[StreamCall]):
    """A stream whose requests are recorded as they arrive."""

    __slots__ = ("_gate", "_log", "_path")

    def __init__(self, gate: Gate, log: AuditLog, path: str, call: StreamCall) -> None:
        self._gate = gate
        self._log = log
        self._path = path
        super().__init__(call)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async for payload in self._call:
            self._log.put(_record(self._gate, self._path, self._call, "message", payload))
            yield payload

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        await self._call.write(payload, shared)

    @property
    def is_local(self) -> bool:
        return self._call.is_local

    def try_write(self, payload: bytes, shared: bytes = b"") -> bool:
        return self._call.try_write(payload, shared)

    @property
    def send_in_parts(self) -> SendInParts | None:
        return sender_in_parts(self._call)
