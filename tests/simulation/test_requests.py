"""Special cases of requests that random simulations rarely reach."""

from functools import partial

import pytest
from kvnode.apply.applier import AppliedBatch, Applier
from kvnode.apply.commands import CommandKind, encode_command
from kvnode.apply.genesis import write_genesis
from kvnode.apply.membership import MemberRecord
from kvnode.base.steps import finish
from kvnode.lease.lessor import LeaseLife
from kvnode.pb.rpc_pb2 import LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, PutRequest
from kvnode.raft.config import RaftConfig
from kvnode.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    InstallSnapshot,
    Propose,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVoteResponse,
)
from kvnode.raft.raw_node import RawNode
from kvnode.raft.types import Entry, EntryKind, MemberId, SnapshotMetadata
from kvnode.server.core.effects import Apply, Report, Send, Write
from kvnode.server.core.proposals import Proposals
from kvnode.server.core.reads import Reads
from kvnode.server.core.replica import STATE_BATCH_BYTES, Renewal, Replica, Requests
from kvnode.server.errors import LeaderChangedError, NotLeaderError
from kvnode.storage.log_store import LogStore
from kvtest.members.memory_engine import MemoryEngine

ME, LEADER = MemberId(1), MemberId(2)


class Member:
    """A follower of member 2."""

    def __init__(self) -> None:
        records = [MemberRecord(i, f"m{i}", (f"http://m{i}",), (), False) for i in (ME, LEADER)]
        self.engine = MemoryEngine()
        start = write_genesis(self.engine, 7, records)
        self.proposals = Proposals(1, timeout_s=5.0)
        self.reads = Reads(ME, 1, timeout_s=5.0)
        self.open = partial(Applier, is_local=self.proposals.is_local, member_id=ME)
        applier = self.open(self.engine)
        log = LogStore.create(MemoryEngine(), start, state_generation="1")
        config = RaftConfig(
            member_id=ME, random_ticks=lambda lo, hi: lo, applied_index=1, conf_state=start.conf_state
        )
        self.replica = Replica(RawNode(config, log), log, applier)
        self.requests = Requests(self.replica, self.proposals, self.reads)
        self.conf_state = start.conf_state
        self.batch_bytes: list[int] = []

    def applied(self, batch: AppliedBatch) -> tuple[()]:
        self.batch_bytes.append(sum(len(change.record) for _, changes in batch.changes for change in changes))
        return ()

    def win(self) -> None:
        """Win an election with the vote of the other member."""
        node = self.replica.node
        node.campaign()
        for is_pre_vote in (True, False):
            self.work()
            term = node.term + is_pre_vote
            self.replica.step(RequestVoteResponse(LEADER, ME, term, True, is_pre_vote))
        assert node.is_leader

    def work(self) -> list[object]:
        """Work until there is nothing left to do, and return the sent messages."""
        sent: list[object] = []
        while True:
            self.requests.begin(100.0)
            if not self.replica.node.has_ready():
                return sent
            for effect in self.replica.effects():
                if isinstance(effect, Send):
                    sent += effect.messages
                elif isinstance(effect, Apply):
                    finish(self.requests.apply(effect, self.applied))
                    self.replica.start_lease_clocks(100.0)
                elif isinstance(effect, Report):
                    self.replica.update_lease_clocks(effect.events, 100.0, 1.0)
                elif isinstance(effect, Write):
                    save = self.replica.begin_write(effect.persist, state_generation="2")
                    save.write()
                    sent += self.replica.written(effect.persist, save)
                    if effect.persist.snapshot is not None:
                        self.replica.restored(effect.persist.snapshot, self.open(self.engine))
                        self.requests.skipped(effect.persist.snapshot)


def test_a_snapshot_can_complete_a_waiting_read() -> None:
    member = Member()
    member.replica.step(Heartbeat(LEADER, ME, 3, 1, b""))
    member.work()
    answers: list[object] = []
    member.reads.add(answers.append, 100.0)
    (request,) = (m for m in member.work() if isinstance(m, ReadIndexRequest))
    member.replica.step(ReadIndexResponse(LEADER, ME, 3, 50, request.context))
    member.work()
    assert answers == [], "index 50 is not applied here"
    member.replica.step(InstallSnapshot(LEADER, ME, 3, SnapshotMetadata(50, 3, member.conf_state)))
    member.work()
    assert answers == [None]


def test_a_member_that_catches_up_holds_only_a_few_copies_of_a_large_value() -> None:
    member = Member()
    puts = [PutRequest(key=b"k", value=bytes(500_000)), *[PutRequest(key=b"k", ignore_value=True)] * 49]
    entries = tuple(
        Entry(3, index, EntryKind.NORMAL, encode_command(CommandKind.PUT, index, put.SerializeToString()))
        for index, put in enumerate(puts, 2)
    )
    member.replica.step(AppendEntries(LEADER, ME, 3, 1, 1, 51, entries))
    member.work()
    assert member.replica.applier.store.current_revision == 51
    assert max(member.batch_bytes) < 2 * STATE_BATCH_BYTES


