"""Records wall-clock time in the Raft log, so that all members assign the same time to a revision.

The leader appends a *stamp*: an entry with its current time and a random ID for its term.  Each revision gets
the time of the last stamp before it.  See ``apply.history``.
"""

import secrets
import time
from collections.abc import Callable
from contextlib import suppress

from kvnode.apply.commands import CommandKind, encode_command
from kvnode.apply.levels import HISTORY_LEVEL
from kvnode.apply.time_map import SKEW_MS
from kvnode.pb.history_records_pb2 import LeaderStamp
from kvnode.raft.errors import ProposalDroppedError
from kvnode.server.core.replica import Replica

__all__ = ["Stamper"]


class Stamper:
    """Stamps the first proposal of each second.

    An idle cluster gets a stamp only after an election, or when the leader's clock was set.
    """

    def __init__(self, replica: Replica, now_ms: Callable[[], int]) -> None:
        self._replica = replica
        self._node = replica.node
        self._now_ms = now_ms
        #: Describe the last stamp: its Raft term, the random ID of that term, its Unix time in seconds, and
        #: its log index.
        self._term = self._term_id = self._second = self._index = 0
        #: The time of day minus the monotonic time.  It jumps when the clock is set.
        self._boot_ms = 0

    def before_proposal(self) -> None:
        """As leader, append a stamp if the next entries need one.

        Raises:
            ProposalDroppedError: The entries must be dropped too, or they would get an old time.
        """
        if (
            self._now_ms() // 1000 != self._second
            or self._term != self._node.term
            or not self._replica.applier.history.is_open
        ):
            self._stamp_if_due(has_proposal=True)

    def tick(self) -> None:
        if self._node.is_leader:
            with suppress(ProposalDroppedError):
                self._stamp_if_due(has_proposal=False)

    def _stamp_if_due(self, *, has_proposal: bool) -> None:
        node = self._node
        applier = self._replica.applier
        if applier.features.level < HISTORY_LEVEL:
            return
        now_ms = self._now_ms()
        monotonic_ms = int(time.monotonic() * 1000)
        expected_ms = max(self._boot_ms + monotonic_ms, 1)
        is_new_term = self._term != node.term
        clock_was_set = not is_new_term and abs(now_ms - expected_ms) > SKEW_MS
        # A new or restored cluster has no history ID until a stamp assigns one.  A standby that is still
        # copying its source's snapshot has to wait.
        needs_history_id = not (applier.history.is_open or applier.following.is_filling)
        if (
            is_new_term
            or clock_was_set
            or (has_proposal and now_ms // 1000 != self._second)
            or (needs_history_id and applier.applied_index >= self._index)
        ):
            stamp = LeaderStamp(
                time_ms=now_ms,
                term_id=_random_id() if is_new_term else self._term_id,
                history_id=_random_id(),
                former_time_ms=expected_ms if clock_was_set else 0,
            )
            node.propose([encode_command(CommandKind.STAMP, 0, stamp.SerializeToString())])
            self._term = node.term
            self._term_id = stamp.term_id
            self._second = now_ms // 1000
            self._index = node.last_index
        self._boot_ms = now_ms - monotonic_ms


def _random_id() -> int:
    return secrets.randbits(64) or 1
