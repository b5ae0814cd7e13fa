"""The leader sends entries to a quorum at once and to the other members later, several together."""

import pytest
from kvnode.raft.messages import AppendEntries
from kvnode.raft.pacing import MAX_DELAYED_ENTRIES
from kvnode.raft.types import ConfChange, ConfChangeKind
from kvtest.raft.world import World, ids

A, B, C, D, E = ids(1, 2, 3, 4, 5)


def led(voters: tuple[int, ...] = (1, 2, 3), learners: tuple[int, ...] = ()) -> World:
    """Return a settled cluster whose leader, member 1, delays entries. Its log ends at index 2."""
    world = World(voters, learners)
    world.elect(1)
    world.settle()
    world[1].pacer.delay_notices(on=True)
    world[1].pacer.delay_entries(on=True)
    return world


def write(world: World, count: int = 1, member: int = 1) -> None:
    """Propose entries one by one, each after the previous one is committed."""
    for _ in range(count):
        world[member].propose([b"x"])
        world.settle()


def ends(world: World) -> dict[int, int]:
    """Return the last index of each member's log."""
    return {number: world[number].last_index for number in world.up()}


def test_entries_are_first_sent_only_to_a_quorum():
    world = led()
    write(world)
    assert world[1].commit_index == 3
    assert sorted(ends(world).values()) == [2, 3, 3]
    assert world[1].pacer.is_delaying


def test_a_member_whose_client_has_just_read_gets_the_next_entries_at_once():
    world = led()
    write(world)
    late = next(number for number, end in ends(world).items() if end == 2)
    world.read(late, b"r")
    world.settle()
    for _ in range(MAX_DELAYED_ENTRIES - 1):
        write(world)
        assert world[late].last_index == world[1].last_index


def test_two_of_five_members_get_entries_later():
    world = led((1, 2, 3, 4, 5))
    write(world)
    assert world[1].commit_index == 3
    assert sorted(ends(world).values()) == [2, 2, 3, 3, 3]


def test_delayed_entries_are_sent_together_once_they_fill_a_message():
    world = led()
    write(world, MAX_DELAYED_ENTRIES - 1)
    late = next(number for number, end in ends(world).items() if end == 2)
    world[1].propose([b"x"])
    world.perform_ready(1)
    sent = [message for message in world.sent(AppendEntries) if message.to_id == late]
    assert [len(message.entries) for message in sent] == [MAX_DELAYED_ENTRIES]
    world.settle()
    assert set(ends(world).values()) == {2 + MAX_DELAYED_ENTRIES}


def test_delayed_entries_are_sent_when_the_delay_ends():
    world = led()
    write(world)
    world[1].pacer.delay_notices(on=False)
    world[1].pacer.delay_entries(on=False)
    world.settle()
    assert set(ends(world).values()) == {3}
    assert [world[number].commit_index for number in (1, 2, 3)] == [3, 3, 3]
    assert not world[1].pacer.is_delaying


def test_delayed_entries_are_sent_after_the_next_heartbeat():
    world = led()
    write(world)
    world.tick(1)
    world[1].pacer.delay_notices(on=True)
    world[1].pacer.delay_entries(on=True)
    world.settle()
    assert set(ends(world).values()) == {3}


def test_a_stalled_member_of_the_quorum_is_replaced_by_another():
    world = led()
    write(world)
    (quick,) = [number for number, end in ends(world).items() if number != 1 and end == 3]
    world.stalled.add(quick)
    write(world)
    assert world[1].commit_index == 3
    world[1].pacer.delay_entries(on=False)
    world.settle()
    assert world[1].commit_index == 4
    world[1].pacer.delay_entries(on=True)
    write(world)
    assert world[1].commit_index == 5, "the member that answered comes first"


def test_after_a_lost_connection_the_others_get_the_delayed_entries():
    world = led()
    write(world)
    (quick,) = [number for number, end in ends(world).items() if number != 1 and end == 3]
    other = 5 - quick
    world[1].propose([b"y"])
    world.perform_ready(1)
    for message in world.take_network():
        assert message.to_id == quick
    world.finish_persist(1)
    world.partition([1, other], [quick])
    world[1].report_unreachable(ids(quick)[0])
    world.settle()
    assert world[1].commit_index == 4
    assert world[other].last_index == 4


