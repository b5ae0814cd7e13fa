"""Raises the cluster's feature level when a command first needs it (see ``apply.levels``).

Until then the level stays, so that an upgrade can be rolled back.  It also stays until all members have run
for a while, because a bad version may show only then.
"""

import asyncio
import logging
from collections.abc import Callable
from math import ceil

from kvnode.apply.commands import CommandKind
from kvnode.apply.levels import COMMAND_LEVELS, FEATURE_LEVEL, LevelTooLowError, encode_level
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.outcomes import resolver
from kvnode.server.core.state import State
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError

__all__ = ["Leveling"]

log = logging.getLogger(__name__)


class Leveling:
    def __init__(self, consensus: Consensus, state: State, transport: PeerTransport, delay_s: float) -> None:
        self._consensus = consensus
        self._state = state
        self._transport = transport
        self._delay_s = delay_s
        self._loop = asyncio.get_running_loop()
        self._started_s = self._loop.time()

    async def allow_in_empty_cluster(self, kind: CommandKind) -> None:
        """Raise the level for a command without the delay: a cluster without data needs no way back.

        Raises:
            KvError: A member is not connected, or too old.
        """
        await self.reach(COMMAND_LEVELS.get(kind, 0), waits=False)

    async def reach(self, level: int, *, waits: bool) -> None:
        """``raise_level`` as a coroutine, which does nothing if the cluster has the level already."""
        if self._state.applier.features.level < level:
            raised: asyncio.Future[None] = self._loop.create_future()
            self.raise_level(level, resolver(raised), waits=waits)
            await raised

    def raise_level(self, level: int, done: Callable[[KvError | None], None], *, waits: bool = True) -> None:
        """Raise the level if every member, learners included, understands it and has run for long enough."""
        if obstacle := self._obstacle(level, waits=waits):
            done(LevelTooLowError(f"this request needs feature level {level}, but {obstacle}"))
            return
        log.warning("raising the cluster's feature level to %d; older versions can't be members then", level)
        self._consensus.propose(
            CommandKind.FEATURE_LEVEL,
            encode_level(level, self._state.applier.membership.members),
            lambda outcome: done(outcome if isinstance(outcome, KvError) else None),
        )

    def _obstacle(self, level: int, *, waits: bool) -> str:
        newest_s = self._started_s
        for record in self._state.applier.membership.members.values():
            understood: int | None = FEATURE_LEVEL
            since_s: float | None = self._started_s
            if record.id != self._consensus.node.member_id:
                # A member can't change its version without a new connection.
                understood = self._transport.feature_level(record.id)
                since_s = self._transport.connected_since_s(record.id)
            name = record.name or f"{record.id:x}"
            if understood is None or since_s is None:
                if record.is_reader:
                    return f"reader {name} is not connected; start it or remove it"
                return f"member {name} is not connected"
            if understood < level:
                return f"member {name} has level {understood}; upgrade it first"
            if not record.is_reader:  # a reader that keeps restarting would begin the delay again each time
                newest_s = max(newest_s, since_s)
        left_s = newest_s + self._delay_s - self._loop.time()
        if left_s <= 0 or not waits:
            return ""
        return (
            f"all members must first run for {self._delay_s:g} s, so that an upgrade can still be rolled "
            f"back; try again in {ceil(left_s)} s (--feature-level-delay)"
        )
