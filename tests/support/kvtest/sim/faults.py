"""Faults in a simulated cluster, and what an operator does about them.

Temporary faults may hit any member at any time. A damaged or wiped disk removes a member for good. The
cluster survives that only for a minority, so a second disk is lost only after the first member was replaced.
"""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING

from kvnode.cli.failures import explain
from kvnode.raft.errors import LostCommitError
from kvnode.raft.types import MemberId
from kvnode.server.cluster.reconfiguration import Reconfiguration
from kvnode.server.errors import ExitCode, StartError
from kvnode.storage.errors import StorageError
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.network import url_of
from kvtest.sim.process import Process

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["SimFaults"]

#: Seconds after which a membership change without an answer is tried again.
GIVE_UP_S = 6.0
#: For this long before a blackout, some members get no writes.
LAG_S = 0.5


class SimFaults:
    """All faults and changes of a plan, each as one method."""

    def __init__(self, world: "SimWorld") -> None:
        self._world = world
        #: Members whose disk is damaged or lost, until they are removed from the membership.
        self.doomed: set[MemberId] = set()
        #: Until this time, the operator waits for its last change.
        self._busy_until_s = 0.0
        #: For each membership change without an answer, the process that was asked.
        self.changing: list[Process] = []
        #: The highest ID so far. No ID is used twice, even if its member was never added.
        self._last_id = world.plan.voters

    # --- processes and time

    def crash(self) -> None:
        """Let one member, or all of them, crash at one of the next effects."""
        world = self._world
        running = list(world.processes.values())
        if running:
            # Sometimes the power of all members fails.
            for process in running if world.chance.random() < 0.1 else [world.chance.choice(running)]:
                process.fuse = world.chance.randint(0, 30)

    def stop(self) -> None:
        """Stop a member in order. Usually it is the leader."""
        process = self._leader_or_somebody(0.6)
        if process is not None:
            self._world.note("stop", process.member_id)
            process.stop()

    def _leader_or_somebody(self, leader_share: float) -> Process | None:
        world = self._world
        leader = world.leader()
        return leader if leader is not None and world.chance.random() < leader_share else world.somebody()

    def freeze(self) -> None:
        """Pause a process for a while. Then its clock has jumped, and messages are waiting.

        Sometimes the whole machine is paused. Then its clock stops too.
        """
        world = self._world
        process = self._leader_or_somebody(0.5)
        if process is None or process.is_frozen:
            return
        seconds = world.chance.choice([0.2, 2.5, 5.0])
        is_paused = world.chance.random() < 0.3
        if is_paused:
            process.clock.stop(world.now_s, seconds)
        world.note("freeze", process.member_id, seconds, "machine" if is_paused else "process")
        process.is_frozen = True
        world.after(seconds, process.thaw)

    def jump_clock(self) -> None:
        """Set a member's clock forward."""
        world = self._world
        process = world.somebody()
        if process is not None:
            seconds = world.chance.choice([0.3, 2.0, 10.0])
            world.note("clock jump", process.member_id, seconds)
            process.clock.jump(seconds)
            process.clock_error_s += world.chance.choice([seconds, -process.clock_error_s])
            process.loop.clock_jumped()
            world.jumped_s += seconds
            world.clients.clock_jumped(seconds)

    # --- the network

    def partition(self) -> None:
        """Cut off some members, in one or both directions."""
        world = self._world
        rng = world.chance
        everyone = list(world.disks)
        leader = world.leader()
        if rng.random() < 0.4 and leader is not None:
            inside = {leader.member_id}
        else:
            inside = set(rng.sample(everyone, rng.randint(1, len(everyone))))
        cut = {(a, b) for a in everyone for b in everyone if (a in inside) != (b in inside)}
        if rng.random() < 0.4:
            cut = {(a, b) for a, b in cut if a in inside}
            world.counts["one-way partition"] += 1
        world.network.sever(cut)
        world.note("partition", sorted(inside), len(cut))
        world.after(rng.choice([0.3, 2.0, 5.0]), partial(world.network.sever, set()))

    def interrupt(self) -> None:
        """Cut off one member so briefly that it may return in the middle of an early election."""
        world = self._world
        process = self._leader_or_somebody(0.8)
        if process is not None:
            cut = {(a, b) for a in world.disks for b in world.disks if process.member_id in (a, b) and a != b}
            world.network.sever(cut)
            world.note("outage", process.member_id)
            world.after(world.chance.uniform(0.2, 0.5), partial(world.network.sever, set()))

    def silence_sender(self) -> None:
        """Let the next member that sends a snapshot fall silent in the middle of it."""
        self._world.network.silent_senders += 1

    # --- disks

    def slow_disk(self) -> None:
        """Make a disk slow for a while."""
        world = self._world
        process = world.somebody()
        if process is not None:
            disk = process.disk
            disk.slow_s = world.chance.choice([0.05, 0.5, 3.0])
            world.note("slow disk", process.member_id, disk.slow_s)
            world.after(world.chance.random() * 4.0, partial(setattr, disk, "slow_s", 0.0))

    def stall_disk(self) -> None:
        """Let a disk accept writes but not confirm them for a while. Usually it is the leader's."""
        world = self._world
        process = self._leader_or_somebody(0.7)
        if process is not None:
            seconds = world.chance.choice([0.5, 3.0, 8.0])
            world.note("stalled disk", process.member_id, seconds)
            process.disk.stalled_until_s = world.now_s + seconds

    def fill_disk(self) -> None:
        """Make a disk full, or nearly full, for a while."""
        world = self._world
        process = world.somebody()
        if process is None or process.disk.is_full:
            return
        disk, seconds = process.disk, world.chance.choice([0.5, 3.0])
        if world.chance.random() < 0.3:
            world.note("nearly full disk", process.member_id)
            disk.is_nearly_full = True
            world.after(seconds, partial(setattr, disk, "is_nearly_full", False))
        else:
            world.note("full disk", process.member_id)
            disk.fill(is_full=True)
            world.after(seconds, partial(disk.fill, is_full=False))

    def fail_sync(self) -> None:
        """Make the next sync of a disk fail."""
        world = self._world
        process = world.somebody()
        if process is not None:
            engine = world.chance.choice(list(process.disk.engines.values()))
            world.note("failed sync", process.member_id, engine.path)
            engine.faults.fail_syncs = 1
            process.disk.has_failed = True

    def flip_bit(self) -> None:
        """Damage a record. Restart the member later, in case it hasn't found the damage by then."""
        world = self._world
        process = self._to_be_lost()
        if process is None:
            return
        engine = world.chance.choice(list(process.disk.engines.values()))
        if engine.damage(world.chance):
            process.disk.was_damaged = process.disk.has_failed = True
            self.doomed.add(process.member_id)
            world.note("bit flip", process.member_id, engine.path, *engine.damaged)
            delay_s = world.chance.choice([0.0, 0.5, 3.0])
            world.after(delay_s, lambda: process.is_serving and world.die(process))

    def wipe_disk(self) -> None:
        """Replace a disk with an empty one and restart its member."""
        world = self._world
        process = self._to_be_lost()
        if process is None:
            return
        self.doomed.add(process.member_id)
        world.note("wiped disk", process.member_id)
        world.die(process)
        world.add_disk(process.member_id)

    def black_out(self) -> None:
        """Let a minority miss some writes. Then stop all members, and empty the disk of another one."""
        world = self._world
        process = self._to_be_lost()
        if process is None:
            return
        lost = process.member_id
        self.doomed.add(lost)
        members = [each.member_id for each in world.up()]
        lagging = world.chance.sample([each for each in members if each != lost], (len(members) - 1) // 2)
        world.network.sever({(a, b) for a in members for b in members if (a in lagging) != (b in lagging)})
        starts_s = {member_id: world.chance.choice([0.01, 1.5, 5.0]) for member_id in members}

        def lose_power() -> None:
            if world.is_calm:
                return
            world.note("blackout", "empties", lost, "starts after", starts_s)
            for each in list(world.processes.values()):
                world.die(each, starts_s.get(each.member_id))
            world.add_disk(lost)
            world.network.sever(set())

        self._busy_until_s = world.now_s + LAG_S  # or ``replace`` would find the disk in order
        world.after(LAG_S, lose_power)

    def _to_be_lost(self) -> Process | None:
        """Return a member whose loss the cluster survives, or None while another one is missing."""
        world = self._world
        up = world.up()
        if self.doomed or not up or {p.member_id for p in up} != world.disks.keys() - world.retired:
            return None
        members = set(up[0].applier.membership.members)
        conf_states = {p.node.conf_state for p in up}
        if len(members) < 3 or len(conf_states) > 1 or len(up[0].node.conf_state.voters) != len(members):
            return None
        # Until a member has published its name, the others can't tell a lost disk from a first start.
        if not all(record.name for p in up for record in p.applier.membership.members.values()):
            return None
        return world.chance.choice(up)

    # --- members that end or start with a fault

    def exited(self, process: Process) -> None:
        """Check the exit code of a process that ended by itself, as an operator would."""
        world, member_id, disk, error = self._world, process.member_id, process.disk, process.error
        if error is None:
            world.note("stopped", member_id)
            return
        code = explain(error).exit_code
        world.note("exit", member_id, code, error)
        if code == ExitCode.REMOVED:
            world.retired.add(member_id)
        elif code == ExitCode.DAMAGED and isinstance(error, StorageError) and disk.was_damaged:
            world.counts["damage found"] += 1
            world.retired.add(member_id)
        elif code == ExitCode.LOST and disk.is_replacement:
            world.counts["identity refused"] += 1
            world.retired.add(member_id)
        elif not isinstance(error, StorageError | StartError) or isinstance(error.__cause__, LostCommitError):
            world.fail(error)
        elif code != ExitCode.OTHER or (isinstance(error, StorageError) and not disk.has_failed):
            broken = InvariantBrokenError(f"member {member_id} ended with {code} without a reason: {error}")
            broken.__cause__ = error
            world.fail(broken)

    # --- the operator

    def transfer(self) -> None:
        """Ask the leader to transfer leadership to another member."""
        world = self._world
        leader = world.leader()
        if leader is not None:
            target = world.chance.choice(leader.node.conf_state.voters)
            world.note("transfer", leader.member_id, target)
            leader.run(partial(leader.member.leadership.move_to, target))

    def start_newcomers(self, members: Iterable[MemberId]) -> None:
        """Start those of these members that have never run."""
        world = self._world
        for member_id in members:
            if member_id not in world.disks:
                world.add_disk(member_id)
                world.after(0.0, partial(world.restart, member_id))

    def replace(self) -> None:
        """Remove lost members and add new ones, one change at a time."""
        world = self._world
        leader = world.leader()
        if leader is None or world.now_s < self._busy_until_s:
            return
        membership = leader.applier.membership
        self.doomed -= {m for m in self.doomed if m in world.retired and m not in membership.members}
        # Damage can be overwritten before it is read.
        self.doomed -= {p.member_id for p in world.up() if not (p.disk.has_failed or p.disk.is_replacement)}
        lost = [m for m in membership.members if m in world.retired]
        if lost:
            self._change(leader, Reconfiguration.remove, lost[0])
        elif len(membership.members) < world.plan.voters:
            self._add(leader, is_learner=True)
        elif membership.learners:
            self._change(leader, Reconfiguration.promote, membership.learners[0].id)

    def change_members(self) -> None:
        """Add, promote or remove one or two random members, in any state of the cluster."""
        world = self._world
        process, rng = self._leader_or_somebody(0.7), world.chance
        if process is None:
            return
        membership = process.applier.membership
        learners = [record.id for record in membership.learners]
        voters = [record.id for record in membership.voters]
        for _ in range(rng.choice([1, 1, 2])):
            choice = rng.random()
            if learners and choice < 0.5:
                self._change(process, Reconfiguration.promote, rng.choice(learners))
            elif choice < 0.75 and len(voters + learners) < world.plan.max_members:
                self._add(process, is_learner=rng.random() < 0.67)
            elif len(voters) > 1:
                self._change(process, Reconfiguration.remove, rng.choice(voters + learners))

    def change_readers(self) -> None:
        """Add the missing readers at once, or remove some, or try to promote one as a careless tool would."""
        world = self._world
        process, rng = world.somebody(), world.chance
        if process is None:
            return
        readers = [record.id for record in process.applier.membership.readers]
        choice = rng.random()
        if len(readers) < world.plan.readers and not self.changing:
            for _ in range(world.plan.readers - len(readers)):
                self._last_id += 1
                self._change(process, Reconfiguration.add_reader, [url_of(self._last_id)])
        elif readers and choice < 0.15:
            for reader in rng.sample(readers, rng.randint(1, len(readers))):
                self._change(process, Reconfiguration.remove, reader)
        elif readers and choice < 0.5:
            self._change(process, Reconfiguration.promote, rng.choice(readers))

    def _add(self, process: Process, *, is_learner: bool) -> None:
        self._last_id += 1
        self._change(process, Reconfiguration.add, [url_of(self._last_id)], is_learner)

    def _change(self, process: Process, method: Callable[..., Awaitable[object]], *args: object) -> None:
        world = self._world
        world.note("change", process.member_id, method.__name__, *args)
        self._busy_until_s = world.now_s + GIVE_UP_S

        async def change() -> None:
            self.changing.append(process)
            try:
                await method(process.member.reconfiguration, *args)
                world.note("changed", method.__name__, *args)
            finally:
                self.changing.remove(process)
                self._busy_until_s = 0.0

        process.run(change)
