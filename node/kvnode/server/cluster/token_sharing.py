"""Keeps a simple token valid on all members while it is in use on one.

A member sees only its own clients use a token, and forgets all tokens at a restart.  So it copies those of
the others before it serves, and again several times in each TTL.  Otherwise a client that a rollout moves to
another member would be refused, and some libraries then end their watches.

No wall clock is involved.  A member makes a linearizable read several times in each TTL, and every login that
it applies afterwards is younger than that read.  A member that was away can't tell a login's age.  It drops
the token, and fetches it from the others if it is still valid.  A call that brings it waits for that.
"""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvnode.base.patience import at_least_election_timeout
from kvnode.config.node import NodeConfig
from kvnode.server.auth.tokens import SimpleTokens
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.outcomes import tell
from kvnode.server.core.state import State
from kvnode.server.polling import wait_for_event
from kvnode.server.ports import PeerTransport
from kvnode.server.unexpected import unexpected
from kvnode.status import KvError

__all__ = ["TokenSharing"]

_CALL: Final = "tokens"
_ROUNDS_PER_TTL: Final = 5
#: Also with a long TTL, the members must know which tokens are in use, or they would evict those.
_LONGEST_ROUND_S: Final = 60.0
#: Pause after a read that failed.
_RETRY_S: Final = 0.1
#: Tokens in one answer, which then has about 200 kB.
_PAGE: Final = 2000
#: A frozen peer delays a start by this time.
_TIMEOUT_S: Final = 2.0
#: While users change, a peer's answer can be outdated when it arrives.
_OUTDATED_ANSWERS: Final = 3


class TokenSharing:
    """One member's part.  With signed tokens, it does nothing."""

    def __init__(
        self, config: NodeConfig, consensus: Consensus, state: State, transport: PeerTransport, calls: Calls
    ) -> None:
        self._timeout_s = at_least_election_timeout(_TIMEOUT_S, config.election_timeout_ms)
        self._consensus = consensus
        self._member_id = consensus.node.member_id
        self._state = state
        self._transport = transport
        self._tokens = state.tokens if isinstance(state.tokens, SimpleTokens) else None
        self._round_s = min(config.auth_token_ttl_s / _ROUNDS_PER_TTL, _LONGEST_ROUND_S)
        if self._tokens is not None:
            self._tokens.in_streams = state.stream_tokens.values
        #: The calls that wait for a fetch.  The event is set while there are any.
        self._waiting: list[Callable[[KvError | None], None]] = []
        self._is_awaited = asyncio.Event()
        calls.serve(_CALL, self._answer, needs_leader=False)

    async def keep_sharing(self) -> None:
        while self._tokens is not None:
            await asyncio.sleep(self._round_s)
            self._tokens.use_those_of_streams()
            await self.copy()

    async def keep_up(self) -> None:
        """Keep the age of new logins known, and fetch the tokens that were dropped."""
        while (tokens := self._tokens) is not None:
            waiting, self._waiting = self._waiting, []
            self._is_awaited.clear()
            try:
                await self._catch_up(tokens)
                pause_s = self._round_s
            except KvError:
                pause_s = _RETRY_S
            finally:
                for done in waiting:
                    tell(done, None, unexpected)
            await wait_for_event(self._is_awaited, pause_s)

    def after_fetch(self, done: Callable[[KvError | None], None]) -> None:
        """Try to fetch the tokens that were dropped, and then call ``done``."""
        self._waiting.append(done)
        self._is_awaited.set()

    async def _catch_up(self, tokens: SimpleTokens) -> None:
        begun_s = asyncio.get_running_loop().time()
        await self._consensus.confirm_linearizable()
        tokens.caught_up_s = begun_s
        if gaps := tokens.gaps:
            await self.copy()
            tokens.gaps -= gaps

    async def copy(self) -> None:
        """Copy the tokens of all members that answer."""
        applier, tokens = self._state.applier, self._tokens
        if tokens is not None and applier.auth.is_enabled:
            peers = [peer for peer in applier.membership.members if peer != self._member_id]
            await asyncio.gather(*(self._copy_from(peer, tokens) for peer in peers))

    async def _copy_from(self, peer: int, tokens: SimpleTokens) -> None:
        last, outdated = "", 0
        with suppress(KvError):  # The peer is down, or too old for this call.
            while outdated < _OUTDATED_ANSWERS:
                # Lifetimes count from the request, or copying back and forth would lengthen them.
                asked_s = asyncio.get_running_loop().time()
                revision, page = json.loads(
                    await self._transport.call(peer, _CALL, last.encode(), self._timeout_s)
                )
                applier = self._state.applier
                if revision < applier.auth.revision:  # It may still have tokens that were revoked.
                    outdated += 1
                    continue
                for token, user, password_id, left_s in page:
                    if tokens.index_of(token) <= applier.applied_index:  # The log will bring the others.
                        tokens.keep(token, user, password_id, asked_s + min(left_s, tokens.ttl_s))
                if len(page) < _PAGE:
                    return
                last = page[-1][0]

    async def _answer(self, last: bytes) -> bytes:
        auth, tokens = self._state.applier.auth, self._tokens
        page = tokens.page(last.decode(errors="replace"), _PAGE) if tokens and auth.is_enabled else []
        return json.dumps([auth.revision, page]).encode()
