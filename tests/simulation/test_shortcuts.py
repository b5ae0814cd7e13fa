"""What whole members do when the leader and one follower are a quorum. Time is simulated."""

from dataclasses import replace

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.pb import rpc_pb2 as pb
from kvnode.raft.messages import AppendEntries, AppendEntriesResponse, Heartbeat
from kvtest.sim.mutants import Mutant, mutated

from .test_stepping_aside import QUIET, Story, story

LEASE = 7


def drop(world, kind, *senders):
    for sender in senders:
        endpoint = world.network.listening[sender]
        endpoint.send = lambda messages, send=endpoint.send: send(m for m in messages if type(m) is not kind)


def grant(world):
    world.propose(CommandKind.LEASE_GRANT, pb.LeaseGrantRequest(ID=LEASE, TTL=30))
    world.advance(0.3)


def is_renewed(world, number):
    results = []
    world.processes[number].call(lambda: world.member(number).leases.renew(LEASE, results.append))
    world.advance(0.05)
    return results == [30]


def outcome_of(script, voters=3):
    outcomes = []
    Story(lambda *given: outcomes.append(script(*given)), replace(QUIET, voters=voters)).run()
    return outcomes.pop()


def renews_without_heartbeats(world, leader, follower, *_):
    grant(world)
    drop(world, Heartbeat, leader)
    return is_renewed(world, follower)


def test_a_renewal_through_a_follower_needs_no_heartbeats():
    assert outcome_of(renews_without_heartbeats)


def renews_in_another_term(world, leader, follower, _):
    grant(world)
    drop(world, Heartbeat, leader)
    payload = b"".join(n.to_bytes(8) for n in (follower, world.member(leader).consensus.node.term + 1, LEASE))
    call = world.start(leader, lambda member: member.leases._calls.answer("lease_renew_with_term", payload))
    world.advance(0.05)
    return call.done() or not call.cancel()


def renews_a_lease_that_a_follower_has_revoked(world, leader, one, other):
    grant(world)
    drop(world, AppendEntriesResponse, one, other)
    revoke = pb.LeaseRevokeRequest(ID=LEASE).SerializeToString()
    call = world.start(
        one, lambda member: member.consensus.propose_and_wait(CommandKind.LEASE_REVOKE, revoke)
    )
    world.advance(0.1)
    assert call.result() is not None
    return is_renewed(world, other)


def a_read_waits_for_an_entry_that_was_lost(world, leader, one, other):
    drop(world, AppendEntries, leader)
    node = world.member(one).consensus.node
    world.processes[one].call(lambda: (node.propose([b"\xff"] * 9), world.member(one).consensus.wake()))
    world.advance(0.05)
    read = world.start(other, lambda member: member.consensus.confirm_linearizable())
    world.advance(0.05)
    world.cut((leader, one), (leader, other))
    world.advance(3)
    return not read.done() and read.cancel()


@pytest.mark.sources
@pytest.mark.parametrize(
    ("script", "voters", "where", "old", "new"),
    [
        (
            renews_without_heartbeats,
            5,
            "server.leases:Leases._answer_renewals",
            " or not self._consensus.node.is_quorum_with(*caller)",
            "",
        ),
        (renews_in_another_term, 3, "raft.raw_node:RawNode.is_quorum_with", "term == state.term", "True"),
        (
            renews_a_lease_that_a_follower_has_revoked,
            3,
            "server.unapplied:unapplied_entries",
            "visible_index",
            "commit_index",
        ),
        (
            a_read_waits_for_an_entry_that_was_lost,
            3,
            "server.core.reads:Reads.ask_again_beyond",
            "if again:",
            "if False:",
        ),
    ],
)
def test_only_a_mutant_does_this(script, voters, where, old, new):
    assert not outcome_of(script, voters)
    with mutated(Mutant(script.__name__, "", f"kvnode.{where}", old, new)):
        assert outcome_of(script, voters)


@story
def test_beside_an_older_member_a_write_waits_for_the_leaders_commit(world, leader, one, older):
    drop(world, AppendEntriesResponse, one, older)
    world.network.listening[leader].feature_level = {one: 3, older: 2}.get
    put = world.put(one, b"k")
    world.advance(0.3)
    assert not put.results


@story
def test_a_renewal_at_an_older_leader_names_no_term(world, leader, follower, other):
    grant(world)
    world.network.listening[follower].feature_level = lambda _: 2
    del world.member(leader).leases._calls._methods["lease_renew_with_term"]
    assert is_renewed(world, follower)
