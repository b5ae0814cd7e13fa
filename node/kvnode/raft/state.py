"""The mutable state of one member, and its role changes.  The rules are in other modules of this package.

``step`` dispatches to ``follower``, ``candidate`` and ``leader``; these share ``election``, ``replication``,
``membership`` and ``read_index``.  All are functions on this state, so that each file has one topic.

The *shell* is the code around this package that does the I/O.
"""

from kvnode.raft.config import RaftConfig
from kvnode.raft.errors import RaftInvariantError
from kvnode.raft.events import (
    BecameCandidate,
    BecameFollower,
    BecameLeader,
    BecamePreCandidate,
    Event,
    LeaderChanged,
)
from kvnode.raft.log import Log
from kvnode.raft.messages import Message
from kvnode.raft.quorum import majority
from kvnode.raft.read_rounds import ReadRounds
from kvnode.raft.ready import ReadState, Role
from kvnode.raft.storage import LogStorage
from kvnode.raft.tracker import Tracker
from kvnode.raft.types import NO_MEMBER, Entry, EntryKind, Index, MemberId, Term

__all__ = ["RaftState"]

#: With slow disks, a vote can split, or a late candidate can depose the winner.  The next election then
#: begins within two election timeouts, and needs time to finish.
RENEWED_GRACE_TIMEOUTS = 3


