"""What a whole member does about a silent leader. Time is simulated."""

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.core import leader_probe
from kvnode.server.errors import RequestTimeoutError
from kvtest.sim.network import url_of

from .test_stepping_aside import QUIET, Story, story


def interrupt(world, leader, *followers):
    """Cut off the leader. As with real connections, it doesn't notice a short outage."""
    endpoint = world.network.listening[leader]
    endpoint.connected = lambda _: True
    endpoint.handler.peer_unreachable = lambda _: None
    world.cut(*((leader, follower) for follower in followers))


@story
def test_a_silent_leader_is_replaced_early_but_its_leases_end_no_earlier(world, leader, one, other):
    world.propose(CommandKind.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=3))
    world.advance(0.1)
    world.cut((leader, one), (leader, other))
    put = world.put(one, b"k")
    world.advance(0.6)
    assert put.results
    world.advance(4.4)  # to an election timeout, the usual extension and the TTL after the cut
    assert 7 in world.member(one).applier.lessor
    world.advance(2)
    assert 7 not in world.member(one).applier.lessor


def let_packets_arrive(world, *followers):
    for follower in followers:
        world.network.listening[follower].received_packets = lambda _: round(1000 * world.now_s)


@story
def test_a_leader_whose_packets_arrive_is_not_silent(world, leader, *followers):
    interrupt(world, leader, *followers)
    let_packets_arrive(world, *followers)
    world.advance(0.85)
    assert {world.member(each).consensus.node.leader_id for each in followers} == {leader}


@story
def test_a_packet_ends_a_doubt(world, leader, one, other):
    interrupt(world, leader, one)
    world.advance(0.45)
    assert world.member(one).consensus.node.doubts_leader
    let_packets_arrive(world, one)
    world.advance(0.11)
    assert not world.member(one).consensus.node.doubts_leader


def test_members_wait_for_a_long_election_timeout(monkeypatch):
    def script(world, leader, one, other):
        world.cut((leader, one), (leader, other))
        put = world.put(one, b"k")
        world.advance(0.85)
        assert {world.member(each).consensus.node.leader_id for each in (one, other)} == {leader}
        world.advance(4)
        assert put.results

    monkeypatch.setattr(leader_probe, "MAX_PROBING_TIMEOUT_MS", 999)
    Story(script, QUIET).run()


@story
def test_a_membership_change_lives_through_a_short_outage_of_its_leader(world, leader, one, other):
    world.cut((leader, one), (leader, other))
    world.member(leader).reconfiguration._check_quorum = lambda _: None  # real connections outlast the outage
    change = world.start(leader, lambda member: member.reconfiguration.add([url_of(4)], True))
    world.advance(0.7)
    world.cut()
    world.advance(1)
    assert world.leader().member_id != leader
    assert change.result()
    assert len(world.leader().applier.membership.learners) == 1


@story
def test_a_question_for_a_leases_time_lives_through_a_short_outage_of_its_leader(world, leader, *followers):
    world.propose(CommandKind.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=30))
    world.advance(0.1)
    interrupt(world, leader, *followers)
    question = world.start(leader, lambda member: member.leases.time_to_live(7, False))
    world.advance(0.7)
    world.cut()
    world.advance(1)
    assert world.leader().member_id != leader
    assert question.result().grantedTTL == 30


@pytest.mark.parametrize("choose", [min, max])
def test_a_transfer_lives_through_a_short_outage_of_its_leader(choose):
    def script(world, leader, *followers):
        interrupt(world, leader, *followers)
        transfer = world.start(leader, lambda member: member.leadership.move_to(choose(followers)))
        world.advance(0.7)
        assert world.leader().member_id in followers
        world.cut()
        world.advance(0.5)
        assert transfer.result() is None
        assert world.leader().member_id == choose(followers)

    Story(script).run()


@story
def test_a_transfer_that_a_later_one_has_replaced_is_not_repeated(world, leader, *followers):
    interrupt(world, leader, *followers)
    earlier = world.start(leader, lambda member: member.leadership.move_to(max(followers)))
    later = world.start(leader, lambda member: member.leadership.move_to(min(followers)))
    world.advance(0.7)
    world.cut()
    world.advance(8)
    assert isinstance(earlier.exception(), RequestTimeoutError)
    assert later.result() is None
    assert world.leader().member_id == min(followers)


@story
def test_a_promotion_lives_through_a_short_outage_of_leader_and_learner(world, leader, *followers):
    addition = world.start(leader, lambda member: member.reconfiguration.add([url_of(4)], True))
    world.advance(2)
    learner = addition.result().id
    world.aside_during(10)  # a learner's share of the log must not depend on one entry
    interrupt(world, leader, *followers)
    world.network.sever(world.network.severed | {(learner, follower) for follower in followers})
    promotion = world.start(followers[0], lambda member: member.reconfiguration.promote(learner))
    world.advance(0.7)
    world.cut()
    world.advance(2)
    assert world.leader().member_id != leader
    promotion.result()
    assert not world.leader().applier.membership.learners


@story
def test_a_leader_that_returns_in_an_early_election_is_no_new_leader(world, leader, one, other):
    """Otherwise the alert KVClusterLeaderChanges could count each outage twice."""

    def followers():
        members = map(world.member, (one, other))
        return [(each.consensus.node.leader_id, each.stats.leader_changes) for each in members]

    before = followers()
    world.cut((leader, one), (leader, other))
    while followers() == before:
        world.advance(0.0002)
    world.cut((one, other))
    world.advance(1)
    assert world.counts["leader given up"]
    assert followers() == before
