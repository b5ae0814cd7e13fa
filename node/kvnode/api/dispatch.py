"""Passes a call to its handler, and turns a unary handler's errors into gRPC statuses.

While auth is on, a unary call takes these steps first.  A stream takes only step 1.

1. If its token may be newer than this member's state, the member catches up (see ``auth.token_wait``).
2. A large request is authenticated before it is parsed, because parsing may take tens of milliseconds.
3. If the method's policy asks for it, the member catches up to see whether the credentials are still valid.

While auth seems to be off, only a change that can't be checked when it is applied takes step 3.

One wrapper does all this, because each extra wrapper would add a function call to every request.
"""

from __future__ import annotations

from functools import lru_cache, partial

from google.protobuf.message import DecodeError

from kvnode.api.auth.login_hold import LoginAwaitedError
from kvnode.api.auth.token_wait import catch_up, is_token_ahead, needs_confirmation, wait_for_token
from kvnode.api.errors import retryable_if_overloaded
from kvnode.api.gate import ANONYMOUS_BYTES, Gate
from kvnode.api.policy import Token
from kvnode.api.port import Method, StreamCall, StreamHandler, UnaryCall, UnaryHandler, UnaryMethod
from kvnode.status import KvError, StatusCode

__all__ = ["dispatched"]


def dispatched(gate: Gate, method: Method, token: Token) -> Method:
    """Return the method with its handlers wrapped."""
    if isinstance(method, UnaryMethod):
        return method._replace(handler=_unary(gate, token, method.handler), client_of=gate.client_of)
    if token is not Token.LOCAL:
        raise ValueError(f"{method.path} is a stream, whose token can't be confirmed")
    per_message = method.per_message
    if per_message is not None:
        # Cached, because all streams share one handler.  A wrapper per stream would leave a reference cycle.
        wrap = lru_cache(maxsize=1)(partial(_unary, gate, token))
        method = method._replace(per_message=lambda call: wrap(per_message(call)))
    return method._replace(handler=_stream(gate, method.handler))


def _unary(gate: Gate, token: Token, handler: UnaryHandler) -> UnaryHandler:
    member = gate.member
    is_admin = token is not Token.LOCAL
    is_unchecked_later = token is Token.CONFIRMED_WITH_ROLES

    def caught_up(payload: bytes, call: UnaryCall, error: KvError | None) -> None:
        if error is None:
            serve(payload, call, has_caught_up=True)
        else:
            call.fail(error.code, error.message)

    def serve(payload: bytes, call: UnaryCall, *, has_caught_up: bool = False) -> None:
        try:
            if gate.applier.auth.is_enabled:
                if not has_caught_up and is_token_ahead(gate, call):
                    catch_up(gate, call, partial(caught_up, payload, call), is_urgent=is_admin)
                    return
                if len(payload) > ANONYMOUS_BYTES:
                    gate.caller(call)  # raises without valid credentials
                if is_admin and not has_caught_up and needs_confirmation(call, token):
                    gate.check_service(call)
                    member.consensus.linearizable(partial(caught_up, payload, call), is_urgent=True)
                    return
            elif gate.awaits_login and not call.common_name:
                raise LoginAwaitedError
            elif is_unchecked_later and not has_caught_up:
                gate.check_service(call)
                member.consensus.linearizable(partial(caught_up, payload, call), is_urgent=True)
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
        if gate.awaits_login and not (gate.applier.auth.is_enabled or call.common_name):
            raise LoginAwaitedError
        if is_token_ahead(gate, call):
            await retryable_if_overloaded(wait_for_token(gate, call))
        await handler(call)

    return serve
