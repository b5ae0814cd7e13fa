"""Raises the cluster's feature level, which decides what commands it accepts (see ``apply.levels``).

A new cluster gets the usual level before it serves.  After an upgrade, the level is raised only once all
members have run for a while: a bad version may take time to show, and raising the level rules out a rollback.

A member's *cap* is its ``--max-feature-level``.  A *reader* is a member that serves clients, but never votes.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import ceil

from kvnode.apply.commands import CommandKind
from kvnode.apply.levels import COMMAND_LEVELS, FEATURE_LEVEL, USUAL_LEVEL, LevelTooLowError, encode_level
from kvnode.base.beat import align_to_tick
from kvnode.base.patience import at_least_election_timeout
from kvnode.config.node import NodeConfig
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.outcomes import resolver
from kvnode.server.core.state import State
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError, ReasonCode

__all__ = ["LevelRaiser"]

#: How often the leader checks whether the level may rise.
CHECK_S = 1.0
#: How long a member may take to report its ``--max-feature-level``.
ASK_TIMEOUT_S = 2.0
#: The same in an emergency, whose request must still be answered within the client's timeout.
_EMERGENCY_TIMEOUT_S = 1.0
_METHOD = "max_feature_level"

log = logging.getLogger(__name__)


class LevelRaiser:
    """Proposes a higher level once all members allow it.  ``waits=False`` skips ``--feature-level-delay``."""

    def __init__(
        self, config: NodeConfig, consensus: Consensus, state: State, transport: PeerTransport, calls: Calls
    ) -> None:
        self._consensus = consensus
        self._state = state
        self._transport = transport
        self._ask_timeout_s = at_least_election_timeout(ASK_TIMEOUT_S, config.election_timeout_ms)
        self._delay_s = config.feature_level_delay_s
        self._max_level = FEATURE_LEVEL if config.max_feature_level < 0 else config.max_feature_level
        self._loop = asyncio.get_running_loop()
        self._started_s = self._loop.time()
        calls.serve(_METHOD, self._answer_max_level, needs_leader=False)

    async def raise_in_new_cluster(self) -> None:
        """Raise the level if no member has ever served.  Founders that have not started don't hold it up."""
        if not self._is_new():
            return
        await self._consensus.confirm_linearizable()
        if await self._connected_members_allow(USUAL_LEVEL) and self._is_new():
            await self._propose(USUAL_LEVEL)

    async def raise_in_emergency(self, level: int) -> None:
        """Raise the level unless a connected member rules that out.  An absent one stops if it is too old."""
        if not self._state.applier.features.level < level <= self._max_level:
            return
        answers = await asyncio.gather(*(self._rules_out(member_id, level) for member_id in self._peer_ids()))
        if not any(answers):
            await self._propose(level)

    async def _rules_out(self, member_id: int, level: int) -> bool:
        """A member that hangs counts as absent, or it would block the way out of the emergency."""
        known = self._transport.feature_level(member_id)
        if known is None or known < level:
            return known is not None
        try:
            return int(await self._transport.call(member_id, _METHOD, b"", _EMERGENCY_TIMEOUT_S)) < level
        except KvError:
            return False

    async def _connected_members_allow(self, level: int) -> bool:
        levels = [self._transport.feature_level(member_id) for member_id in self._peer_ids()]
        return all(known is None or known >= level for known in levels) and not await self._find_cap(level)

    async def _propose(self, level: int) -> None:
        payload = encode_level(level, self._state.applier.membership.members)
        await self._consensus.propose_and_wait(CommandKind.FEATURE_LEVEL, payload)

    def _is_new(self) -> bool:
        applier = self._state.applier
        has_served = any(record.client_urls for record in applier.membership.members.values())
        return applier.features.level < USUAL_LEVEL and not has_served

    async def raise_after_delay(self) -> None:
        """As leader, raise the level to the usual one as soon as all members and the delay allow it."""
        while self._state.applier.features.level < USUAL_LEVEL <= self._max_level:
            await asyncio.sleep(align_to_tick(CHECK_S))
            if self._consensus.node.is_leader:
                with suppress(LevelTooLowError):
                    await self.reach(USUAL_LEVEL, waits=True)

    async def allow_in_empty_cluster(self, kind: CommandKind) -> None:
        """Raise the level for a command without the delay: a cluster without data needs no rollback.

        Raises:
            KvError: A member is not connected, or too old.
        """
        await self.reach(COMMAND_LEVELS.get(kind, 0), waits=False)

    async def reach(self, level: int, *, waits: bool) -> None:
        """Raise the cluster to ``level`` if it is lower.  Unlike ``raise_level``, also checks peers' caps."""
        if self._state.applier.features.level < level:
            if obstacle := await self.obstacle(level, waits=waits):
                raise _refusal(level, obstacle)
            raised: asyncio.Future[None] = self._loop.create_future()
            self.raise_level(level, resolver(raised), waits=waits)
            await raised

    def raise_level(self, level: int, done: Callable[[KvError | None], None], *, waits: bool = True) -> None:
        """Raise the level if every member, learners included, understands it and has run for long enough."""
        if obstacle := self._known_obstacle(level, waits=waits):
            done(_refusal(level, obstacle))
            return
        log.warning("raising the cluster's feature level to %d; older versions can't be members then", level)
        self._consensus.propose(
            CommandKind.FEATURE_LEVEL,
            encode_level(level, self._state.applier.membership.members),
            lambda outcome: done(outcome if isinstance(outcome, KvError) else None),
        )

    async def obstacle(self, level: int, *, waits: bool = True) -> str:
        """Return why the cluster can't be raised to ``level`` now, or an empty string."""
        try:
            return self._known_obstacle(level, waits=waits) or await self._find_cap(level)
        except KvError as error:
            return f"a member doesn't answer: {error}"

    async def _find_cap(self, level: int) -> str:
        """Say which connected member has a ``--max-feature-level`` below ``level``.  Raises ``KvError``."""
        if self._max_level < level:
            return self._cap_text(self._consensus.node.member_id, self._max_level)
        for member_id in self._peer_ids():
            if self._transport.feature_level(member_id) is not None:
                max_level = int(await self._transport.call(member_id, _METHOD, b"", self._ask_timeout_s))
                if max_level < level:
                    return self._cap_text(member_id, max_level)
        return ""

    def _cap_text(self, member_id: int, max_level: int) -> str:
        record = self._state.applier.membership.get(member_id)
        name = record.name if record is not None and record.name else f"{member_id:x}"
        return f"member {name} holds the level (--max-feature-level={max_level})"

    async def _answer_max_level(self, payload: bytes) -> bytes:
        return b"%d" % self._max_level

    def _peer_ids(self) -> list[int]:
        own_id = self._consensus.node.member_id
        return [member_id for member_id in self._state.applier.membership.members if member_id != own_id]

    def _known_obstacle(self, level: int, *, waits: bool) -> str:
        if self._max_level < level:
            return self._cap_text(self._consensus.node.member_id, self._max_level)
        last_connected_s = self._started_s
        for record in self._state.applier.membership.members.values():
            supported_level: int | None = FEATURE_LEVEL
            since_s: float | None = self._started_s
            if record.id != self._consensus.node.member_id:
                # The level that a connected peer reported can't be stale: to change its version, the peer
                # must restart and reconnect.
                supported_level = self._transport.feature_level(record.id)
                since_s = self._transport.connected_since_s(record.id)
            name = record.name or f"{record.id:x}"
            if supported_level is None or since_s is None:
                if record.is_reader:
                    return f"reader {name} is not connected; start it or remove it"
                return f"member {name} is not connected"
            if supported_level < level:
                return f"member {name} has level {supported_level}; upgrade it first"
            if not record.is_reader:  # a reader that keeps restarting would begin the delay again each time
                last_connected_s = max(last_connected_s, since_s)
        left_s = last_connected_s + self._delay_s - self._loop.time()
        if left_s <= 0 or not waits:
            return ""
        return (
            f"all members must first run for {self._delay_s:g} s, so that an upgrade can still be rolled "
            f"back; try again in {ceil(left_s)} s (--feature-level-delay) "
            + ReasonCode.LEVEL_DELAY.tag(delay_s=self._delay_s, left_s=ceil(left_s))
        )


def _refusal(level: int, obstacle: str) -> LevelTooLowError:
    return LevelTooLowError(f"this request needs feature level {level}, but {obstacle}")
