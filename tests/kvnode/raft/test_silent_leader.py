"""A silent leader is given up early only if two voters doubt it, and clients then wait for the next."""

from itertools import permutations

import pytest
from kvnode.raft.events import BecamePreCandidate
from kvnode.raft.messages import RequestVote
from kvnode.raft.ready import Role
from kvtest.raft.world import World, ids, last_ticks

A, B = ids(1, 2)
TIMEOUT_TICKS = 10


def silent_leader(size: int = 3, **config) -> World:
    voters = list(range(1, size + 1))
    world = World(voters, **config)
    world.elect(1)
    world.partition([1], voters[1:])
    world.run(2)
    return world


def until_candidate(world: World, leader: int, *numbers: int) -> None:
    """Let these members doubt their leader, and stop when the first of them has won the pre-vote."""
    for number in numbers:
        world[number].report_silent(leader)
    while world[numbers[0]].role is not Role.CANDIDATE:
        for number in numbers:
            world.turn(number)
        world.deliver_all()


def doubt(world: World, *numbers: int) -> None:
    for number in numbers:
        world[number].report_silent(A)
        world.settle()


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("doubt_together", [True, False])
def test_survivors_need_one_term_in_whatever_order_they_doubt(size, doubt_together):
    for order in permutations(range(2, size + 1)):
        world = silent_leader(size)
        for number in order:
            world[number].report_silent(A)
            if not doubt_together:
                world.settle()
        world.settle()
        assert [world[number].term for number in order if world[number].is_leader] == [3], order


def test_a_member_that_doubts_alone_keeps_its_leader():
    world = silent_leader()
    doubt(world, 2)
    world.run(5)
    assert (world[2].role, world[2].leader_id, world[3].leader_id) == (Role.FOLLOWER, A, A)


def test_a_member_that_is_no_voter_confirms_no_doubt():
    world = silent_leader()
    doubt(world, 2)
    world[2].step(RequestVote(*ids(9), B, 3, 99, 2, True, False))
    assert world[2].leader_id == A


def test_a_message_from_the_leader_ends_the_doubt():
    world = silent_leader()
    doubt(world, 2)
    world.heal()
    world.run(1)
    world.partition([1], [2, 3])
    world.run(2)
    doubt(world, 3)
    assert (world[2].leader_id, world[3].leader_id) == (A, A)


def test_without_pre_vote_nobody_doubts():
    world = silent_leader(pre_vote=False)
    doubt(world, 2, 3)
    world.run(5)
    assert (world[2].leader_id, world[3].leader_id) == (A, A)


@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
@pytest.mark.parametrize("reason", ["unfit", "long timeout"])
def test_a_member_that_should_not_lead_only_confirms_the_doubt(order, reason):
    world = silent_leader(timeouts={1: 4, 2: 10, 3: 4} if reason == "long timeout" else None)
    world[2].report_fitness(is_fit=reason != "unfit")
    doubt(world, *order)
    world.run(1)
    assert world[3].is_leader
    assert not world.events(2, BecamePreCandidate)


@pytest.mark.parametrize("has_new_entry", [False, True])
def test_a_leader_that_returns_between_pre_vote_and_vote_costs_no_tick_and_no_call(has_new_entry):
    world = silent_leader()
    until_candidate(world, A, 2, 3)
    world.heal()
    if has_new_entry:
        world.propose(1, b"x")
    world.tick(1)
    world.turn(1)
    world.deliver_all()
    assert world[3].leader_id == A
    for _ in range(20):
        for number in (1, 2, 3):
            world.turn(number)
        world.deliver_all()
        assert not any(world[number].is_leaderless for number in (1, 2, 3))
    assert (world.leader(), world[1].term) == ((3, 4) if has_new_entry else (2, 3))


def test_a_leader_that_returns_and_spoils_an_early_election_of_five_costs_two_ticks():
    world = World(range(1, 6))
    world.elect(2)
    world.partition([2, 3], [1, 4, 5])
    world.run(2)
    until_candidate(world, B, 1, 4, 5)
    world.partition([1], [2, 3, 4, 5])
    world.propose(2, b"x")
    world.tick(2)
    for _ in range(4):
        for number in (2, 3, 4, 5):
            world.turn(number)
        world.deliver_all()
    assert world[5].last_index > world[1].last_index
    world.heal()
    world.settle()
    assert world[1].role is not Role.LEADER
    world.run(2)
    assert world[world.leader()].term == 4


def test_clients_wait_for_an_early_election_to_be_repeated_but_not_for_ever():
    world = silent_leader(random_ticks=last_ticks)
    until_candidate(world, A, 2, 3)
    world.partition([1], [2], [3])
    world.run(4 * TIMEOUT_TICKS)
    assert (world[2].leader_id, world[2].is_leaderless) == (0, False)
    world.run(TIMEOUT_TICKS)
    assert world[2].is_leaderless


def test_a_minority_that_gives_up_its_leader_refuses_clients_when_its_timeout_would_have_ended():
    world = World(range(1, 6), random_ticks=last_ticks)
    world.elect(1)
    world.partition([1, 4, 5], [2, 3])
    world.run(2)
    doubt(world, 2, 3)
    world.run(2 * TIMEOUT_TICKS - 4)
    assert [(world[number].leader_id, world[number].is_leaderless) for number in (2, 3)] == [(0, False)] * 2
    world.run(1)
    assert [world[number].is_leaderless for number in (2, 3)] == [True, True]
    world.heal()
    world.run(1)
    assert (world.leader(), world[1].term, world[2].leader_id) == (A, 2, A)


def test_a_member_that_has_given_up_its_leader_still_takes_over_at_its_request():
    world = World(range(1, 6))
    world.elect(1)
    world.partition([1, 4, 5], [2, 3])
    world.run(2)
    doubt(world, 2, 3)
    assert world[2].role is Role.PRE_CANDIDATE
    world.heal()
    world[1].transfer_leadership(B)
    world.settle()
    assert world.leader() == B


def test_the_end_of_a_process_and_a_transfer_begin_no_grace():
    world = World([1, 2, 3])
    world.elect(1)
    world[1].transfer_leadership(B)
    world.settle()
    assert (world.leader(), [world[number].grace_ticks for number in (1, 2, 3)]) == (B, [0, 0, 0])
    world.crash(2)
    world[3].report_gone(B)
    assert world[3].is_leaderless
