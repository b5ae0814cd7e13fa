"""When a follower may commit by itself.  Each condition has a story and a mutant."""

import pytest
from kvnode.raft.messages import AppendEntries, ReadIndexResponse, SyncNotice
from kvnode.raft.ready import ReadState
from kvnode.raft.sync_notices import MAX_BYTES
from kvnode.raft.types import ConfChange, ConfChangeKind, Entry, EntryKind
from kvtest.raft.world import World, ids, last_ticks
from kvtest.sim.mutants import Mutant, mutated

A, B, C, D = ids(1, 2, 3, 4)


def led(*voters, takes=True, **options):
    world = World(voters, random_ticks=last_ticks, takes_sync_notices=lambda _: takes, **options)
    world.elect(1)
    world.run(1)
    return world


def is_notified(world, data=b"x"):
    """Forward a write from B, and let the leader store it."""
    world[2].propose([data])
    world.turn(2)
    world.deliver_all()
    world.turn(1)
    return bool(world.sent(SyncNotice))


@pytest.mark.parametrize("voters", [(1, 2), (1, 2, 3)])
def test_a_write_through_a_follower_takes_one_round_trip(voters):
    world = led(*voters)
    assert is_notified(world)
    world.deliver_all()
    assert world[2].commit_index == 2, "it is not on the follower's disk yet"
    world.turn(2)
    assert (world[2].applied_index, world[1].commit_index) == (3, 2)


def test_a_read_on_the_other_follower_sees_that_write_after_one_round_trip():
    world = led(1, 2, 3)
    assert is_notified(world)
    world.deliver_all()
    world.turn(2)
    world.turn(3)
    world.take_network()  # the acknowledgements
    world.read(3, b"r")
    for member in (3, 1, 3):
        world.turn(member)
        world.deliver_all()
    assert world.members[C].read_states == [ReadState(3, b"r")]
    assert (world[3].applied_index, world[1].commit_index) == (3, 2)


def the_follower_is_too_old():
    return is_notified(led(1, 2, 3, takes=False))


def the_follower_is_a_learner():
    return is_notified(led(1, 3, 4, learners=(2,)))


def two_are_no_majority():
    return is_notified(led(1, 2, 3, 4))


def the_membership_is_changing():
    world = led(1, 2, 3)
    world[1].propose_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, D))
    return is_notified(world)


def reads_would_wait_for_a_large_entry():
    return is_notified(led(1, 2, 3), bytes(MAX_BYTES + 1))


def reads_would_wait_for_an_earlier_append():
    world = led(1, 2, 3)
    world[1].propose([b"earlier"])
    world.turn(1)
    world.take_network()
    return is_notified(world)


def commits(world, *messages):
    for message in messages:
        world[2].step(message)
    world.checker.stepped = world.checker.ready_made = lambda *_: None  # no member has sent these messages
    world.turn(2)
    return world[2].commit_index > 2


def append(sender, term):
    return AppendEntries(sender, B, term, 2, 2, 2, (Entry(term, 3, EntryKind.NORMAL, b"x"),))


def the_follower_has_a_former_leaders_entry():
    return commits(led(1, 2, 3), append(A, 2), SyncNotice(C, B, 3, 3))


def the_notice_is_a_former_leaders():
    return commits(led(1, 2, 3), SyncNotice(A, B, 2, 3), append(C, 3))


def a_former_leader_names_an_index_that_may_be_lost():
    world = led(1, 2, 3)
    commits(world, append(C, 3), ReadIndexResponse(A, B, 2, 4, b"r"))
    return bool(world.members[B].read_states)


@pytest.mark.sources
@pytest.mark.parametrize(
    ("story", "where", "old", "new"),
    [
        (the_follower_is_too_old, "sync_notices:send", "state.config.takes_sync_notices(to_id)", "True"),
        (the_follower_is_a_learner, "sync_notices:send", "state.is_quorum_with(to_id)", "True"),
        (two_are_no_majority, "sync_notices:send", "state.is_quorum_with(to_id)", "True"),
        (the_membership_is_changing, "sync_notices:send", "state.pending_conf_index", "0"),
        (reads_would_wait_for_a_large_entry, "sync_notices:send", "_is_quick(progress)", "True"),
        (reads_would_wait_for_an_earlier_append, "sync_notices:send", "_is_quick(progress)", "True"),
        (the_follower_has_a_former_leaders_entry, "sync_notices:commit_if_synced", "log.matches", "max"),
        (the_notice_is_a_former_leaders, "state:RaftState._reset", "self.notified_index = 0", "pass"),
        (
            a_former_leader_names_an_index_that_may_be_lost,
            "read_index:handle_response",
            "message.term >= state.term",
            "True",
        ),
    ],
)
def test_otherwise_the_shortcut_is_not_taken(story, where, old, new):
    assert not story()
    with mutated(Mutant(story.__name__, "", f"kvnode.raft.{where}", old, new)):
        assert story()
