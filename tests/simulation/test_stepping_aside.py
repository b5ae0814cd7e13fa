"""When a member sends its clients away, and above all when it doesn't. Time is simulated."""

from dataclasses import replace

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.apply.written import as_message
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.cluster.step_aside import EVIDENCE_S
from kvtest.sim.plan import SimPlan
from kvtest.sim.world import SimWorld

QUIET = SimPlan(loss=0, duplicate=0, late=0, log_entries=10_000)


class Story(SimWorld):
    """Three members, to which only the script happens."""

    def __init__(self, script, plan=QUIET):
        super().__init__(1, plan, acts=[])
        self._script = script

    def _run(self):
        for number in (1, 2, 3):
            self.add_disk(number)
            self.restart(number)
        self.advance(6)
        leader = self.leader().member_id
        self._script(self, leader, *(number for number in (1, 2, 3) if number != leader))

    def cut(self, *pairs):
        self.network.sever({*pairs, *((second, first) for first, second in pairs)})

    def member(self, number):
        return self.processes[number].member

    def propose(self, kind, request):
        if leader := self.leader():
            leader.call(lambda: leader.consensus.propose(kind, request.SerializeToString(), lambda _: None))

    def aside_during(self, seconds):
        """Write for so long. Return the members that have refused clients at any time."""
        found = set()
        for number in range(int(4 * seconds)):
            self.propose(CommandKind.PUT, pb.PutRequest(key=b"k%d" % number))
            self.advance(0.25)
            found |= {each.member_id for each in self.up() if each.member.departure.refuses_clients}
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
