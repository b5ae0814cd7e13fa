"""Batches linearizable reads, using ReadIndex (Raft thesis section 6.4).

A *round* is one ReadIndex request, in which a quorum confirms the leader and its commit index.  A round
serves all reads that arrived before it began.  Reads that arrive later share the next round.

A round without a response is retried after ``RETRY_S``.  If its response then arrives after all, it is still
used.  Otherwise no read would succeed while round trips take longer than ``RETRY_S``.  Each round has a
unique ID, its *context*, so a late response confirms only the reads that arrived before that round.
"""

from collections import deque
from collections.abc import Callable

from kvnode.base.turn import TURN_S
from kvnode.server.core.outcomes import OnError, raise_again, tell
from kvnode.server.errors import (
    LeaderFailureTimeoutError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
)
from kvnode.status import KvError

__all__ = ["Reads"]

ReadDone = Callable[[KvError | None], None]
#: Each read's deadline and callback.
_Batch = list[tuple[float, ReadDone]]

#: Retry a round that gets no response in this time, because a message or the leader may have been lost.
RETRY_S = 0.5
#: If a round takes longer than this, later reads start another one, up to ``MAX_ROUNDS`` at once.  Otherwise
#: a read on a high-latency network would wait for one and a half rounds on average.
OVERLAP_S = 0.005
MAX_ROUNDS = 16


