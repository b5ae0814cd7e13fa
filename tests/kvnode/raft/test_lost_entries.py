"""A leader repairs a member that has lost entries, and a member notices if its leader has lost some."""

import pytest
from kvnode.raft.config import RaftConfig
from kvnode.raft.errors import ImpossibleMessageError, LostCommitError
from kvnode.raft.events import SnapshotRequested
from kvnode.raft.messages import AppendEntries, AppendEntriesResponse, Heartbeat, ReadIndexResponse
from kvnode.raft.raw_node import RawNode
from kvnode.raft.storage import genesis
from kvnode.raft.types import ConfState, HardState, SnapshotMetadata
from kvtest.members.memory_log import MemoryLogStorage
from kvtest.raft.world import World, first_ticks, ids, past_entries

A, B, C = ids(1, 2, 3)


def set_back(world: World, terms: list[int]) -> None:
    """Restart member 3 with a log that has entries of these terms."""
    disk = MemoryLogStorage(genesis([A, B, C]))
    disk.save(HardState(world[1].term, A), past_entries(terms))
    world.add_member(3, disk, world.states[1])


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_log_that_ends_too_early_is_filled_again(is_compacted):
    world = World([1, 2, 3])
    world.elect(1)
    world.propose(1, b"acknowledged")
    world.run(2)
    if is_compacted:
        world.snapshot(1)
    set_back(world, [])
    with pytest.raises(ImpossibleMessageError, match="asks for the entries again"):
        world.run(2)
    world.settle()
    world.run(2)
    assert (world.members[C].machine, world.leader(), world[1].term) == (world.members[A].machine, 1, 2)


def test_entries_that_were_replaced_are_not_committed_when_they_come_back():
    world = World([1, 2, 3], logs={1: [1, 3], 2: [1, 3], 3: [1, 2, 2, 2]})
    world.elect(1)
    world.run(2)
    set_back(world, [1, 2, 2, 2])
    world.run(3)
    assert (world.members[C].machine, world.log_of(3)) == (world.members[A].machine, world.log_of(1))


def test_a_repeated_request_costs_no_snapshot():
    world = World([1, 2, 3])
    world.elect(1)
    world.run(2)
    world.snapshot(1)
    for _ in range(2):
        world.deliver(AppendEntriesResponse(C, A, 2, 0, True, 0, 0))
    world.run(2)
    assert world[1].status().progress[C].match_index == world[1].last_index
    assert not world.events(1, SnapshotRequested)


def committed(terms: list[int], *, is_compacted: bool = False) -> RawNode:
    """Return member 3 with committed entries of these terms, from index 2 on."""
    entries = past_entries(terms)
    last = entries[-1]
    snapshot = SnapshotMetadata(last.index, last.term, ConfState((A, B, C)))
    disk = MemoryLogStorage(snapshot if is_compacted else genesis([A, B, C]))
    disk.save(HardState(last.term, A, last.index), [] if is_compacted else entries)
    return RawNode(RaftConfig(member_id=C, random_ticks=first_ticks), disk)


def appends(terms: list[int]) -> list[AppendEntries]:
    """Return what a leader with this log may send: its last entries, from each position on."""
    entries = tuple(past_entries(terms))
    return [
        AppendEntries(A, C, 3, at + 1, prev_term, 1, entries[at:], False)
        for at, prev_term in enumerate([1, *terms][:5])
    ]


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("leaders_terms", [[2, 3], [2, 2, 2, 3], [2, 3, 3, 3, 3, 3]], ids=str)
def test_a_member_notices_that_its_leader_has_replaced_committed_entries(leaders_terms, is_compacted):
    for append in appends(leaders_terms):
        node = committed([2, 2, 2, 2], is_compacted=is_compacted)
        with pytest.raises(LostCommitError, match="committed on this member, but the leader 1 lacks it"):
            node.step(append)
        assert (node.last_index, node.ready().messages) == (5, ())


@pytest.mark.parametrize("is_compacted", [False, True])
@pytest.mark.parametrize("leaders_terms", [[2], [2, 2, 3], [2, 2, 3, 3, 3]], ids=str)
def test_an_old_append_with_committed_entries_is_no_sign_of_a_loss(leaders_terms, is_compacted):
    for append in appends(leaders_terms):
        node = committed([2, 2, 3, 3], is_compacted=is_compacted)
        node.step(append)
        assert node.last_index == max(5, len(leaders_terms) + 1)


def test_a_read_shows_that_a_leader_of_the_same_term_has_a_shorter_log():
    node = committed([2, 2, 2, 2])
    node.step(Heartbeat(A, C, 2, 0, b""))
    node.read_index(b"now")
    node.step(ReadIndexResponse(A, C, 2, 3, b"before the restart"))
    node.step(ReadIndexResponse(A, C, 2, 5, b"now"))
    with pytest.raises(LostCommitError, match="entry 5 is committed"):
        node.step(ReadIndexResponse(A, C, 2, 4, b"now"))
