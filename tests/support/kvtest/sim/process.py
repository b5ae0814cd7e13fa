"""One process in a simulation. It runs the real ``Member`` from its start to its end, as ``kvnode`` does."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

from kvnode.api.gate import Gate
from kvnode.api.port import Method
from kvnode.api.server import Services
from kvnode.apply.applier import Applier
from kvnode.config.node import NodeConfig
from kvnode.mvcc.store import Store
from kvnode.raft.types import MemberId
from kvnode.server.member import Member
from kvnode.status import KvError
from kvtest.sim.clock import Clock
from kvtest.sim.loop import Crash, SimLoop
from kvtest.sim.network import Endpoint

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["Process"]


class Process:
    """A process, which starts its member at once. ``member`` and its parts exist once it has served."""

    def __init__(self, world: "SimWorld", member_id: MemberId, config: NodeConfig) -> None:
        self.world = world
        self.member_id = member_id
        self.disk = world.disks[member_id]
        drift = world.plan.drift
        self.clock = Clock(world.now_s, world.rng.random() * 1e6, 1.0 + world.rng.uniform(-drift, drift))
        #: How far its time of day is ahead of the true one.
        self.clock_error_s = world.rng.choice([0, 0, 0, 0.7, -5, 3600, -3600]) if world.plan.jumps else 0
        self.is_alive = True
        #: Whether the member has started, and has not begun to stop.
        self.is_serving = False
        self.is_frozen = False
        #: Number of effects after which the process crashes.
        self.fuse: int | None = None
        #: Whether it has ended by itself, and the error if there was one.
        self.has_exited = False
        self.error: BaseException | None = None
        #: Leases with a promise that this member has known.
        self.leases_seen: set[int] = set()
        #: What the kernel closes when the process ends.
        self.files = ExitStack()
        self.loop = SimLoop(self)
        self.endpoint = Endpoint(self)
        self._signal = self.loop.create_future()
        self.loop.create_task(self._live(config))

    async def _live(self, config: NodeConfig) -> None:
        try:
            await self._serve(await Member.start(config, self.endpoint))
        except Exception as error:
            self.error = self.error or error
        self.has_exited, self.is_alive = self.is_alive, False

    async def _serve(self, member: Member) -> None:
        self.member, self.consensus, self.hub = member, member.consensus, member.hub
        self.node = member.consensus.node
        self.services, self.gate = Services(member), Gate(member)
        self.is_serving = True
        self.world.started(self)
        failure = self.loop.create_task(member.failed())
        await asyncio.wait((failure, self._signal), return_when=asyncio.FIRST_COMPLETED)
        self.is_serving = False
        self.services.close()
        await member.stop()
        if member.consensus.failure.is_reported:
            self.error = await failure

    @property
    def applier(self) -> Applier:
        return self.member.applier

    @property
    def store(self) -> Store:
        return self.member.applier.store

    def method(self, path: str) -> Method:
        """Return a method of the API."""
        return next(method for method in self.services.methods if method.path == path)

    @property
    def is_well(self) -> bool:
        """Whether no fault holds this process up."""
        return not (self.is_frozen or self.disk.is_stalled or self.disk.slow_s) and self.fuse is None

    # --- clients

    def call(self, work: Callable[[], object]) -> None:
        """Do a client's work in the next turn of the event loop, if the member still serves then."""
        self.loop.call_soon(lambda: self.is_serving and work())

    def run(self, work: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Like ``call``, for a coroutine. The member may refuse the work."""

        async def unless_refused() -> None:
            try:
                with suppress(KvError):
                    await work()
            except Exception as error:
                self.loop.call_exception_handler({"message": "a request failed", "exception": error})

        self.call(lambda: self.loop.create_task(unless_refused()))

    # --- faults

    def pause_s(self) -> float:
        """Return the time until the next turn. Much can happen between the steps of a long command."""
        if self.is_serving and self.consensus.applying.is_busy:
            self.world.counts["step"] += 1
            return self.world.rng.random() * 0.01
        return self.world.rng.random() * 0.001

    def may_crash(self) -> None:
        """Crash here, before an effect, if the fuse has run out. After a crash, allow no further effect."""
        if self.fuse is not None:
            self.fuse -= 1
            if self.fuse < 0:
                self.is_alive = False
        if not self.is_alive:
            raise Crash

    def thaw(self) -> None:
        """Continue after a freeze."""
        if self.is_frozen:
            self.is_frozen = False
            self.clock.go_on(self.world.now_s)
            self.loop.wake()
            self.endpoint.read_after(self.world.rng.choice([0, 1, 1, 2]))

    def stop(self) -> None:
        """Ask the member to stop in order, as SIGTERM does."""
        self.call(lambda: self._signal.done() or self._signal.set_result(None))

    def end(self, *, is_power_lost: bool) -> None:
        """End this process at once."""
        self.is_alive = self.is_serving = False
        self.endpoint.hang_up(is_silent=is_power_lost)
        self.loop.close()
        self.files.close()
        self.disk.process_ended(is_power_lost=is_power_lost)
