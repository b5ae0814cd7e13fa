"""Lets a simulated cluster run short of memory: limits change, one prefix floods, and another must go on."""

from typing import TYPE_CHECKING

from google.protobuf.message import Message
from kvnode.apply.footprint import footprint_of
from kvnode.pb import rpc_pb2 as rpc
from kvnode.status import ReasonCode, StatusCode
from kvtest.hunts.request_maker import Request
from kvtest.members.called_services import Call
from kvtest.memory_limit import small_plan
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.loop import running_process

if TYPE_CHECKING:
    from kvtest.sim.process import Process
    from kvtest.sim.world import SimWorld

__all__ = ["SimMemory"]

#: Members divide these with ``small_plan``.  Without floods, they have so much that it never matters.
LIMITS = (128 << 20, 160 << 20)
PLENTY_BYTES = 1 << 40
#: No owner is light enough for such a key while the data exceeds the capacity.
_FLOOD_BYTES = 4000
#: A member may accept this many such keys before it measures its data again and finds its memory full.
_UNMEASURED_FLOODS = 10


def _is_overfull(process: "Process") -> bool:
    """Whether the live keys alone, which no compaction frees, exceed every member's capacity."""
    """Writes that piled up may exceed the capacity.  A member that starts with them gets more room."""
    plan = small_plan(max(LIMITS), process.member.memory.inherited_bytes)
    return footprint_of(process.applier).keys > plan.capacity


class _Call(Call):
    def __init__(self, process: "Process", request: Request, *, is_flood: bool) -> None:
        super().__init__(request, {})
        self._process, self._is_flood = process, is_flood
        self._was_overfull = _is_overfull(process)

    def fail(self, code: StatusCode, message: str) -> None:
        super().fail(code, message)
        process, world = self._process, self._process.world
        needed_bytes = sum(footprint_of(process.applier))
        if ReasonCode.MEMORY_FULL.numbers_in(message) is not None:
            world.note("memory full", process.member_id, needed_bytes)
            plan = small_plan(min(LIMITS))
            # Writes that piled up may have taken the spare, and a paused compaction may outlast a wait.
            has_room = needed_bytes < plan.data + plan.spare // 2 and not process.store.is_compacting
            if has_room and not self._is_flood:
                world.fail(InvariantBrokenError(f"a write beside the flood was refused: {message}"))
            if needed_bytes < plan.warning and not process.store.is_unloaded:
                world.fail(InvariantBrokenError(f"refused with only {needed_bytes} bytes: {message}"))
        elif code is StatusCode.OK and self._is_flood and self._was_overfull and _is_overfull(process):
            # Writes may pile up unapplied, as during an election.  But this one came after all those.
            world.memory.late_floods += 1
            if world.memory.late_floods > _UNMEASURED_FLOODS:
                world.fail(InvariantBrokenError(f"the data has outgrown every member: {needed_bytes} bytes"))


class SimMemory:
    def __init__(self, world: "SimWorld") -> None:
        self._world = world
        self._limits: dict[int, int] = {}
        #: The flood's writes that a member took although it was overfull.
        self.late_floods = 0

    def limit_bytes(self, known_bytes: int = 0) -> int:
        """The limit of the process that asks."""
        usual_bytes = LIMITS[0] if self._world.plan.floods else PLENTY_BYTES
        return self._limits.get(running_process().member_id, usual_bytes)

    def resize(self) -> None:
        chance = self._world.chance
        self._limits[chance.choice(list(self._world.disks))] = chance.choice(LIMITS)

    def flood(self) -> None:
        """Add a long key.  Sometimes update a quiet one instead, or delete a part of the flood."""
        chance = self._world.chance
        key, draw = b"z/flood/%06d" % chance.randrange(10**6), chance.random()
        if draw < 0.005:
            self._ask("DeleteRange", rpc.DeleteRangeRequest(key=key[:-5], range_end=key[:-5] + b":"))
        elif draw < 0.15:
            self._ask("Put", rpc.PutRequest(key=b"z/quiet/key"))
        else:
            self._ask("Put", rpc.PutRequest(key=key.ljust(_FLOOD_BYTES)), is_flood=True)

    def _ask(self, method: str, message: Message, *, is_flood: bool = False) -> None:
        if (process := self._world.somebody()) is not None:
            request = Request(f"/etcdserverpb.KV/{method}", [message.SerializeToString()])
            call = _Call(process, request, is_flood=is_flood)
            process.call(lambda: process.method(request.path).handler(request.payloads[0], call))
