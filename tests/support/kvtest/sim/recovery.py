"""The end of a run: all faults stop, and the cluster must work again and have lost nothing."""

from functools import partial
from typing import TYPE_CHECKING

from kvnode.pb.rpc_pb2 import AlarmType
from kvnode.status import KvError
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.clients import ALL_KEYS
from kvtest.sim.process import Process

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["recover"]

#: How long the cluster may take. A transfer whose sender is silent times out only after 60 s, so a member
#: that waits for that is too late.
RECOVERY_S = 30


def recover(world: "SimWorld") -> None:
    """Heal everything, and make the final checks."""
    _heal(world)
    _settle(world, "healing")
    _works_everywhere(world)
    _settle(world, "the last writes")
    members, history = _members(world), world.history
    for process in members:
        history.state(process.member_id, process.applier)
        history.content(process.member_id, process.applier, ALL_KEYS)
        history.nothing_lost(process.applier)
    rolling = {(p.store.rolling.since_revision, p.store.rolling.value) for p in members}
    if len(rolling) != 1:
        raise InvariantBrokenError(f"equal states have rolling hashes {rolling}")
    world.clients.finish_watches(members)
    world.clients.check_linearizable()
    world.counts["acknowledged"] = len(history.acknowledged_values)
    world.counts["revisions"] = len(history.changes)
    world.counts["leaders"] = len(world.checker.leaders)


def _heal(world: "SimWorld") -> None:
    world.is_calm = True
    world.network.sever(set())
    world.network.silent_senders = 0
    for process in list(world.processes.values()):
        process.thaw()
        process.fuse = None
        if process.disk.is_damaged and process.is_serving:
            world.die(process)  # its next start may find the damage
    for member_id, disk in list(world.disks.items()):
        disk.heal()
        world.restart(member_id)
    world.note("healed")


def _settle(world: "SimWorld", after: str) -> None:
    """Wait until all members agree and have finished their work."""
    for tenths in range(10 * RECOVERY_S):
        if tenths % 10 == 0:
            if world.plan.loses_disks:
                world.faults.replace()
            if world.plan.alarms and _has_alarm(world):
                world.clients.change_alarm(is_over=True)
        world.advance(0.1)
        world.clients.catch_up()
        # Messages that were delayed before the healing arrive within 3 s.
        if (problem := _unfinished(world)) is None and (after != "healing" or tenths >= 30):
            return
    states = [process.node.status() for process in world.up()]
    raise InvariantBrokenError(f"no progress: {RECOVERY_S} s after {after}, {problem}: {states}")


def _has_alarm(world: "SimWorld") -> bool:
    return any(process.applier.alarms.has_no_space for process in world.up())


def _members(world: "SimWorld") -> list[Process]:
    leader = world.leader()
    return [] if leader is None else [p for i in leader.applier.membership.members if (p := world.serving(i))]


def _unfinished(world: "SimWorld") -> str | None:
    """Return what the cluster still has to do, or None."""
    leader, members = world.leader(), _members(world)
    if leader is None:
        return "there is no leader"
    if len(members) != len(leader.applier.membership.members):
        return "a member doesn't run"
    if leader.applier.alarms.has_no_space or leader.applier.alarms.raised(AlarmType.CORRUPT):
        return "an alarm is raised"
    if world.follower is not None and not leader.applier.following.state.switched_revision:
        return "the cluster has not switched"
    if not world.backups.are_done:
        return "a backup has not ended"
    if any(process.is_serving for process in world.faults.changing):
        return "a membership change has no answer"
    for process in members:
        consensus = process.consensus
        for is_unfinished, what in (
            (process.applier.applied_index != leader.node.last_index, "is behind"),
            (consensus.applying.is_busy, "applies a command"),
            (len(consensus.proposals) or len(consensus._reads), "has requests without an answer"),
            (not process.member.is_published, "is not ready"),
            (process.member.state.is_reader and process.member.readers.problem, "has not caught up"),
            (consensus.is_stalled, "has a stalled disk"),
            (process.store.is_compacting, "compacts"),
            (process.applier.quotas.uncounted, "has not counted all keys for its quotas"),
        ):
            if is_unfinished:
                return f"member {process.member_id} {what}"
    return None


def _works_everywhere(world: "SimWorld") -> None:
    """Check that a write and a read through every member succeed soon."""
    answers: list[tuple[int, object]] = []
    members = _members(world)
    for process in members:
        answer = partial(lambda member_id, result: answers.append((member_id, result)), process.member_id)
        world.clients.last_write(process, answer)
        world.clients.read_on(process, answer)
    for _ in range(20):
        world.advance(0.1)
        if not (left := 2 * len(members) - len(answers)):
            break
    failures = [answer for answer in answers if isinstance(answer[1], KvError)]
    if left or failures:
        raise InvariantBrokenError(
            f"after healing, {left} requests got no answer, and these failed: {failures}"
        )
