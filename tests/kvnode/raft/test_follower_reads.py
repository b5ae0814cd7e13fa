"""When a follower's request for a read index is a quorum's confirmation.

Each condition has a story and a mutant. They are scripted, because random faults rarely or never reach some.
"""

import pytest
from kvnode.raft.messages import Heartbeat, ReadIndexRequest, ReadIndexResponse
from kvnode.raft.ready import ReadState, Role
from kvnode.raft.types import ConfChange, ConfChangeKind
from kvtest.raft.world import World, ids, last_ticks
from kvtest.sim.mutants import Mutant, mutated

A, B = ids(1, 2)


def led(*voters, **options):
    world = World(voters, random_ticks=last_ticks, **options)
    world.elect(1)
    world.run(1)
    return world


def is_answered_at_once(world, later_terms=0):
    assert world[1].role is Role.LEADER
    world[1].step(ReadIndexRequest(B, A, world[1].term + later_terms, b"r"))
    world.perform_ready(1)
    return bool(world.sent(ReadIndexResponse))


@pytest.mark.parametrize("voters", [(1, 2), (1, 2, 3)])
def test_a_read_takes_one_round_trip(voters):
    world = led(*voters)
    world.read(2, b"r")
    for member in (2, 1, 2):
        world.turn(member)
        assert not world.sent(Heartbeat)
        world.deliver_all()
    assert world.members[B].read_states == [ReadState(2, b"r")]


def the_sender_may_have_voted_for_another():
    return is_answered_at_once(led(1, 2, 3), later_terms=1)


def the_sender_is_a_learner():
    return is_answered_at_once(led(1, 3, 4, learners=(2,)))


def the_leader_was_removed():
    world = led(1, 2, 3, 4)
    world[1].apply_conf_change(ConfChange(ConfChangeKind.REMOVE, A))
    return is_answered_at_once(world)


def two_are_no_majority():
    return is_answered_at_once(led(1, 2, 3, 4))


def the_commit_index_is_unknown():
    world = World((1, 2, 3), random_ticks=last_ticks)
    world[1].campaign()
    while world[1].role is not Role.LEADER:
        for member in (1, 2, 3):
            world.turn(member)
        world.deliver_all()
    return is_answered_at_once(world)


@pytest.mark.sources
@pytest.mark.parametrize(
    ("story", "condition"),
    [
        (the_sender_may_have_voted_for_another, "message.term == state.term"),
        (the_sender_is_a_learner, "tracker.is_voter(member_id)"),
        (the_leader_was_removed, "tracker.is_voter(self.member_id)"),
        (two_are_no_majority, "majority(len(tracker.conf_state.voters)) <= 2"),
        (the_commit_index_is_unknown, "self.committed_in_term()"),
    ],
)
def test_otherwise_a_read_waits_for_a_round(story, condition):
    assert not story()
    where = "read_index:_proves_quorum" if "message" in condition else "state:RaftState.is_quorum_with"
    with mutated(Mutant(story.__name__, "", f"kvnode.raft.{where}", condition, "True")):
        assert story()
