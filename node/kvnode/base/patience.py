"""How long a member waits for another.

The timeouts' constants suit a local network.  An election timeout is longer than any round trip that its
member expects, so a wait for an answer lasts at least that long.  A transfer may last while bytes move.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

__all__ = ["at_least_election_timeout", "while_moving"]

#: The highest ``--election-timeout``.  A peer may claim any.
_MAX_ELECTION_TIMEOUT_MS: Final = 50_000
#: How often in each timeout a transfer's count is compared.
_CHECKS: Final = 10

T = TypeVar("T")


def at_least_election_timeout(local_s: float, election_timeout_ms: int) -> float:
    """Return the timeout for a wait that takes at most ``local_s`` on a local network."""
    return max(local_s, min(max(election_timeout_ms, 0), _MAX_ELECTION_TIMEOUT_MS) / 1000)


async def while_moving(work: Awaitable[T], count: Callable[[], int], timeout_s: float) -> T:
    """Return the result of ``work``.

    Raises:
        TimeoutError: ``count`` has not changed for ``timeout_s``.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def check(before: int) -> None:
        nonlocal timer
        if (now := count()) != before and not deadline.expired():
            deadline.reschedule(loop.time() + timeout_s)
        timer = loop.call_later(timeout_s / _CHECKS, check, now)

    async with asyncio.timeout(timeout_s) as deadline:
        timer = loop.call_later(timeout_s / _CHECKS, check, count())
        try:
            return await work
        finally:
            timer.cancel()
