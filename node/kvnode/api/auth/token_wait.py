"""Authenticates callers before large requests are read, and waits for tokens that are not known here yet.

It also answers unary calls whose handler raises ``KvError``.

A client may log in at one member and continue at another that has not applied the login yet.  That member
then waits for the token instead of refusing it.  The token says at which log index it was made, and the
quorum knows whether the log is that long.  So an invented token costs one round of the quorum and no more.
So does a signed token that seems revoked, because its password may be newer than this member's.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial

from google.protobuf.message import DecodeError

from kvnode.api.errors import retryable_if_overloaded
from kvnode.api.gate import ANONYMOUS_BYTES, Gate, token_of
from kvnode.api.policy import Token
from kvnode.api.port import Call, Method, StreamCall, StreamHandler, UnaryCall, UnaryHandler, UnaryMethod
from kvnode.status import KvError, StatusCode

__all__ = ["once_token_is_known", "refusal_of", "waiting_for_token"]


def waiting_for_token(gate: Gate, method: Method, token: Token) -> Method:
    """Return the method with these checks in front; while auth is off, they only read a flag.

    The wrapper also turns a unary handler's ``KvError`` or ``DecodeError`` into a gRPC error.
    """
    if isinstance(method, UnaryMethod):
        return method._replace(handler=_unary(gate, token, method.handler), client_of=gate.client_of)
    if token is not Token.LOCAL:
        raise ValueError(f"{method.path} is a stream, whose token can't be confirmed")
    series = method.series
    if series is not None:
        # All streams share one handler.  A wrapper for each would leave a cycle behind.
        wrap = lru_cache(maxsize=1)(partial(_unary, gate, token))
        method = method._replace(series=lambda call: wrap(series(call)))
    return method._replace(handler=_stream(gate, method.handler))


def _is_ahead(gate: Gate, call: Call) -> bool:
    """Whether auth is on and the call has a token that this member may not know yet."""
    if not gate.applier.auth.is_enabled:
        return False
    token = token_of(call)
    if token is None:
        return False
    tokens, applier = gate.member.tokens, gate.applier
    return tokens.index_of(token) > applier.applied_index or tokens.is_revoked(token, applier.auth)


def once_token_is_known(gate: Gate, call: Call, then: Callable[[], None]) -> None:
    """Call ``then`` at once, or after a round of the quorum if the call's token may not be known here yet."""
    if _is_ahead(gate, call):
        gate.member.consensus.linearizable(lambda _: then())
    else:
        then()


async def refusal_of(gate: Gate, call: Call) -> KvError | None:
    """Return why a caller is not accepted, or None if it is accepted or auth is off."""
    try:
        if _is_ahead(gate, call):
            await gate.member.consensus.confirm_linearizable()
        gate.caller(call)
    except KvError as error:
        return error.without_frames()
    return None


def _unary(gate: Gate, token: Token, handler: UnaryHandler) -> UnaryHandler:
    member = gate.member
    is_checked_only_here = token is Token.CONFIRMED_WITH_ROLES
    administers = token is not Token.LOCAL

    def needs_round(call: UnaryCall) -> bool:
        return token_of(call) is not None or (is_checked_only_here and bool(call.common_name))

    def confirmed(payload: bytes, call: UnaryCall, error: KvError | None) -> None:
        if error is None:
            serve(payload, call, is_token_known=True)
        else:
            call.fail(error.code, error.message)

    def serve(payload: bytes, call: UnaryCall, *, is_token_known: bool = False) -> None:
        try:
            if gate.applier.auth.is_enabled:
                if not is_token_known and _is_ahead(gate, call):
                    member.consensus.linearizable(partial(confirmed, payload, call), is_urgent=administers)
                    return
                if len(payload) > ANONYMOUS_BYTES:
                    gate.caller(call)
                if administers and not is_token_known and needs_round(call):
                    gate.check_service(call)
                    member.consensus.linearizable(partial(confirmed, payload, call), is_urgent=True)
                    return
            handler(payload, call)
        except DecodeError as error:
            # grpc-go's text
            call.fail(StatusCode.INTERNAL, f"grpc: error unmarshalling request: {error}")
        except KvError as error:
            gate.reject(call, len(payload), error.without_frames())

    return serve


def _stream(gate: Gate, handler: StreamHandler) -> StreamHandler:
    async def serve(call: StreamCall) -> None:
        if _is_ahead(gate, call):
            await retryable_if_overloaded(gate.member.consensus.confirm_linearizable())
        await handler(call)

    return serve