class Reads:
    """Reads that wait until this member has applied everything that was committed before they came."""

    #: Maximum number of reads to hold; more are refused at once.
    LIMIT_COUNT = 20_000
    #: Extra room for urgent reads: those for leases, health checks and administration.
    RESERVE_COUNT = 5_000
    #: Maximum number of reads to answer in one turn of the event loop, so that peers wait some tens of ms at
    #: most.
    TURN_COUNT = 1_000

    def __init__(
        self,
        member_id: int,
        session: int,
        *,
        timeout_s: float,
        on_error: OnError = raise_again,
        clock: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """``clock`` limits how long a turn answers reads.  By default, there is no limit."""
        self._clock = clock
        self._on_error = on_error
        self._prefix = member_id.to_bytes(8, "big") + session.to_bytes(4, "big")
        self._counter = 0
        self._timeout_s = timeout_s
        #: Reads that wait for a round to begin, and reads whose round is not confirmed yet.
        self._arrived: _Batch = []
        self._asked: _Batch = []
        #: Maps the context of each unanswered round to the number of reads it covers, from the start of
        #: ``_asked``.
        self._rounds: dict[bytes, int] = {}
        self._last_round_s = 0.0
        #: Confirmed reads whose index is not applied yet, ordered by index.
        self._confirmed: list[tuple[int, _Batch]] = []
        #: Reads that can be answered, the next one first.
        self.ready: deque[ReadDone] = deque()
        #: Waiting reads that are answered before others, and whether ``answer_early`` may answer each.
        self._urgent: dict[ReadDone, bool] = {}
        #: Urgent reads that need only the quorum's confirmation, and don't wait for entries to be applied.
        self._quorum_only: set[ReadDone] = set()
        #: When the leader was last lost, or None.  Selects the error message for a timeout.
        self.leader_lost_s: float | None = None
        #: For metrics: the number of reads that timed out, and of rounds that were retried.
        self.failed = 0
        self.slow = 0

    def __len__(self) -> int:
        confirmed = sum(len(batch) for _, batch in self._confirmed)
        return len(self._arrived) + len(self._asked) + confirmed + len(self.ready)

    def add(
        self,
        done: ReadDone,
        now_s: float,
        *,
        is_urgent: bool = False,
        needs_state: bool = True,
        may_be_early: bool = False,
    ) -> None:
        """Queue one read; ``done`` is called at once if too many are waiting.

        Reads must not share a ``done`` callback.  ``may_be_early`` matters only for urgent reads: all others
        may always be answered early (see ``early_reads``).
        """
        excess = len(self._arrived) + len(self._asked) + len(self.ready) - self.LIMIT_COUNT
        if excess >= 0 and not (is_urgent and excess < self.RESERVE_COUNT):
            done(TooManyRequestsError())
            return
        if is_urgent:
            self._urgent[done] = may_be_early
        if not needs_state:
            self._quorum_only.add(done)
        self._arrived.append((now_s + self._timeout_s, done))

    def next_context(self, now_s: float) -> bytes | None:
        """Start a round if one is due.  Return its context, or None."""
        if self._asked:
            waited_s = now_s - self._last_round_s
            if waited_s >= RETRY_S:
                self.slow += 1
            elif not self._arrived or waited_s < OVERLAP_S or len(self._rounds) >= MAX_ROUNDS:
                return None
        elif not self._arrived:
            return None
        return self._begin(now_s)

    def _begin(self, now_s: float) -> bytes:
        self._asked += self._arrived
        self._arrived = []
        self._counter += 1
        context = self._prefix + self._counter.to_bytes(8, "big")
        self._rounds[context] = len(self._asked)
        self._last_round_s = now_s
        return context

    def _take_asked(self, count: int) -> _Batch:
        taken, self._asked = self._asked[:count], self._asked[count:]
        self._rounds = {
            context: covered - count for context, covered in self._rounds.items() if covered > count
        }
        return taken

    def leader_changed(self) -> None:
        """Ask the new leader in the next turn instead of waiting for the old one."""
        self._last_round_s = 0.0

    def ask_again_beyond(self, commit_index: int) -> bool:
        """Take back the confirmations for higher indexes, which a new leader's log may never reach.

        Returns:
            Whether there were any, so that another round is due.
        """
        again = [read for index, batch in self._confirmed if index > commit_index for read in batch]
        if again:
            self._confirmed = [(index, batch) for index, batch in self._confirmed if index <= commit_index]
            # They arrived before all reads in ``_asked``, so every unanswered round covers them.
            self._asked = again + self._asked
            self._rounds = {context: covered + len(again) for context, covered in self._rounds.items()}
            self.leader_changed()
        return bool(again)

    def confirmed(self, index: int, context: bytes) -> bool:
        """Record that a round was confirmed: its reads can be answered once ``index`` is applied.

        Returns:
            Whether reads arrived meanwhile, so that another round is due.
        """
        count = self._rounds.get(context, 0)
        if count:
            batch = self._take_asked(count)
            self._confirmed.append((index, self._answer_quorum_only(batch) if self._quorum_only else batch))
        return bool(self._arrived)

    def _answer_quorum_only(self, batch: _Batch) -> _Batch:
        """Answer the reads that waited only for their round.  Return the others."""
        others: _Batch = []
        for deadline_s, done in batch:
            if done in self._quorum_only:
                self._quorum_only.remove(done)
                self._urgent.pop(done, None)
                tell(done, None, self._on_error)
            else:
                others.append((deadline_s, done))
        return others

    def applied(self, index: int) -> None:
        """Answer the reads whose index is applied; ``release`` spreads many of them over several turns."""
        if not self._confirmed:
            return
        later: list[tuple[int, _Batch]] = []
        ready: list[_Batch] = []
        for needed, batch in self._confirmed:
            if needed <= index:
                ready.append(batch)
            else:
                later.append((needed, batch))
        self._confirmed = later
        urgent = self._urgent
        if not urgent:
            for batch in ready:
                self.ready.extend(done for _, done in batch)
        else:
            urgent_reads: list[ReadDone] = []
            for batch in ready:
                for _, done in batch:
                    (urgent_reads if done in urgent else self.ready).append(done)
            for done in urgent_reads:
                urgent.pop(done, None)
                tell(done, None, self._on_error)
        self.release()

    def blocked_on_apply(self) -> _Batch:
        """Return the reads that wait only for entries to be applied, and may be answered early."""
        return [read for _, batch in self._confirmed for read in batch if self._urgent.get(read[1], True)]

    def answer_early(self, blocked_reads: _Batch) -> None:
        """Answer the given reads if they are still waiting; see ``early_reads``."""
        chosen = set(blocked_reads)
        early = [read for _, batch in self._confirmed for read in batch if read in chosen]
        later = [(index, [read for read in batch if read not in chosen]) for index, batch in self._confirmed]
        self._confirmed = [(0, early)] + [(index, batch) for index, batch in later if batch]
        self.applied(0)

    def release(self) -> None:
        """Answer as many ready reads as one turn may."""
        ready = self.ready
        ends_s = self._clock() + TURN_S
        for _ in range(min(len(ready), self.TURN_COUNT)):
            tell(ready.popleft(), None, self._on_error)
            # A small request may take milliseconds, such as one that filters 1000 keys.
            if self._clock() >= ends_s:
                return

    def expire(self, now_s: float) -> None:
        """Fail reads that have waited too long."""
        lost_s = self.leader_lost_s
        after_loss = lost_s is not None and now_s - lost_s <= self._timeout_s + 1
        error = LeaderFailureTimeoutError if after_loss else RequestTimeoutError
        expired: list[ReadDone] = []
        self._arrived = _drop_expired(self._arrived, now_s, expired)
        self._take_asked(len(self._asked) - len(_drop_expired(self._asked, now_s, expired)))
        confirmed = [(index, _drop_expired(batch, now_s, expired)) for index, batch in self._confirmed]
        self._confirmed = [(index, batch) for index, batch in confirmed if batch]
        self.failed += len(expired)
        self._quorum_only.difference_update(expired)
        for done in expired:
            self._urgent.pop(done, None)
            tell(done, error(), self._on_error)

    def abandon(self) -> None:
        """Fail all waiting reads."""
        batches = [self._arrived, self._asked, *(batch for _, batch in self._confirmed)]
        batches.append([(0.0, done) for done in self.ready])
        self._arrived, self._asked, self._confirmed = [], [], []
        self._rounds.clear()
        self.ready.clear()
        self._urgent.clear()
        self._quorum_only.clear()
        for batch in batches:
            for _, done in batch:
                tell(done, StoppedError(), self._on_error)


def _drop_expired(batch: _Batch, now_s: float, expired: list[ReadDone]) -> _Batch:
    if not batch or batch[0][0] > now_s:
        return batch
    expired.extend(done for deadline_s, done in batch if deadline_s <= now_s)
    return [read for read in batch if read[0] > now_s]
