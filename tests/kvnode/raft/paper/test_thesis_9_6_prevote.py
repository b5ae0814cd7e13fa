"""Raft thesis sections 9.6 (pre-vote), 4.2.3 (disruptive members) and 6.2 (a leader without a quorum)."""

import random
from itertools import permutations, product

import pytest
from kvnode.raft.events import BecameCandidate, BecamePreCandidate, QuorumLost
from kvnode.raft.messages import Heartbeat, RequestVote, RequestVoteResponse
from kvnode.raft.ready import Role
from kvtest.raft.world import World, ids, last_ticks

A, B, C = ids(1, 2, 3)


def test_a_pre_vote_changes_no_term_and_no_vote():
    """Section 9.6: a candidate only increments its term if a majority would vote for it."""
    world = World([1, 2, 3])
    world[1].campaign()
    world.perform_ready(1)
    assert (world[1].role, world[1].term, world[1].status().vote) == (Role.PRE_CANDIDATE, 1, 0)
    assert world.network == [
        RequestVote(A, B, 2, 1, 1, is_pre_vote=True, is_transfer=False),
        RequestVote(A, C, 2, 1, 1, is_pre_vote=True, is_transfer=False),
    ]
    world.deliver_all()
    world.turn(2)
    assert (world[2].term, world[2].status().vote) == (1, 0)
    assert world.network == [RequestVoteResponse(B, A, 2, granted=True, is_pre_vote=True)]


def test_a_majority_of_pre_votes_starts_the_election():
    """Section 9.6."""
    world = World([1, 2, 3])
    world.elect(1)
    assert world.events(1, BecamePreCandidate) == [BecamePreCandidate(1)]
    assert world.events(1, BecameCandidate) == [BecameCandidate(2)]


def test_an_isolated_member_does_not_raise_the_term():
    """Section 9.6: a partitioned server must not depose the leader when it rejoins."""
    world = World([1, 2, 3])
    world.elect(1)
    world.partition([1, 2], [3])
    world.run(100)
    assert world[3].term == 2
    world.heal()
    world.run(5)
    assert (world.leader(), world[1].term) == (A, 2)


@pytest.mark.parametrize("check_quorum", [True, False])
def test_a_candidate_with_an_outdated_log_gets_no_pre_vote(check_quorum):
    """Section 9.6: the same rule as for a vote."""
    world = World([1, 2, 3], logs={1: [1]}, check_quorum=check_quorum)
    world[1].step(RequestVote(B, A, 2, 1, 1, is_pre_vote=True, is_transfer=False))
    world.turn(1)
    assert world.network == [RequestVoteResponse(A, B, 1, granted=False, is_pre_vote=True)]


def test_a_pre_vote_from_an_earlier_term_is_not_counted():
    """The voter may have followed a leader of that term since, so its vote is void for the next term."""
    world = World([1, 2, 3])
    world.elect(1)
    world.partition([1], [2, 3])
    world[1].step(Heartbeat(B, A, 3, 1, b""))
    world.turn(1)
    for _ in range(20):
        world[1].tick()
    assert world[1].role is Role.PRE_CANDIDATE
    world[1].step(RequestVoteResponse(C, A, 3, granted=True, is_pre_vote=True))
    assert (world[1].role, world[1].term) == (Role.PRE_CANDIDATE, 3)


def test_several_pre_votes_may_be_granted_in_one_term():
    """Section 9.6: a pre-vote doesn't bind the voter."""
    world = World([1, 2, 3])
    for candidate in (B, C):
        world[1].step(RequestVote(candidate, A, 2, 1, 1, is_pre_vote=True, is_transfer=False))
    world.turn(1)
    assert [message.granted for message in world.sent(RequestVoteResponse)] == [True, True]


def test_a_refused_pre_vote_from_a_higher_term_updates_the_term():
    """Section 5.1 of the paper also applies to answers to pre-votes."""
    world = World([1, 2, 3])
    world[1].campaign()
    world[1].step(RequestVoteResponse(B, A, 7, granted=False, is_pre_vote=True))
    assert (world[1].role, world[1].term) == (Role.FOLLOWER, 7)


def test_pre_votes_do_not_count_as_votes():
    world = World([1, 2, 3])
    world[1].campaign()
    world[1].step(RequestVoteResponse(B, A, 2, granted=True, is_pre_vote=True))
    assert world[1].role is Role.CANDIDATE
    world.turn(1)
    world[1].step(RequestVoteResponse(C, A, 2, granted=True, is_pre_vote=True))
    assert world[1].role is Role.CANDIDATE


@pytest.mark.parametrize("is_pre_vote", [True, False], ids=["pre-vote", "vote"])
def test_a_member_with_an_active_leader_ignores_vote_requests(is_pre_vote):
    """Section 4.2.3: within the minimum election timeout it neither votes nor updates its term."""
    world = World([1, 2, 3])
    world.elect(1)
    for number in (1, 2):
        world[number].step(RequestVote(C, ids(number)[0], 9, 9, 9, is_pre_vote, is_transfer=False))
        world.turn(number)
    assert world.network == []
    assert (world[1].term, world[2].term) == (2, 2)


