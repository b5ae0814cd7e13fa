"""A leader hands over if its disk is much slower than its followers', and only then. Time is simulated."""

from unittest.mock import patch

import pytest
from kvtest.sim import flags

from .test_stepping_aside import Story


def run(script, stall_timeout_s=3.0):
    with patch.object(flags, "STALL_LIMIT_S", stall_timeout_s):
        Story(script).run()


def slow_down(world, number, seconds, spread=0.0):
    world.disks[number].job_s = lambda: seconds * (1 - spread * world.rng.random())


def terms_during(world, seconds, writer, pause_s=0.3):
    """Write for so long. Return the number of new terms."""
    term = world.leader().node.term
    for _ in range(int(seconds / pause_s)):
        world.put(writer, b"k")
        world.advance(pause_s)
    return world.leader().node.term - term


@pytest.mark.parametrize(("sync_s", "pause_s"), [(1.3, 0.3), (2.2, 0.3), (2.85, 0.3), (2.2, 4)])
def test_a_leader_with_slow_syncs_hands_over_once(sync_s, pause_s):
    def script(world, leader, follower, other):
        # Only the comparison of the disks is tested here, not the self-check.
        world.member(leader).step_aside._is_allowed = lambda: False
        slow_down(world, leader, sync_s)
        assert terms_during(world, 4 * max(sync_s, pause_s) + 2, follower, pause_s) == 1
        assert world.leader().member_id != leader
        assert terms_during(world, 8, follower) == 0
        slow_down(world, leader, 0.001)
        world.advance(4)
        world.start(world.leader().member_id, lambda member: member.leadership.move_to(leader))
        world.advance(1)
        assert (terms_during(world, 3, follower), world.leader().member_id) == (0, leader)

    run(script)


@pytest.mark.parametrize(
    ("syncs_s", "spread"),
    [
        pytest.param((0.001, 2.2, 0.001), 0, id="a follower"),
        pytest.param((2.2, 2.2, 2.2), 0, id="all"),
        pytest.param((2.8, 2.8, 2.8), 0.9, id="all, unevenly"),
        pytest.param((2.2, 1.0, 1.0), 0, id="all, and the leader most"),
        pytest.param((2.2, 2.2, 0.001), 0, id="the leader and a follower"),
        pytest.param((0.9, 0.001, 0.001), 0, id="the leader, a little"),
    ],
)
def test_other_slow_disks_depose_nobody(syncs_s, spread):
    def script(world, *members):
        for number, sync_s in zip(members, syncs_s, strict=True):
            slow_down(world, number, sync_s, spread)
        world.member(members[0]).step_aside._is_allowed = lambda: False
        assert terms_during(world, 20, members[2]) == 0

    run(script)


def test_single_slow_syncs_depose_nobody():
    def script(world, leader, follower, other):
        for _ in range(3):
            slow_down(world, leader, 2.2)
            assert terms_during(world, 3, follower) == 0
            slow_down(world, leader, 0.001)
            assert terms_during(world, 3, follower) == 0

    run(script)


@pytest.mark.parametrize("stall_timeout_s", [0, 9])
def test_a_longer_stall_timeout_keeps_a_slow_leader(stall_timeout_s):
    def script(world, leader, follower, other):
        world.member(leader).step_aside._is_allowed = lambda: False
        slow_down(world, leader, 2.2)
        assert terms_during(world, 12, follower) == 0

    run(script, stall_timeout_s)