class RaftState:
    """Mostly plain fields.  The methods only keep related fields consistent."""

    __slots__ = (
        "awaited_candidates",
        "awaits_commits",
        "batches_learners",
        "config",
        "delays_entries",
        "delays_notices",
        "delays_reads",
        "dirty",
        "doubts_leader",
        "election_deadline_ticks",
        "election_elapsed_ticks",
        "events",
        "given_up_term",
        "grace_term",
        "grace_ticks",
        "handover_pause_ticks",
        "has_delayed",
        "has_delayed_batch",
        "heartbeat_elapsed_ticks",
        "holds_committed",
        "is_batch_due",
        "is_fit",
        "is_leaving",
        "last_read_commit",
        "last_read_context",
        "lead_transferee",
        "leader_id",
        "log",
        "member_id",
        "messages",
        "messages_after_persist",
        "notified_index",
        "pending_conf_index",
        "quickest_id",
        "read_states",
        "reads",
        "removal_is_known",
        "repeats_pre_vote",
        "role",
        "term",
        "term_start_index",
        "tracker",
        "transfer_elapsed_ticks",
        "uncommitted_bytes",
        "vote",
    )

    def __init__(self, config: RaftConfig, storage: LogStorage) -> None:
        hard_state, conf_state = storage.initial_state()
        self.config = config
        self.member_id = config.member_id
        self.log = Log(storage, hard_state.commit, config.applied_index)
        self.tracker = Tracker(config, config.conf_state or conf_state, self.log.last_index)

        self.term: Term = max(hard_state.term, self.log.last_term)
        self.vote = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader_id = NO_MEMBER
        self.is_fit = True
        """Whether this member may lead.  The shell sets it to False if, for example, the disk has stalled."""

        self.awaits_commits = False
        """Clients of this member wait for every commit."""

        self.holds_committed = False
        """``ready`` returns no committed entries, because the shell can't apply more at the moment."""

        self.notified_index: Index = 0
        """The highest index of the sync notices that this member has sent or received in this term."""

        self.last_read_context = b""
        self.last_read_commit: Index = 0
        """The commit index when this member last asked its leader for a read index."""

        self.messages: list[Message] = []
        self.messages_after_persist: list[Message] = []
        """Messages that acknowledge something that isn't durable yet."""
        self.read_states: list[ReadState] = []
        self.events: list[Event] = []

        self.election_elapsed_ticks = 0
        """Ticks since the last message from the leader, the last vote or (on the leader) the last quorum
        check."""
        self.election_deadline_ticks = 0
        self.heartbeat_elapsed_ticks = 0
        self.reset_election_deadline()
        self.repeats_pre_vote = False
        """Only the first pre-vote after a leader's end is repeated.  A member that can't win would otherwise
        make its rivals withdraw forever."""
        self.doubts_leader = False
        """The leader's machine seems silent, but no other voter has agreed yet; see ``election``."""
        self.given_up_term: Term = 0
        """The last term whose leader this member gave up after a doubt."""
        self.grace_term: Term | None = None
        """The term in which the grace began; None once it is renewed."""
        self.grace_ticks = 0
        """Counts down after an early election has taken this member's leader; see ``begin_grace``."""
        self.awaited_candidates: set[MemberId] = set()
        """This member is due to campaign, but gives these voters a head start; see ``election``."""

        # The fields from here on are only used by leaders.
        self.dirty = False
        """There may be entries, a commit index or a read round to send to a peer."""
        self.delays_notices = False
        """A notice (an empty append with a new commit index) may wait for the next entries."""
        self.delays_entries = False
        """Entries may be delayed for members that a quorum doesn't need; see ``pacing``."""
        self.delays_reads = False
        """Only as many voters as a quorum needs are asked to confirm reads; see ``pacing``."""
        self.has_delayed = False
        """A notice or entries are delayed for some member."""
        self.batches_learners = False
        """Learners get entries in periodic batches; see ``pacing``."""
        self.is_batch_due = False
        """The next batch for the learners may be sent."""
        self.has_delayed_batch = False
        """Some learner lacks committed entries, which wait for the next batch."""
        self.quickest_id = NO_MEMBER
        """The member whose response completed the quorum for the last commit or the last reads."""
        self.term_start_index: Index = 0
        """The index of the first entry of this term."""
        self.pending_conf_index: Index = 0
        """No membership change may be proposed until the entry at this index is applied."""
        self.lead_transferee = NO_MEMBER
        self.transfer_elapsed_ticks = 0
        """Ticks since the leadership transfer began."""
        self.handover_pause_ticks = 0
        """Ticks until an unfit leader looks for a successor again."""
        self.is_leaving = False
        """This leader is no longer a voter.  It steps down when the voters know that its removal is
        committed."""
        self.removal_is_known = False
        """The voters know that the removal of this leader is committed, so it may step down."""
        self.uncommitted_bytes = 0
        self.reads = ReadRounds()

    # --- roles

    def become_follower(self, term: Term, leader_id: MemberId) -> None:
        """Become a follower in ``term``; ``leader_id`` is NO_MEMBER if the leader isn't known yet."""
        changed = self.role is not Role.FOLLOWER or term != self.term
        if changed:
            self._reset(term)
            self.role = Role.FOLLOWER
        self._set_leader(leader_id)
        if changed:
            self.events.append(BecameFollower(term, leader_id))

    def become_pre_candidate(self) -> None:
        """Begin a pre-vote.  It changes neither term nor vote, so a failed one disturbs no other member."""
        self._check_is_not(Role.LEADER)
        self._reset(self.term)
        self.role = Role.PRE_CANDIDATE
        self._set_leader(NO_MEMBER)
        self.events.append(BecamePreCandidate(self.term))

    def become_candidate(self) -> None:
        """Campaign in the next term.  This member's own vote counts once it is durable, see ``election``."""
        self._check_is_not(Role.LEADER)
        self._reset(self.term + 1)
        self.role = Role.CANDIDATE
        self.vote = self.member_id
        self._set_leader(NO_MEMBER)
        self.events.append(BecameCandidate(self.term))

    def become_leader(self) -> None:
        """Lead this term.  Its first entry is empty, and commits the entries of former terms too (5.4.2)."""
        self._check_is_not(Role.FOLLOWER)
        self._reset(self.term)
        self.role = Role.LEADER
        self._set_leader(self.member_id)
        log = self.log
        own = self.tracker.progress[self.member_id]
        own.match_index = log.stable_index
        own.become_replicate()
        # The entries of former terms may include an unapplied membership change.  To avoid reading them all,
        # no change may be proposed before they are all applied.
        self.pending_conf_index = log.last_index
        self.term_start_index = log.last_index + 1
        self.events.append(BecameLeader(self.term))
        log.append((Entry(self.term, log.last_index + 1, EntryKind.NORMAL, b""),))
        self.dirty = True

    def begin_grace(self) -> None:
        """Note how long this member would have kept its leader, but for an early election.

        That is at least an election timeout.  The election must cost clients nothing in this time.
        """
        remaining_ticks = self.election_deadline_ticks - self.election_elapsed_ticks
        self.grace_ticks = max(remaining_ticks, self.config.election_timeout_ticks)
        self.grace_term = self.term

    def tick_grace(self) -> None:
        """Count the grace down.  Renew it once if it has led to an election, which may have to be repeated.

        A higher term shows that a majority has granted its pre-vote, so a member in a minority never renews.
        """
        self.grace_ticks -= 1
        has_term_risen = self.config.pre_vote and self.grace_term is not None and self.term > self.grace_term
        if has_term_risen and not self.grace_ticks:
            self.grace_ticks = RENEWED_GRACE_TIMEOUTS * self.config.election_timeout_ticks
            self.grace_term = None

    def _reset(self, term: Term) -> None:
        if term != self.term:
            self.term = term
            self.vote = NO_MEMBER
        self.election_elapsed_ticks = 0
        self.heartbeat_elapsed_ticks = 0
        self.reset_election_deadline()
        self.repeats_pre_vote = False
        self.notified_index = 0
        self.tracker.reset(self.log.last_index)
        self.dirty = False
        self.delays_notices = self.delays_entries = self.delays_reads = self.has_delayed = False
        self.batches_learners = self.is_batch_due = self.has_delayed_batch = False
        self.quickest_id = NO_MEMBER
        self.term_start_index = 0
        self.pending_conf_index = 0
        self.lead_transferee = NO_MEMBER
        self.handover_pause_ticks = 0
        self.is_leaving = self.removal_is_known = False
        self.uncommitted_bytes = 0
        self.reads = ReadRounds()

    def _set_leader(self, leader_id: MemberId) -> None:
        if leader_id != self.leader_id:
            self.leader_id = leader_id
            self.doubts_leader = False
            self.awaited_candidates.clear()
            self.events.append(LeaderChanged(self.term, leader_id))

    def _check_is_not(self, role: Role) -> None:
        if self.role is role:
            raise RaftInvariantError(f"member {self.member_id:x} can't change to this role from {role}")

    # --- conditions

    def reset_election_deadline(self) -> None:
        """Choose a new random timeout; equal timeouts would split votes repeatedly (Raft paper 5.2)."""
        timeout = self.config.election_timeout_ticks
        self.election_deadline_ticks = self.config.random_ticks(timeout, 2 * timeout - 1)

    def is_promotable(self) -> bool:
        """Return whether this member may campaign: a voter, fit to lead, that isn't restoring a snapshot."""
        return self.is_fit and self.tracker.is_voter(self.member_id) and self.log.pending_snapshot is None

    def has_live_leader(self) -> bool:
        """Return whether this member heard from a leader within the election timeout (Raft thesis 4.2.3)."""
        return (
            self.config.check_quorum
            and self.leader_id != NO_MEMBER
            and self.election_elapsed_ticks < self.config.election_timeout_ticks
        )

    def awaits_early_vote(self, term: Term) -> bool:
        """Return whether this member has just given up the leader of the term before ``term``."""
        return self.grace_ticks > 0 and term == self.given_up_term + 1

    def committed_in_term(self) -> bool:
        """Return whether an entry of this term is committed, so that the leader knows the commit index."""
        return self.log.commit_index >= self.term_start_index

    def is_quorum_with(self, member_id: MemberId) -> bool:
        """Return whether this leader knows the commit index, and is a majority with that other member."""
        tracker = self.tracker
        return (
            tracker.is_voter(member_id)
            and tracker.is_voter(self.member_id)
            and majority(len(tracker.conf_state.voters)) <= 2
            and self.committed_in_term()
        )

    def visible_index(self) -> Index:
        """Return the highest index that a member may regard as committed, if this one is the last leader."""
        index = self.log.commit_index
        return max(index, self.notified_index) if self.role is Role.LEADER else index