def test_is_installing_tells_whether_a_received_state_will_be_used() -> None:
    member = Member()
    newer = SnapshotMetadata(50, 3, member.conf_state)
    member.replica.step(InstallSnapshot(LEADER, ME, 3, newer))
    assert member.replica.is_installing(newer), "accepted, but not written yet"
    member.work()
    assert not member.replica.is_installing(newer), "already in use"
    older = SnapshotMetadata(40, 3, member.conf_state)
    member.replica.step(InstallSnapshot(LEADER, ME, 3, older))
    assert not member.replica.is_installing(older)
    outdated = SnapshotMetadata(60, 2, member.conf_state)
    member.replica.step(InstallSnapshot(LEADER, ME, 2, outdated))
    assert not member.replica.is_installing(outdated), "its sender is no longer the leader"


def test_a_forwarded_proposal_of_zeros_is_ignored() -> None:
    member = Member()
    member.win()
    member.work()
    last_index, term = member.replica.node.last_index, member.replica.node.term
    command = encode_command(CommandKind.PUT, 1, PutRequest(key=b"k").SerializeToString())
    member.replica.step(Propose(LEADER, ME, term, (command, bytes(1000))))
    assert member.replica.node.last_index == last_index
    member.replica.step(Propose(LEADER, ME, term, (command,)))
    assert member.replica.node.last_index == last_index + 1


def test_commands_that_depend_on_the_leaders_clock_end_with_its_term() -> None:
    proposals = Proposals(1, timeout_s=5.0)
    answers: list[object] = []
    proposals.add(CommandKind.LEASE_REVOKE_MANY, b"", answers.append, 0.0, only_term=3)
    proposals.add(CommandKind.PUT, b"", lambda _: None, 0.0)
    assert len(proposals.take(3, 1)) == 2
    proposals.term_passed(4)
    assert [type(answer) for answer in answers] == [LeaderChangedError]
    assert len(proposals.take(4, 1)) == 1, "the client's write is proposed again"

    proposals.add(CommandKind.LEASE_REVOKE_MANY, b"", answers.append, 0.0, only_term=4)
    assert proposals.take(5, 1) == [], "the leader has changed in the meantime"
    assert [type(answer) for answer in answers] == [LeaderChangedError] * 2


def test_only_a_member_that_still_leads_can_renew_a_lease() -> None:
    member = Member()
    replica = member.replica
    member.win()
    with pytest.raises(NotLeaderError):
        Renewal(replica, [9], 100.0)  # elected, but the clocks have not started yet
    member.work()
    batch = member.engine.batch()
    replica.applier.lessor.grant(9, 60, batch)
    replica.applier.lessor.promote(100.0, 0.0)
    assert Renewal(replica, [9], 101.0).finish(102.0) == [60]

    renewal = Renewal(replica, [9], 110.0)
    replica.step(Heartbeat(LEADER, ME, replica.node.term + 1, 1, b""))
    with pytest.raises(NotLeaderError):
        renewal.finish(111.0)  # another member has confirmed the read


def test_a_new_leader_applies_all_earlier_entries_before_it_starts_lease_clocks() -> None:
    member = Member()
    grant = LeaseGrantRequest(ID=9, TTL=60)
    commands = [
        encode_command(CommandKind.LEASE_GRANT, 1, grant.SerializeToString()),
        *(
            encode_command(CommandKind.LEASE_CHECKPOINT, 2, _checkpoint(9, left_s).SerializeToString())
            for left_s in (2, 0)
        ),
    ]
    entries = tuple(Entry(3, index, EntryKind.NORMAL, data) for index, data in enumerate(commands, 2))
    # The log here has the renewal of the lease, but it is not known yet whether it is committed.
    member.replica.step(AppendEntries(LEADER, ME, 3, 1, 1, 3, entries))
    member.work()
    lessor = member.replica.applier.lessor
    assert member.replica.applier.applied_index == 3
    member.win()
    member.work()
    assert not lessor.is_primary
    assert lessor.checkpoints(100.0) == lessor.expired(200.0, 10) == []
    node = member.replica.node
    member.replica.step(AppendEntriesResponse(LEADER, ME, node.term, node.last_index, False, 0, 0))
    member.work()
    assert lessor.time_to_live(9, 100.0) == LeaseLife(60, 61, ())


def _checkpoint(lease_id: int, left_s: int) -> LeaseCheckpointRequest:
    return LeaseCheckpointRequest(checkpoints=[LeaseCheckpoint(ID=lease_id, remaining_TTL=left_s)])


def test_replaced_entries_are_not_confirmed() -> None:
    member = Member()
    mine = [Entry(3, index, EntryKind.NORMAL, b"") for index in (2, 3)]
    member.replica.step(AppendEntries(LEADER, ME, 3, 1, 1, 1, tuple(mine)))
    theirs = Entry(4, 2, EntryKind.NORMAL, b"")
    member.replica.step(AppendEntries(LEADER, ME, 4, 1, 1, 1, (theirs,)))
    promises = [m for m in member.work() if isinstance(m, AppendEntriesResponse)]
    assert [(m.term, m.index) for m in promises] == [(4, 2)]
