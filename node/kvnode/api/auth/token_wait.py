"""Decides when a member must catch up with the log before it checks a call's credentials.

A client may log in at one member and send its next call to another, which has not applied the login yet.  A
token contains the log index at which it was issued.  If that is above the member's applied index, the member
catches up with a ReadIndex round and then checks the token.  It doesn't wait for the token's own index, so a
forged token with a huge index costs only that one round.

The member also catches up if a signed token looks revoked, because the token may have been issued for a new
password that is not applied here yet.  And a member that was away may have to fetch a simple token from the
others (``server.cluster.token_sharing``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from kvnode.api.gate import Gate, token_of
from kvnode.api.policy import Token
from kvnode.api.port import Call
from kvnode.server.core.outcomes import resolver
from kvnode.status import KvError

__all__ = ["catch_up", "is_token_ahead", "needs_confirmation", "once_token_is_known", "wait_for_token"]


def is_token_ahead(gate: Gate, call: Call) -> bool:
    """Whether auth is on and the call has a token that this member may not know yet."""
    if not gate.applier.auth.is_enabled:
        return False
    token = token_of(call)
    if token is None:
        return False
    tokens, applier = gate.member.tokens, gate.applier
    return (
        tokens.index_of(token) > applier.applied_index
        or tokens.is_revoked(token, applier.auth)
        or tokens.may_lack(token)
    )


def catch_up(gate: Gate, call: Call, done: Callable[[KvError | None], None], *, is_urgent: bool) -> None:
    """Call ``done(None)`` once this member can judge the call's token."""
    gate.member.consensus.linearizable(partial(_after_read, gate, call, done), is_urgent=is_urgent)


async def wait_for_token(gate: Gate, call: Call) -> None:
    """Wait until this member can judge the call's token; raises ``KvError``."""
    await gate.member.consensus.confirm_linearizable()
    fetched: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    _after_read(gate, call, resolver(fetched), None)
    await fetched


def _after_read(
    gate: Gate, call: Call, done: Callable[[KvError | None], None], error: KvError | None
) -> None:
    token = token_of(call)
    if error is None and token is not None and gate.member.tokens.may_lack(token):
        gate.member.token_sharing.after_fetch(done)
    else:
        done(error)


def once_token_is_known(gate: Gate, call: Call, then: Callable[[], None]) -> None:
    """Call ``then`` at once, or after a ReadIndex round if the call's token may not be known here yet."""
    if is_token_ahead(gate, call):
        catch_up(gate, call, lambda _: then(), is_urgent=False)
    else:
        then()


def needs_confirmation(call: Call, policy: Token) -> bool:
    """Whether a method's policy makes this member catch up even for credentials that it knows."""
    if token_of(call) is not None:
        return policy is not Token.LOCAL
    return policy is Token.CONFIRMED_WITH_ROLES and bool(call.common_name)
