"""A cluster of real members with a simulated clock, network and disks, and all their faults.

A seed always gives the same run: all random choices come from it, and events at the same time keep their
order. Time passes only in the simulation.
"""

import heapq
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from kvnode.raft.types import MemberId
from kvnode.storage.log_store import LogStore
from kvtest.members.memory_engine import MemoryEngine
from kvtest.raft.invariants import RaftChecker
from kvtest.sim.backups import Backups
from kvtest.sim.checks import History
from kvtest.sim.clients import SimClients
from kvtest.sim.disk import Disk
from kvtest.sim.faults import SimFaults
from kvtest.sim.flags import config_of
from kvtest.sim.following import SimFollower
from kvtest.sim.memory import SimMemory
from kvtest.sim.network import SimNetwork
from kvtest.sim.plan import Act, SimPlan, schedule_of
from kvtest.sim.process import Process
from kvtest.sim.quotas import SimQuotas
from kvtest.sim.recovery import recover
from kvtest.sim.requests import ask_anything
from kvtest.sim.seams import simulated
from kvtest.sim.times import Times

__all__ = ["SimWorld"]

#: Number of steps in the trace that a failure shows.
TRACE = 80
START_S = 1000.0


class SimWorld:
    """The members, the network between them, and their clients.

    Args:
        seed: Determines all random choices.
        plan: The rates of requests, faults and changes.
        acts: Run only these acts of the seed's schedule.
        network: Another number changes what happens to messages and writes, but not the acts.
    """

    def __init__(self, seed: int, plan: SimPlan, acts: Sequence[Act] | None = None, network: int = 0) -> None:
        self.seed = seed
        self.plan = plan
        self.acts = schedule_of(seed, plan) if acts is None else acts
        #: Random choices of the network, the disks and the members. Those of an act come from ``chance``.
        self.rng = Random(f"{seed} {network}")
        self.chance = Random(seed)
        self.counts: Counter[str] = Counter()
        self.steps = 0
        self._trace: deque[tuple[float, str, tuple[object, ...]]] = deque(maxlen=TRACE)
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._event_count = 0
        self.now_s = START_S
        #: Computing takes this long between two looks at the clock. With 5 ms, most commands take steps.
        self._look_s = self.rng.choice([0.0001, 0.002, 0.005, 0.005])
        self._cpu_s = 0.0
        self._error: BaseException | None = None
        self._folder = Path()
        self.history = History()
        self.times = Times(allows_holes=bool(plan.follower_kills))
        #: A member that has not started yet has an empty log.
        self.logs: dict[MemberId, LogStore] = defaultdict(
            lambda: LogStore.create(MemoryEngine(), None, state_generation="1")
        )
        self.checker = RaftChecker(self.logs, sees_all=True)  # type: ignore[arg-type]
        self.disks: dict[MemberId, Disk] = {}
        #: All processes, including those whose members start or stop.
        self.processes: dict[MemberId, Process] = {}
        #: Seconds by which clocks were set forward, in total.
        self.jumped_s = 0.0
        #: Members that were removed or lost for good. They are never started again.
        self.retired: set[MemberId] = set()
        #: All members that were ever added as readers.
        self.readers: set[MemberId] = set()
        #: Set when the faults have ended.
        self.is_calm = False
        self.network = SimNetwork(self)
        self.clients = SimClients(self)
        self.backups = Backups(self)
        self.quotas = SimQuotas(self)
        self.memory = SimMemory(self)
        self.faults = SimFaults(self)
        self.follower: SimFollower | None = None
        self._works: dict[str, Callable[[], None]] = {
            "writes": self.clients.write,
            "reads": self.clients.read,
            "renewals": self.clients.renew,
            "watches": self.clients.watch,
            "requests": partial(ask_anything, self),
            "crashes": self.faults.crash,
            "partitions": self.faults.partition,
            "outages": self.faults.interrupt,
            "freezes": self.faults.freeze,
            "jumps": self.faults.jump_clock,
            "slow_disks": self.faults.slow_disk,
            "stalled_disks": self.faults.stall_disk,
            "full_disks": self.faults.fill_disk,
            "failed_syncs": self.faults.fail_sync,
            "bit_flips": self.faults.flip_bit,
            "wiped_disks": self.faults.wipe_disk,
            "blackouts": self.faults.black_out,
            "transfers": self.faults.transfer,
            "conf_changes": self.faults.change_members,
            "reader_changes": self.faults.change_readers,
            "stops": self.faults.stop,
            "silent_senders": self.faults.silence_sender,
            "backups": self.backups.take,
            "user_changes": self.clients.change_users,
            "alarms": self.clients.change_alarm,
            "quota_changes": self.quotas.change_rule,
            "quota_writes": self.quotas.write,
            "floods": self.memory.flood,
            "resizes": self.memory.resize,
        }

    # --- the run

    def run(self) -> None:
        """Run all acts, let the cluster recover, and make the final checks."""
        with TemporaryDirectory(prefix="kvsim-") as folder, simulated(self):
            self._folder = Path(folder)
            try:
                self._run()
            except Exception as error:
                error.add_note(self._replay())
                raise
            finally:
                for process in self.processes.values():
                    process.end(is_power_lost=False)

    def _run(self) -> None:
        for number in range(1, self.plan.voters + 1):
            self.add_disk(MemberId(number))
            if self.plan.first_starts_s:
                self.after(
                    self.rng.uniform(0, self.plan.first_starts_s), partial(self.restart, MemberId(number))
                )
            else:
                self.restart(MemberId(number))
        if self.plan.follower_kills:
            self.follower = SimFollower(self)
            self._works["follower_kills"] = self.follower.kill
        for act in self.acts:
            self.after(act.at_s, partial(self._perform, act))
        self._repeat(10.0, self.clients.catch_up)
        if self.plan.loses_disks:
            self._repeat(2.0, self.faults.replace)
        self.advance(self.plan.seconds)
        recover(self)

    def fail(self, error: BaseException) -> None:
        """End the run after this step. Use it inside a member, which would catch an exception."""
        self._error = self._error or error

    def cpu_s(self) -> float:
        """The clock by which members limit their work in one turn. It advances whenever one looks at it."""
        self._cpu_s += self._look_s
        return self._cpu_s

    @property
    def elapsed_s(self) -> float:
        """Simulated seconds since the start of the run."""
        return self.now_s - START_S

    def _perform(self, act: Act) -> None:
        self.chance.seed(f"{self.seed} {act.chance}")
        self._works[act.kind]()

    def _replay(self) -> str:
        lines = [f"seed={self.seed} plan={self.plan}", f"last {len(self._trace)} steps:"]
        lines += [
            f"  {at_s - START_S:9.4f} {what} {' '.join(map(str, args))}" for at_s, what, args in self._trace
        ]
        return "\n".join(lines).replace(f"{self._folder}/", "")

    def advance(self, seconds: float) -> None:
        """Advance the simulated time, and run all events until then."""
        end_s = self.now_s + seconds
        while self._events and self._events[0][0] <= end_s:
            self.now_s, _, work = heapq.heappop(self._events)
            self.steps += 1
            work()
            if self._error is not None:
                raise self._error
        self.now_s = end_s

    def after(self, delay_s: float, work: Callable[[], object]) -> None:
        """Schedule work."""
        self._event_count += 1
        heapq.heappush(self._events, (self.now_s + delay_s, self._event_count, work))

    def _repeat(self, rate: float, work: Callable[[], None]) -> None:
        """Repeat work at this average rate until the recovery begins."""

        def due() -> None:
            if not self.is_calm:
                work()
                self.after(self.rng.expovariate(rate), due)

        self.after(self.rng.expovariate(rate), due)

    def note(self, what: str, *args: object) -> None:
        """Count a step and add it to the trace."""
        self.counts[what] += 1
        self._trace.append((self.now_s, what, args))

    # --- members

    def up(self) -> list[Process]:
        """Return the processes whose members serve."""
        return [process for process in self.processes.values() if process.is_serving]

    def serving(self, member_id: MemberId) -> Process | None:
        """Return a member's process, if it serves."""
        process = self.processes.get(member_id)
        return process if process is not None and process.is_serving else None

    def somebody(self) -> Process | None:
        """Return a random running member, or None."""
        up = self.up()
        return self.chance.choice(up) if up else None

    def leader(self) -> Process | None:
        """Return the leader with the highest term, or None."""
        leaders = [p for p in self.up() if p.node.is_leader]
        return max(leaders, key=lambda p: p.node.term, default=None)

    def add_disk(self, member_id: MemberId) -> None:
        """Give a member an empty disk, in place of the one that it has."""
        is_replacement = member_id in self.disks
        path = self._folder / f"m{member_id}{'-new' if is_replacement else ''}"
        self.disks[member_id] = Disk(self, path, is_replacement=is_replacement)

    def restart(self, member_id: MemberId) -> None:
        """Start a member's process, unless it runs or the member was lost for good."""
        if member_id not in self.processes and member_id not in self.retired:
            process = self.processes[member_id] = Process(self, member_id, config_of(self, member_id))
            process.disk.may_crash = process.may_crash

    def started(self, process: Process) -> None:
        """Record that a member serves. After the faults, remove damage that it didn't read at its start."""
        self.note("start", process.member_id, "applied", process.applier.applied_index)
        if self.is_calm:
            for engine in process.disk.engines.values():
                engine.damaged.clear()

    def die(self, process: Process, repair_s: float | None = None) -> None:
        """Kill a process, or clean up after one that has ended. Start it again after ``repair_s``."""
        member_id = process.member_id
        del self.processes[member_id]
        if process.has_exited:
            self.faults.exited(process)
            # After an error of the disk, unsynced writes may be lost as well.
            is_power_lost = process.error is not None or self.rng.random() < 0.3
        else:
            is_power_lost = self.rng.random() < 0.6
            self.note("crash", member_id, "power lost" if is_power_lost else "killed")
        process.end(is_power_lost=is_power_lost)
        self.after(
            self.rng.choice(self.plan.repair_s) if repair_s is None else repair_s,
            partial(self.restart, member_id),
        )
