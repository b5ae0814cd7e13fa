"""A member whose election timeout is over twice another's doesn't campaign while that one can win."""

import random
from itertools import permutations

import pytest
from kvnode.raft.events import BecameCandidate, BecamePreCandidate
from kvnode.raft.ready import Role
from kvtest.raft.world import World, first_ticks, last_ticks

#: Member 1 comes first in the order of survivors.
FAR = 1


def cluster(timeouts: list[int], leader: int = 3, **config) -> World:
    world = World(range(1, len(timeouts) + 1), timeouts=dict(enumerate(timeouts, 1)), **config)
    world.elect(leader)
    return world


def kill(world: World, number: int, order=None) -> None:
    world.crash(number)
    for survivor in order or world.up():
        world[survivor].report_gone(number)
        world.settle()


def has_campaigned(world: World, number: int) -> bool:
    return bool(world.events(number, BecamePreCandidate) or world.events(number, BecameCandidate))


@pytest.mark.parametrize("timeouts", [[21, 10, 10], [100, 10, 10], [100, 100, 10, 10, 100]])
def test_a_near_survivor_wins_within_a_tick(timeouts):
    for order in permutations(set(range(1, len(timeouts) + 1)) - {3}):
        world = cluster(timeouts)
        kill(world, 3, order)
        world.run(1)  # it asks again those that had not noticed yet
        assert world.leader() in (2, 4), order
        assert timeouts[world.leader() - 1] == 10
        assert not has_campaigned(world, FAR)


def test_a_near_survivor_wins_without_pre_vote():
    world = cluster([100, 10, 10], pre_vote=False)
    kill(world, 3)
    world.run(4)
    assert (world.leader(), has_campaigned(world, FAR)) == (2, False)


@pytest.mark.parametrize("timeouts", [[20, 10, 10], [100, 100, 100], [100, 100, 10]])
def test_survivors_with_similar_timeouts_wait_for_nobody(timeouts):
    world = cluster(timeouts)
    world.crash(3)
    for number in (1, 2):
        world[number].report_gone(3)
    world.settle()
    assert world.leader() == FAR


@pytest.mark.parametrize("far_ticks", [21, 100])
def test_a_near_member_wins_after_a_leader_has_fallen_silent(far_ticks):
    for seed in range(30):
        world = cluster([far_ticks, 10, 10], random_ticks=random.Random(seed).randint)
        world.partition([1, 2], [3])
        world.run(far_ticks + 20)
        assert (world.leader(), has_campaigned(world, FAR)) == (2, False), f"seed {seed}"


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_the_far_member_campaigns_at_once_if_only_it_has_the_last_entry(order):
    world = cluster([100, 10, 10])
    world.partition([1, 3], [2])
    world.propose(3, b"x")
    world.settle()
    world.heal()
    kill(world, 3, order)
    world.run(1)
    assert world.leader() == FAR


def test_a_near_member_with_a_shorter_log_still_wins_if_enough_others_vote_for_it():
    world = cluster([100, 10, 10, 100, 100])
    world.partition([1, 3], [2, 4, 5])
    world.propose(3, b"x")
    world.settle()
    world.heal()
    kill(world, 3)
    world.run(1)
    assert (world.leader(), has_campaigned(world, FAR)) == (2, False)


@pytest.mark.parametrize("random_ticks", [first_ticks, last_ticks])
def test_a_near_member_that_cannot_win_delays_the_election_by_three_of_its_timeouts(random_ticks):
    world = cluster([100, 10, 10], random_ticks=random_ticks)
    world[2].report_fitness(is_fit=False)
    kill(world, 3)
    world.run(29)
    assert not has_campaigned(world, FAR)
    world.run(1)
    assert world.leader() == FAR


def test_nobody_waits_for_a_near_member_that_is_down():
    world = cluster([100, 10, 10, 100, 100])
    world.crash(2)
    kill(world, 3)
    assert world.leader()


def test_a_false_alarm_does_not_use_up_the_head_start():
    world = cluster([100, 10, 10])
    world[FAR].report_gone(3)
    world.run(50)
    assert world[FAR].leader_id == 3
    kill(world, 3)
    assert (world.leader(), has_campaigned(world, FAR)) == (2, False)


def test_the_far_member_takes_a_transfer():
    world = cluster([100, 10, 10])
    world[3].transfer_leadership(FAR)
    world.settle()
    assert world[FAR].role is Role.LEADER


def test_an_unfit_leader_chooses_a_near_successor():
    world = cluster([10, 10, 100], leader=1)
    world.run(2)
    world[1].report_fitness(is_fit=False)
    world.run(1)
    assert world.leader() == 2


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("timeouts", [[21, 10, 10], [300, 10, 10], [100, 10, 10, 10, 10]])
def test_near_members_that_keep_campaigning_in_vain_do_not_prevent_the_election(timeouts, pre_vote):
    for seed in range(20):
        world = cluster(timeouts, pre_vote=pre_vote, random_ticks=random.Random(seed).randint)
        stale = [2] if len(timeouts) == 3 else [2, 4]
        world.partition([number for number in world.up() if number not in stale], stale)
        world.propose(3, b"x")
        world.settle()
        for number in set(world.up()) - {FAR, *stale}:
            world.crash(number)
        world.heal()
        world.run(2 * timeouts[0] + 100)
        assert world.leader() == FAR, f"seed {seed}"