def test_a_member_votes_after_an_election_timeout_without_its_leader():
    """Section 4.2.3."""
    world = World([1, 2, 3], random_ticks=last_ticks)
    world.elect(1)
    world.tick(2, count=10)
    world[2].step(RequestVote(C, B, 9, 9, 9, is_pre_vote=False, is_transfer=False))
    world.turn(2)
    assert [message.granted for message in world.sent(RequestVoteResponse)] == [True]


def test_a_leader_without_a_quorum_steps_down():
    """Section 6.2: otherwise its clients would wait for it indefinitely."""
    world = World([1, 2, 3])
    world.elect(1)
    world.run(12)
    world.partition([1], [2, 3])
    world.tick(1, count=21)
    world.turn(1)
    assert (world[1].role, world[1].leader_id) == (Role.FOLLOWER, 0)
    assert world.events(1, QuorumLost) == [QuorumLost(2)]


def test_a_leader_with_a_quorum_stays_leader():
    """Section 6.2."""
    world = World([1, 2, 3])
    world.elect(1)
    world.crash(3)
    world.run(60)
    assert (world.leader(), world[1].term) == (A, 2)


def test_a_crashed_leader_is_replaced():
    """Sections 9.6 and 4.2.3 together must not prevent elections."""
    world = World([1, 2, 3], random_ticks=random.Random(1).randint)
    world.elect(1)
    world.crash(1)
    world.run(40)
    assert world.leader() in (B, C)


def test_followers_campaign_within_a_few_ticks_when_the_leader_is_gone():
    """Section 4.2.3 lets them vote as soon as they have no leader. They need not wait for the timeout."""
    world = World([1, 2, 3], random_ticks=last_ticks)
    world.elect(1)
    world.partition([1], [2, 3])
    world[2].report_gone(A)
    world[3].report_gone(A)
    assert (world[2].leader_id, world[3].leader_id) == (0, 0)
    world.tick(2, count=4)
    world.settle()
    assert (world[2].role, world[2].term) == (Role.LEADER, 3)


def test_one_follower_that_misses_the_leader_does_not_replace_it():
    """Section 4.2.3: members with an active leader ignore the candidate."""
    world = World([1, 2, 3], random_ticks=last_ticks)
    world.elect(1)
    world.partition([1, 3], [2, 3])
    world[2].report_gone(A)
    world.tick(2, count=4)
    world.settle()
    assert world[2].role is Role.PRE_CANDIDATE
    assert (world.leader(), world[1].term, world[3].leader_id) == (A, 2, A)


def test_a_follower_follows_its_leader_again_after_a_message():
    """Section 5.2: a message from the leader of the term ends the search for a new one."""
    world = World([1, 2, 3], random_ticks=last_ticks)
    world.elect(1)
    world[2].report_gone(A)
    world.tick(1)
    world.settle()
    assert world[2].leader_id == A
    world.tick(2, count=4)
    assert world[2].role is Role.FOLLOWER


def test_the_loss_of_a_follower_changes_no_leader():
    world = World([1, 2, 3])
    world.elect(1)
    world[2].report_gone(C)
    world[1].report_gone(B)
    assert (world[2].leader_id, world[1].role) == (A, Role.LEADER)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("has_equal_logs", [True, False])
def test_survivors_need_one_term_and_no_tick_in_whatever_order_they_notice(size, has_equal_logs):
    voters = list(range(1, size + 1))
    for order, notice_together in product(permutations(voters[1:]), [True, False]):
        world = World(voters)
        world.elect(1)
        if not has_equal_logs:
            world.partition([1, size], voters[1:-1])
            world.propose(1, b"x")
            world.settle()
        world.partition([1], voters[1:])
        for number in order:
            world[number].report_gone(A)
            if not notice_together:
                world.settle()
        world.settle()
        assert world[world.leader()].term == 3, order
        if notice_together:
            assert world.leader() == (2 if has_equal_logs else size)


def test_a_survivor_asks_again_for_the_vote_of_one_that_cannot_stand():
    world = World([1, 2, 3])
    world.elect(1)
    world.partition([1], [2, 3])
    world[3].report_fitness(is_fit=False)
    for number in (2, 3):
        world[number].report_gone(A)
        world.settle()
    world.run(1)
    assert world.leader() == B


def test_a_first_survivor_that_cannot_win_only_delays_the_others():
    world = World([1, 2, 3, 4, 5], random_ticks=random.Random(1).randint)
    world.elect(1)
    world.partition([2, 3, 4])
    world.severed |= {(2, 4), (4, 2)}
    for number in (2, 3, 4):
        world[number].report_gone(A)
    world.run(8)
    assert world.leader() == C


def test_without_pre_vote_survivors_stand_one_after_the_other():
    world = World([1, 2, 3], pre_vote=False)
    world.elect(1)
    world.partition([1], [2, 3])
    for number in (2, 3):
        world[number].report_gone(A)
    world.run(2)
    assert (world.leader(), world[2].term) == (B, 3)


def test_without_pre_vote_a_first_survivor_with_a_short_log_costs_no_timeout():
    world = World([1, 2, 3], pre_vote=False)
    world.elect(1)
    world.partition([1, 3], [2])
    world.propose(1, b"x")
    world.settle()
    world.partition([1], [2, 3])
    for number in (2, 3):
        world[number].report_gone(A)
    world.run(9)
    assert world.leader() == C
