"""The cluster's wall clock: this machine's time, unless a majority of voters agree on a different time.

The leader assigns a time to each revision, so a leader with a wrong clock would record wrong times.  Each
member therefore measures how far the voters' clocks are from its own, and corrects its time by the offset on
which a majority agrees.
"""

import asyncio
import logging
import time
from collections.abc import Sequence
from typing import Final

from kvnode.apply.history import MAX_TIME_MS
from kvnode.base.beat import align_to_tick
from kvnode.raft.quorum import majority
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError

__all__ = ["ClusterClock", "agreed_offset"]

#: Clocks agree if they differ by at most this much.  A measurement with a longer round trip is too inexact,
#: and is ignored.
TOLERANCE_S: Final = 0.4
#: Clocks are compared this often, and also whenever the local clock is set or the connected voters change.
COMPARE_INTERVAL_S: Final = 30.0
CHECK_S: Final = 0.5
_METHOD: Final = "clock"

log = logging.getLogger(__name__)


def agreed_offset(offsets_s: Sequence[float], voters: int) -> float | None:
    """Return the smallest offset with which a majority of the voters agrees, or None."""
    for offset_s in sorted((0.0, *offsets_s), key=abs):
        if sum(abs(other_s - offset_s) <= TOLERANCE_S for other_s in offsets_s) >= majority(voters):
            return offset_s
    return None


class ClusterClock:
    """Tracks the offset from the majority's time on every member, so that a new leader has it at once."""

    def __init__(self, consensus: Consensus, transport: PeerTransport, calls: Calls) -> None:
        self._node = consensus.node
        self._transport = transport
        self._offset_s = 0.0
        calls.serve(_METHOD, self._answer, needs_leader=False)

    def now_ms(self) -> int:
        time_ms = int((time.time() + self._offset_s) * 1000)
        return time_ms if 0 < time_ms < MAX_TIME_MS else 1

    async def keep_synchronized(self) -> None:
        compared_voters: list[int] = []
        due_s = boot_s = 0.0
        while True:
            # Wall time minus monotonic time is constant until somebody sets the wall clock.  The measured
            # offset is stale then, so discard it and compare the clocks again.
            former_boot_s, boot_s = boot_s, time.time() - time.monotonic()
            if abs(boot_s - former_boot_s) > TOLERANCE_S:
                self._offset_s = due_s = 0.0  # somebody has set the clock, perhaps to correct it
            voters = self._reachable_voters()
            if (voters != compared_voters or time.monotonic() >= due_s) and await self._compare(voters):
                compared_voters = voters
                due_s = time.monotonic() + COMPARE_INTERVAL_S
            await asyncio.sleep(align_to_tick(CHECK_S))

    def _reachable_voters(self) -> list[int]:
        """Return the voters whose clock can be read: this member, and connected peers."""
        return [
            voter
            for voter in self._node.conf_state.voters
            if voter == self._node.member_id or self._transport.feature_level(voter) is not None
        ]

    async def _compare(self, voters: Sequence[int]) -> bool:
        """Adopt the majority's time.  Return False if no majority agreed and some voters didn't answer."""
        offsets_s = [measured_s for voter in voters if (measured_s := await self._measure(voter)) is not None]
        offset_s = agreed_offset(offsets_s, len(self._node.conf_state.voters))
        if offset_s is None:
            return len(offsets_s) == len(voters)
        if offset_s and abs(offset_s - self._offset_s) > TOLERANCE_S:
            log.warning(
                "this machine's clock is %.1f s %s most members' clocks; revisions get their time",
                abs(offset_s),
                "behind" if offset_s > 0 else "ahead of",
            )
        self._offset_s = offset_s
        return True

    async def _measure(self, voter: int) -> float | None:
        """Return how far a voter's clock is ahead of this machine's."""
        if voter == self._node.member_id:
            return 0.0
        asked_s = time.time()
        try:
            answer = await self._transport.call(voter, _METHOD, b"", TOLERANCE_S)
        except KvError:
            return None
        took_s = time.time() - asked_s
        remote_s = int.from_bytes(answer[:8], "big", signed=True) / 1000
        return remote_s - asked_s - took_s / 2 if 0 <= took_s <= TOLERANCE_S else None

    async def _answer(self, payload: bytes) -> bytes:
        return int(time.time() * 1000).to_bytes(8, "big", signed=True)
