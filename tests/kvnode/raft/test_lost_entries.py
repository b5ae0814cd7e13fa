"""A leader repairs a member whose disk has lost entries that it had acknowledged."""

import pytest
from kvnode.raft.errors import ImpossibleMessageError
from kvnode.raft.events import SnapshotRequested
from kvnode.raft.messages import AppendEntriesResponse
from kvnode.raft.storage import genesis
from kvnode.raft.types import HardState
from kvtest.members.memory_log import MemoryLogStorage
from kvtest.raft.world import World, ids, past_entries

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
