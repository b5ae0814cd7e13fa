"""Throttles the snapshots that the leader sends to readers, which are read replicas that never vote.

There may be many readers, and they often need a snapshot at the same time.  Voters and learners never wait
here, because the quorum may depend on them.
"""

import asyncio
from collections.abc import Awaitable, Callable

__all__ = ["ReaderSnapshots"]

#: Snapshots that are sent at a time.  With only one, a slow reader would hold up all others.
MAX_SENDING = 2
#: Exponential backoff after a failed snapshot.  A reader whose disk is too small fails every transfer, and
#: without backoff the leader would read and send its database continuously.
FIRST_PAUSE_S = 0.5
MAX_PAUSE_S = 15.0


class ReaderSnapshots:
    """Lets the snapshots for readers take turns."""

    def __init__(self) -> None:
        self._turns = asyncio.Semaphore(MAX_SENDING)
        #: For each reader whose last snapshot failed: the pause before the next attempt.
        self._pauses_s: dict[int, float] = {}

    async def in_turn(self, reader_id: int, send: Callable[[], Awaitable[bool]]) -> bool:
        """Wait for the reader's turn, then call ``send``.  Both return whether the snapshot arrived."""
        pause_s = self._pauses_s.pop(reader_id, 0.0)
        await asyncio.sleep(pause_s)
        async with self._turns:
            is_sent = await send()
        if not is_sent:
            self._pauses_s[reader_id] = min(max(2 * pause_s, FIRST_PAUSE_S), MAX_PAUSE_S)
        return is_sent
