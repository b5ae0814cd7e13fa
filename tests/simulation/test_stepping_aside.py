"""When a member sends its clients away, and above all when it doesn't. Time is simulated."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.apply.written import as_message
from kvnode.lease import lessor
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.cluster.step_aside import EVIDENCE_S
from kvnode.server.errors import RequestTimeoutError
from kvtest.sim.plan import SimPlan
from kvtest.sim.world import SimWorld

QUIET = SimPlan(loss=0, duplicate=0, late=0, log_entries=10_000)


class Story(SimWorld):
    """Members to which only the script happens."""

    def __init__(self, script, plan=QUIET):
        super().__init__(1, plan, acts=[])
        self._script = script

    def _run(self):
        numbers = range(1, self.plan.voters + 1)
        for number in numbers:
            self.add_disk(number)
            self.restart(number)
        self.advance(6)
        leader = self.leader().member_id
        self._script(self, leader, *(number for number in numbers if number != leader))

    def cut(self, *pairs):
        self.network.sever({*pairs, *((second, first) for first, second in pairs)})

    def member(self, number):
        return self.processes[number].member

    def propose(self, kind, request):
        if leader := self.leader():
            leader.call(lambda: leader.consensus.propose(kind, request.SerializeToString(), lambda _: None))

    def put(self, number, key):
        """Return a call at that member, which gets its ``results``."""
        process, call = self.processes[number], SimpleNamespace(is_cancelled=False, results=[])
        put = pb.PutRequest(key=key).SerializeToString()
        process.call(lambda: process.consensus.propose(CommandKind.PUT, put, call.results.append, None, call))
        return call

    def start(self, number, work):
        tasks = []
        self.processes[number].call(lambda: tasks.append(asyncio.ensure_future(work(self.member(number)))))
        self.advance(0.001)
        while not tasks:  # a member that applies a command takes longer for a turn
            self.advance(0.001)
        return tasks[0]

    def aside_during(self, seconds):
        """Write for so long. Return the members that have refused clients at any time."""
        found = set()
        for number in range(int(4 * seconds)):
            self.propose(CommandKind.PUT, pb.PutRequest(key=b"k%d" % number))
            self.advance(0.25)
            found |= {each.member_id for each in self.up() if each.member.departure.is_aside}
        return found


def story(script):
    return lambda: Story(script).run()


@story
def test_a_follower_without_the_leader_steps_aside_until_it_has_recovered(world, leader, sick, other):
    world.cut((leader, sick))
    assert world.aside_during(7) == {sick}
    assert world.member(other).step_aside.problems() == {
        sick: f"m{sick} can't serve: it hears from no leader"
    }
    assert not world.member(sick).self_check.is_catching_up
    world.cut()
    world.aside_during(2)
    assert not world.aside_during(6)
    assert not world.member(other).step_aside.problems()


@story
def test_a_follower_that_nobody_hears_is_told_by_the_leader(world, leader, sick, other):
    world.network.sever({(sick, leader), (sick, other)})
    assert world.aside_during(9) == {sick}


@story
def test_a_member_with_a_stalled_disk_steps_aside(world, leader, sick, other):
    world.disks[sick].stalled_until_s = world.now_s + 20
    assert world.aside_during(9) == {sick}
    assert "its disk has stalled" in world.member(sick).self_check.problem


@story
def test_a_member_with_a_slow_disk_steps_aside_and_counts_as_catching_up(world, leader, sick, other):
    world.disks[sick].slow_s = 8
    assert world.aside_during(30) == {sick}
    assert world.member(sick).self_check.is_catching_up


@story
def test_a_member_takes_clients_again_if_the_others_fail_too(world, leader, sick, other):
    world.cut((leader, sick))
    assert world.aside_during(7) == {sick}
    world.cut((leader, sick), (leader, other), (sick, other))
    world.aside_during(EVIDENCE_S + 1)
    assert not world.aside_during(15)
    assert not any(each.member.self_check.can_serve for each in world.up())
    world.cut()
    assert not world.aside_during(10)


@story
def test_followers_that_the_quorum_needs_keep_their_clients(world, leader, *followers):
    for follower in followers:
        world.disks[follower].stalled_until_s = world.now_s + 20
    assert not world.aside_during(18)
    assert [each.member_id for each in world.up() if each.member.self_check.can_serve] == [leader]


@story
def test_a_slow_member_takes_clients_again_once_the_quorum_needs_it(world, leader, slow, other):
    world.disks[slow].slow_s = 8
    assert world.aside_during(20) == {slow}
    world.cut((other, leader), (other, slow))
    world.aside_during(EVIDENCE_S + 1)
    assert not world.aside_during(20)


@story
def test_only_a_member_that_cannot_serve_follows_the_operator(world, leader, sick, other):
    world.cut((leader, sick), (other, sick))
    assert not world.aside_during(10)
    for each in world.up():
        each.call(each.member.step_aside.others_serve)
    assert world.aside_during(1) == {sick}


@story
def test_an_election_and_the_end_of_a_cut_send_nobody_away(world, leader, first, second):
    world.cut((leader, first), (leader, second))
    assert not world.aside_during(12)
    assert world.leader().member_id != leader
    world.cut()
    assert not world.aside_during(8)


@story
def test_an_overload_of_all_sends_nobody_away(world, *members):
    for disk in world.disks.values():
        disk.stalled_until_s = world.now_s + 15
    assert not world.aside_during(14)
    assert not any(each.member.self_check.can_serve for each in world.up())
    assert not world.aside_during(10)


@pytest.mark.parametrize("down_s", [2, 3])
def test_a_flapping_link_sends_nobody_away(down_s):
    def script(world, leader, sick, other):
        for _ in range(4):
            world.cut((leader, sick))
            assert not world.aside_during(down_s)
            world.cut()
            assert not world.aside_during(down_s)

    Story(script).run()


def test_a_large_deletion_sends_nobody_away_although_one_member_ends_it_late():
    def script(world, leader, slow, other):
        world.aside_during(10)
        world.disks[slow].slow_s = 0.1
        world.propose(CommandKind.DELETE_RANGE, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
        busy = []
        for _ in range(40):
            assert not world.aside_during(1)
            busy.append(sum(each.consensus.applying.is_busy for each in world.up()))
        assert busy.count(1) > 10

    Story(script, replace(QUIET, deletion_s=100)).run()


@story
def test_a_write_waits_for_a_late_connection_to_the_new_leader(world, leader, restarted, late):
    """In a rollout, a follower may still dial the old address of the member that takes over."""
    world.network.sever({(late, restarted)})
    old, follower, results = world.processes[leader], world.processes[late], []
    old.call(lambda: old.consensus.node.transfer_leadership(restarted))
    world.advance(0.5)
    assert follower.consensus.node.leader_id == restarted
    put = pb.PutRequest(key=b"k").SerializeToString()
    follower.call(lambda: follower.consensus.propose(CommandKind.PUT, put, results.append))
    world.advance(2)
    world.cut()
    world.advance(1)
    assert [as_message(result).header.revision for result in results] == [2]
    assert not world.aside_during(8)


@story
def test_only_the_writes_whose_clients_still_wait_are_sent_after_an_election(world, leader, first, second):
    world.network.sever({(leader, first), (leader, second)})
    world.disks[leader].stalled_until_s = world.now_s + 20
    lost = [world.put(first, key) for key in (b"given up", b"awaited")]
    world.advance(0.05)
    world.cut((leader, first), (leader, second))
    queued = [world.put(first, key) for key in (b"given up", b"awaited")]
    world.advance(0.05)
    lost[0].is_cancelled = queued[0].is_cancelled = True
    world.advance(5)
    assert [as_message(*calls[1].results).header.revision for calls in (lost, queued)] in ([2, 3], [3, 2])
    assert [type(*calls[0].results) for calls in (lost, queued)] == [RequestTimeoutError] * 2
    assert world.processes[first].store.current_revision == 3


@story
def test_renewals_go_on_only_while_the_leader_answers(world, leader, late, other):
    refusal = world.member(late).departure.refusal
    world.disks[late].stalled_until_s = world.now_s + 30
    assert world.aside_during(9) == {late}
    assert (refusal(is_renewal=True), refusal(is_local=True)) == ("", "")
    world.cut((leader, late))
    world.aside_during(3)
    assert not refusal(is_renewal=True)  # a short cut or an election costs no lease
    world.aside_during(2)
    assert (refusal(is_renewal=True), refusal(is_local=True)) == (refusal(), "") != ("", "")


@story
def test_renewals_go_on_if_a_sick_leader_has_just_handed_over_for_another_reason(world, leader, heir, other):
    member = world.member(leader)
    member.self_check._send_large_ping = lambda: asyncio.sleep(60)
    with patch.object(member.step_aside, "_is_allowed", lambda: False):
        world.advance(7)
        world.start(leader, lambda member: member.leadership.move_to(heir))
        while world.processes[leader].node.is_leader:
            world.advance(0.001)
    world.processes[leader].call(member.step_aside.others_serve)
    world.advance(0.001)
    assert (member.departure.is_aside, member.departure.refusal(is_renewal=True)) == (True, "")


@pytest.mark.parametrize("clients_wait", [True, False])
def test_a_late_member_is_sick_only_if_its_calls_fail(clients_wait):
    def script(world, leader, late, other):
        check, aside, calls = world.member(late).self_check, set(), []
        check._send_large_ping = lambda: asyncio.sleep(12)  # it waits after a bulk load
        for _ in range(20):
            calls.append(world.put(late, b"k"))
            calls[-1].is_cancelled = not clients_wait
            aside |= world.aside_during(1)
        assert aside == (set() if clients_wait else {late})

    Story(script).run()


@story
def test_a_member_that_has_just_caught_up_keeps_its_clients(world, leader, late, other):
    world.cut((leader, late), (other, late))
    world.aside_during(10)
    world.cut()
    member, target = world.member(late), world.member(leader).applier.applied_index
    while member.applier.applied_index < target or member.self_check.waited_s:
        world.advance(0.01)
    world.processes[late].call(member.step_aside.others_serve)
    assert not world.aside_during(3)


@story
def test_a_slow_leader_hands_over_before_it_steps_aside(world, leader, *followers):
    world.member(leader).self_check._send_large_ping = lambda: asyncio.sleep(60)
    member = world.member(leader)
    for _ in range(100):
        world.processes[leader].call(member.step_aside.others_serve)
        world.advance(0.1)
        assert not member.departure.refusal(is_renewal=True)
        assert not any(
            each.consensus.node.is_leader and each.member.departure.is_aside for each in world.up()
        )
    assert world.leader().member_id in followers
    assert world.aside_during(5) == {leader}


@story
def test_a_recovery_does_not_end_the_refusal_before_a_removal(world, leader, sick, other):
    world.cut((leader, sick))
    assert world.aside_during(7) == {sick}
    world.start(other, lambda member: member.departure.announce(sick))
    world.cut()
    world.aside_during(3)
    assert world.member(sick).self_check.can_serve
    assert world.member(sick).departure.refusal(is_local=True) == "this member is about to be removed"


@story
def test_reads_and_renewals_go_on_after_a_leader_stops_beside_a_late_follower(world, leader, late, other):
    with patch.object(lessor, "CHECKPOINT_INTERVAL_S", 300):  # the simulation shortens it
        world.propose(CommandKind.LEASE_GRANT, pb.LeaseGrantRequest(ID=7, TTL=60))
        world.advance(5)
    world.disks[late].stalled_until_s = world.now_s + 30
    world.disks[leader].slow_s = 0.02
    world.aside_during(1)
    handing_over = world.start(leader, lambda member: member.leadership.hand_over())
    while not handing_over.done():
        world.advance(0.001)
    world.cut((leader, late), (leader, other))
    read, ttls = world.start(other, lambda member: member.consensus.confirm_linearizable()), []
    world.processes[other].call(lambda: world.member(other).leases.renew(7, ttls.append))
    world.advance(1)
    assert (read.result(), ttls) == (None, [60])


@story
def test_a_member_that_stays_too_slow_to_recover_takes_late_evidence(world, leader, slow, other):
    waits_s = iter([6])
    world.member(slow).self_check._send_large_ping = lambda: asyncio.sleep(next(waits_s, 3))
    world.member(slow).step_aside._is_allowed = lambda: False
    world.aside_during(10)
    world.member(slow).step_aside._is_allowed = lambda: True
    assert world.aside_during(4) == {slow}
