"""Decides when the leader sends entries, commit indexes and rounds of reads, and to which members first.

A message costs its receiver a turn of the event loop, however small it is: wake up, read the socket, run the
core, write the log, answer.  On a machine with few cores, these turns take time from the clients' requests.
With many clients that doesn't matter, because each message carries many entries.  With few clients, each
entry needs separate messages, and no client waits for most of them.  So the leader delays these messages.  On
two cores that saves a quarter of the CPU of a write.

What is delayed:

- **Notices** of a new commit index (``delay_notices``).  A follower also learns it from the next entries.  So
  if entries have followed each of the last commits quickly, the leader waits a moment for the next ones.
- **Entries of a single writer** (``delay_entries``).  A commit needs only a quorum.  So the leader sends an
  entry only to the voters that a quorum needs, and prefers those that answered first the last time.  The
  others get several entries in one message.
- **Rounds of reads** (``delay_reads``), the heartbeats that confirm a batch of ReadIndex requests.  Only a
  quorum has to confirm that this member still leads.
- **Entries for learners** (``batch_learners``), including *readers*, which serve clients but never vote.  No
  commit needs a learner.  Learners get entries only after the commit, which saves the notice, and at most
  every ``BATCH_S``.  Their watches wait that long.

What is never delayed:

- Messages to a member whose clients wait for a write or a read, and to a voter whose clients have a watch.
- Entries for a member whose clients have just read.  Their next read would otherwise wait for its disk.
- A commit or a round that already takes longer than ``QUORUM_WAIT_S``.  One of the members asked may be slow
  or gone, so for the next ``QUORUM_PAUSE_S`` the leader asks all.

Nothing is delayed for longer than a heartbeat interval.

Delays never affect safety: Raft allows a message to be late or lost.

``--pace-messages=false`` turns all delays off, and group commit too.  To measure their effect, compare the
puts of one client with and without that flag: requests per second, and the CPU time of all members.
"""

from typing import Final

from kvnode.raft.progress import Progress, ProgressState
from kvnode.raft.quorum import majority
from kvnode.raft.state import RaftState
from kvnode.raft.types import Index, MemberId

__all__ = ["MAX_DELAYED_ENTRIES", "Pacer", "is_reading", "spare_members"]

#: Delayed entries are sent to a member once this many are waiting.
MAX_DELAYED_ENTRIES: Final = 8

#: If new entries came within NOTICE_WAIT_S after each of the last BACK_TO_BACK_COMMITS commits, the leader
#: expects more, and delays notices for up to NOTICE_WAIT_S.
NOTICE_WAIT_S: Final = 0.002
BACK_TO_BACK_COMMITS: Final = 8
#: While notices are delayed and all older entries are committed, up to this many new entries may be sent to
#: just a quorum.
MAX_QUORUM_ONLY_ENTRIES: Final = 2
#: If a commit or a round of reads takes longer than QUORUM_WAIT_S, the leader asks all members for the next
#: QUORUM_PAUSE_S.
QUORUM_WAIT_S: Final = 0.004
QUORUM_PAUSE_S: Final = 0.2
#: How often an entry goes to all members at once, to find the fastest.
ASK_ALL_INTERVAL_S: Final = 0.25
#: Time between two batches for learners.  So however many puts there are, a reader whose clients only watch
#: costs the leader 200 messages per second, and as many responses.
BATCH_S: Final = 0.005