def test_the_fastest_member_gets_the_next_entry():
    world = led()
    world[1].pacer.delay_entries(on=False)
    world[1].propose([b"x"])
    world.perform_ready(1)
    world.deliver_all()
    for number in (2, 3):
        world.turn(number)
    world.finish_persist(1)
    answers = world.take_network()
    for message in sorted(answers, key=lambda message: message.from_id != C):
        world[1].step(message)
    assert world[1].commit_index == 3
    world.settle()
    world[1].pacer.delay_entries(on=True)
    write(world)
    assert ends(world) == {1: 4, 2: 3, 3: 4}


def test_a_member_with_a_waiting_client_gets_its_entry_at_once():
    for member in (2, 3):
        world = led()
        write(world, member=member)
        assert world[member].last_index == 3
        assert world[member].commit_index == 3
        assert world[5 - member].last_index == 2


def test_a_member_that_reads_gets_the_delayed_entries():
    world = led()
    write(world)
    late = next(number for number, end in ends(world).items() if end == 2)
    world[late].read_index(b"read")
    world.settle()
    assert [state.context for state in world.members[ids(late)[0]].read_states] == [b"read"]
    assert world[late].commit_index == 3


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_learner_gets_entries_later_unless_its_client_waits(is_awaited: bool):
    world = led((1, 2, 3), (4,))
    write(world, member=4 if is_awaited else 1)
    assert world[1].commit_index == 3
    assert world[4].last_index == (3 if is_awaited else 2)
    assert sorted(world[number].last_index for number in (1, 2, 3)) == [2, 3, 3]


def test_with_two_members_no_entries_are_delayed():
    world = led((1, 2))
    write(world)
    assert ends(world) == {1: 3, 2: 3}


def test_the_target_of_a_transfer_gets_the_delayed_entries():
    world = led()
    write(world)
    late = next(number for number, end in ends(world).items() if end == 2)
    world[1].transfer_leadership(ids(late)[0])
    world.settle()
    assert world[late].is_leader


def test_a_new_leader_delays_nothing():
    world = led()
    world[1].transfer_leadership(B)
    world.settle()
    write(world, member=2)
    assert len(set(ends(world).values())) == 1


def test_members_can_be_added_and_removed_while_entries_are_delayed():
    world = led()
    write(world)
    world.add_member(4)
    world[1].propose_conf_change(ConfChange(ConfChangeKind.ADD_VOTER, D))
    world.settle()
    world[1].propose_conf_change(ConfChange(ConfChangeKind.REMOVE, B))
    world.settle()
    world.tick(1)
    world.settle()
    assert world[1].conf_state.voters == (A, C, D)
    write(world)
    assert world[1].commit_index == world[1].last_index


def test_a_member_with_watches_gets_every_entry_and_commit_at_once():
    for member in (2, 3):
        world = led()
        world[member].await_commits(on=True)
        world.settle()
        write(world)
        assert world[member].commit_index == 3
        assert world[5 - member].last_index == 2


def test_a_member_without_watches_gets_entries_later_again():
    world = led()
    for member in (2, 3):
        world[member].await_commits(on=True)
    world.settle()
    write(world)
    assert set(ends(world).values()) == {3}
    for member in (2, 3):
        world[member].await_commits(on=False)
    world.tick(1)  # the answers to the heartbeat tell the leader
    world.settle()
    world[1].pacer.delay_entries(on=True)
    write(world)
    assert sorted(ends(world).values()) == [3, 4, 4]


def test_a_new_leader_learns_which_members_have_watches():
    world = led()
    world[3].await_commits(on=True)
    world.settle()
    world[1].transfer_leadership(B)
    world.settle()
    world.tick(2)
    world.settle()
    world[2].pacer.delay_notices(on=True)
    world[2].pacer.delay_entries(on=True)
    write(world, member=2)
    assert world[3].commit_index == world[2].commit_index
    assert world[1].last_index < world[3].last_index
