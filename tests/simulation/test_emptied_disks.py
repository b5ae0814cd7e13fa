"""A member that has lost its disk never votes, whatever the order of the starts. Time is simulated."""

from dataclasses import replace
from itertools import permutations
from unittest.mock import patch

import pytest
from kvnode.raft.log import Log
from kvnode.raft.messages import AppendEntries
from kvnode.raft.storage import GENESIS_INDEX
from kvnode.server.errors import ExitCode
from kvtest.sim.flags import config_of
from kvtest.sim.process import Process
from kvtest.sim.world import SimWorld

from .test_stepping_aside import QUIET, Story

#: With blackouts in the plan, a founder keeps its flags after it has lost its disk.
PLAN = replace(QUIET, blackouts=1)
NEVER_S = 1e6


class Founding(Story):
    """The script starts the members."""

    def _run(self):
        for number in range(1, self.plan.voters + 1):
            self.add_disk(number)
        self._script(self)


def start(world: SimWorld, *numbers: int):
    processes = {}
    for number in numbers:
        world.restart(number)
        processes[number] = world.processes[number]
        world.advance(4)
    return processes


def stop_all(world: SimWorld):
    for process in list(world.processes.values()):
        world.die(process, NEVER_S)


def write(world, number, count):
    calls = [world.put(number, b"k%d" % each) for each in range(count)]
    world.advance(0.5)
    assert not any(isinstance(*call.results, Exception) for call in calls)


@pytest.mark.parametrize("order", list(permutations(range(3))), ids=str)
def test_acknowledged_writes_survive_an_emptied_disk_in_any_order_of_starts(order):
    def script(world, *members):
        leader, emptied, lagging = members
        world.die(world.processes[lagging], NEVER_S)
        write(world, leader, 20)
        stop_all(world)
        world.add_disk(emptied)
        processes = start(world, *(members[at] for at in order))
        assert processes[emptied].error.exit_code == ExitCode.LOST
        assert {each.member_id: each.store.current_revision for each in world.up()} == {
            leader: 21,
            lagging: 21,
        }

    Story(script, PLAN).run()


def test_a_start_that_is_only_in_the_unapplied_log_counts():
    def script(world):
        start(world, 1, 2)
        world.processes[2].node.hold_committed(on=True)
        start(world, 3)
        assert not world.member(2).applier.membership.get(3).client_urls
        world.die(world.processes[1], NEVER_S)
        world.die(world.processes[3], NEVER_S)
        world.add_disk(3)
        assert start(world, 3)[3].error.exit_code == ExitCode.LOST

    Founding(script, PLAN).run()


@pytest.mark.parametrize("gone", [1, 2])
def test_a_late_founder_restores_the_quorum_while_another_is_down(gone):
    def script(world):
        start(world, 3)
        stop_all(world)
        start(world, 1, 2)
        write(world, 1, 3)
        world.die(world.processes[gone], NEVER_S)
        start(world, 3)
        write(world, 3, 1)
        assert world.processes[3].store.current_revision == 5

    Founding(script, PLAN).run()


def test_a_founder_that_crashes_before_it_has_stored_an_entry_has_not_lost_its_disk():
    def script(world):
        start(world, 1, 2)
        world.restart(3)
        while not world.serving(3):
            world.advance(0.001)
        world.disks[3].stalled_until_s = world.now_s + NEVER_S
        world.advance(0.9)
        assert world.processes[3].node.leader_id
        assert world.logs[3].last_index() == GENESIS_INDEX
        world.die(world.processes[3], NEVER_S)
        world.disks[3].heal()
        assert start(world, 3)[3].member.is_published

    Founding(script, PLAN).run()


def test_a_forced_member_outlives_the_messages_of_its_former_leader():
    """Its log has committed entries of its own, and it is slow to apply the removal of the others."""

    def script(world, leader, forced, other):
        world.die(world.processes[forced], NEVER_S)
        write(world, leader, 3)
        # The recovery breaks Raft's rules.
        world.checker.stepped = world.checker.ready_made = world.checker.message_sent = lambda *_: None
        process = world.processes[forced] = Process(
            world, forced, replace(config_of(world, forced), force_new_cluster=True)
        )
        process.disk.may_crash = process.may_crash
        world.network.sever({(forced, leader), (forced, other)})
        with patch.object(Log, "take_committed", lambda *_: ((), 0)):
            world.advance(1)
            assert process.node.leader_id == leader
            node = process.node
            append = AppendEntries(
                leader, forced, node.term + 1, node.commit_index, node.term + 1, 0, (), False
            )
            process.call(lambda: process.consensus.step(append))
            world.advance(0.1)
        assert process.is_serving

    Story(script, PLAN).run()