class Pacer:
    """Sets what one member delays while it leads.  Like all of the core, it gets the time from its caller."""

    __slots__ = (
        "_all_asked_s",
        "_ask_all_until_s",
        "_back_to_back_count",
        "_batch_due_s",
        "_commit_index",
        "_last_commit_s",
        "_last_index",
        "_read_round",
        "_read_round_seen_s",
        "_state",
    )

    def __init__(self, state: RaftState) -> None:
        self._state = state
        self._last_index: Index = 0
        self._commit_index: Index = 0
        self._last_commit_s = 0.0
        #: Number of commits in a row that were followed by entries within NOTICE_WAIT_S.
        self._back_to_back_count = 0
        #: The delayed round of reads that was seen last, and when it was first seen.
        self._read_round = 0
        self._read_round_seen_s = 0.0
        #: Until this time, entries and reads go to all members.
        self._ask_all_until_s = 0.0
        #: When an entry last went to all members.
        self._all_asked_s = 0.0
        #: From this time on, the learners may get their next batch.
        self._batch_due_s = 0.0

    # --- when to delay

    def begin_turn(self, now_s: float) -> None:
        """As leader: decide what to delay.  Call it after a turn's requests and before ``RawNode.ready``."""
        state = self._state
        if state.log.last_index > self._last_index:
            self._plan_entries(now_s)
        asks_only_quorum = now_s >= self._ask_all_until_s
        if asks_only_quorum is not state.delays_reads:
            self.delay_reads(on=asks_only_quorum)
        if state.batches_learners or state.tracker.conf_state.learners:
            self.batch_learners(on=bool(state.tracker.conf_state.learners))
            if not state.is_batch_due and now_s >= self._batch_due_s:
                self._batch_due_s = now_s + BATCH_S
                self.allow_batch()

    def _plan_entries(self, now_s: float) -> None:
        """Decide whether to delay the new entries, and the notice once they are committed."""
        last_index, self._last_index = self._last_index, self._state.log.last_index
        self._back_to_back_count = (
            self._back_to_back_count + 1 if now_s - self._last_commit_s <= NOTICE_WAIT_S else 0
        )
        is_back_to_back = self._back_to_back_count >= BACK_TO_BACK_COMMITS
        self.delay_notices(on=is_back_to_back)
        delays = (
            is_back_to_back
            and last_index <= self._commit_index
            and self._last_index - last_index <= MAX_QUORUM_ONLY_ENTRIES
            and now_s >= self._ask_all_until_s
            and now_s - self._all_asked_s < ASK_ALL_INTERVAL_S
        )
        if not delays:
            self._all_asked_s = now_s
        self.delay_entries(on=delays)

    def end_turn(self, now_s: float) -> None:
        """As leader: record what was committed in this turn."""
        commit_index = self._state.log.commit_index
        if commit_index > self._commit_index:
            self._commit_index = commit_index
            self._last_commit_s = now_s

    @property
    def is_delaying(self) -> bool:
        """Whether anything is delayed, so that ``send_overdue`` must be called soon."""
        state = self._state
        return state.has_delayed or state.has_delayed_batch or self.delayed_round != 0

    def send_overdue(self, now_s: float) -> bool:
        """End delays that have lasted long enough.  Return whether ``RawNode.ready`` has more to send now."""
        state = self._state
        # An overdue batch for the learners only needs another turn, in which ``begin_turn`` releases it.
        is_due = state.has_delayed_batch and now_s >= self._batch_due_s
        if state.has_delayed:
            is_committed = state.log.commit_index >= state.log.last_index
            if now_s - self._last_commit_s > (NOTICE_WAIT_S if is_committed else QUORUM_WAIT_S):
                if not is_committed:
                    self._ask_all_until_s = now_s + QUORUM_PAUSE_S
                self.delay_notices(on=False)
                self.delay_entries(on=False)
                is_due = True
        if self.delayed_round != self._read_round:
            self._read_round = self.delayed_round
            self._read_round_seen_s = now_s
        elif self._read_round and now_s - self._read_round_seen_s > QUORUM_WAIT_S:
            self._ask_all_until_s = now_s + QUORUM_PAUSE_S
            self.delay_reads(on=False)
            is_due = True
        return is_due

    # --- what to delay

    def delay_notices(self, *, on: bool) -> None:
        """Set whether the notice of a new commit index may wait for the next entries."""
        state = self._state
        state.delays_notices = on
        if state.has_delayed and not on:
            state.dirty = True

    def delay_entries(self, *, on: bool) -> None:
        """Set whether entries may wait for members that a quorum doesn't need."""
        state = self._state
        state.delays_entries = on
        if state.has_delayed and not on:
            state.dirty = True

    def delay_reads(self, *, on: bool) -> None:
        """Set whether to ask only as many voters to confirm reads as a quorum needs."""
        state = self._state
        state.delays_reads = on
        if state.reads.is_delayed and not on:
            state.dirty = True

    def batch_learners(self, *, on: bool) -> None:
        """Set whether learners get entries in batches, each after ``allow_batch``."""
        state = self._state
        if state.has_delayed_batch and not on:
            state.dirty = True
        state.batches_learners = on

    def allow_batch(self) -> None:
        """Let the next committed entries go to the learners, now or as soon as there are any."""
        state = self._state
        state.is_batch_due = True
        if state.has_delayed_batch:
            state.dirty = True

    @property
    def delayed_round(self) -> int:
        """The oldest round of reads that waits for only some voters to confirm it; 0 if there is none."""
        reads = self._state.reads
        return reads.oldest_round if reads.is_delayed else 0


# --- which members may wait


def is_reading(progress: Progress, last_index: Index) -> bool:
    """Return whether the member's clients have waited for one of the last few entries."""
    return progress.awaited_index > max(last_index - MAX_DELAYED_ENTRIES, 0)


def spare_members(state: RaftState, *, for_entries: bool) -> list[MemberId]:
    """Return the members that a quorum doesn't need.  The voters that are furthest ahead form the quorum.

    If ``for_entries`` is true, members whose clients wait for the new entries are never returned.
    """
    voters = state.tracker.conf_state.voters
    needed = majority(len(voters)) - (1 if state.member_id in voters else 0)
    candidates = []
    spare = []
    for to_id, progress in state.tracker.peers:
        if progress.state is not ProgressState.REPLICATE or to_id == state.lead_transferee:
            continue
        if for_entries and (progress.awaits_commits or progress.awaited_index >= progress.next_index):
            # A client of this member waits for the entries, so the member gets them in any case.  If it is a
            # voter, it counts toward the quorum.
            needed -= 0 if progress.is_learner else 1
        elif progress.is_learner:
            spare.append(to_id)
        else:
            candidates.append((progress.next_index, progress.match_index, to_id == state.quickest_id, to_id))
    candidates.sort(reverse=True)
    spare.extend([to_id for _, _, _, to_id in candidates[max(needed, 0) :]])
    return spare
