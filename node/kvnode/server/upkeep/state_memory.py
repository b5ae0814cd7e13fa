"""Follows the memory limits of all members, measures the data, and warns when it nears its capacity.

The job sleeps while the data has enough memory, until writes may have changed that.
"""

import asyncio
import logging
import math
from functools import partial
from typing import Final

from kvnode.base.beat import on_beat
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.server.core.calls import Calls
from kvnode.server.core.state import State
from kvnode.server.jobs import Jobs
from kvnode.server.loading import too_little_memory
from kvnode.server.memory import MemoryBudget
from kvnode.server.memory_plan import Plan, largest_process, plan_for
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError, StatusCode
from kvnode.storage.seal import FIRST_REVISION

__all__ = ["RealRoom", "StateMemory"]

CHECK_S: Final = 0.2
#: How often to read the limits and to credit owners, and how often to repeat a warning.
REFRESH_S: Final = 1.0
WARN_S: Final = 300.0
#: Until entries add up to this size, they wake the job only after ``QUIET_S``.  They add about 1 MiB at most.
QUIET_BYTES: Final = 16 * 1024
QUIET_S: Final = 3.0
_METHOD: Final = "memory_limit"
#: Asks for all arguments of ``_take_answer``.  0.4.0 ignores this, and understands only the first.
_WITH_ROWS: Final = b"rows"
#: The buffers of 0.4.0 don't shrink with its limit, so they take up to this much more.
_OLD_BUFFERS_BYTES: Final = 22 * 2**20
#: The cache of 0.4.0 doesn't shrink as the data grows.  It is as large as the spare row, up to this size.
_OLD_CACHE_BYTES: Final = 64 * 2**20

log = logging.getLogger(__name__)


class RealRoom:
    """Lowers the data's row if the process is larger than planned, as when its memory is fragmented.

    A process often keeps its size when data is freed, and uses that memory again.  So only a process that
    *grows* lowers the row.  Otherwise no deletion could end the refusals.
    """

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self._data_bytes = plan.data
        self._tolerated_bytes = plan.crowded

    def corrected(self, needed_bytes: int, used_bytes: int) -> Plan:
        plan = self.plan
        if used_bytes > self._tolerated_bytes:
            self._data_bytes = min(self._data_bytes, needed_bytes)
            self._tolerated_bytes = used_bytes + plan.spare
        else:
            self._data_bytes = max(self._data_bytes, needed_bytes + plan.crowded - used_bytes)
            self._tolerated_bytes = max(plan.crowded, min(self._tolerated_bytes, used_bytes + plan.spare))
        return _with_data(plan, self._data_bytes)


class StateMemory:
    """The job of one member."""

    def __init__(
        self,
        state: State,
        transport: PeerTransport,
        calls: Calls,
        jobs: Jobs,
        memory: MemoryBudget,
        *,
        is_new_cluster: bool,
    ) -> None:
        self._state = state
        self._transport = transport
        self._jobs = jobs
        self._memory = memory
        self._budget = memory.state
        self._now_s = asyncio.get_running_loop().time
        self._own = memory.data_plan
        self._real = RealRoom(self._own)
        #: The plans of the other members, also while they are down.  None for one that is too old to tell.
        self._plans: dict[int, Plan | None] = {}
        self._refreshed_s = self._warned_s = -math.inf
        self._warned = (False, False)
        self._is_new_cluster = is_new_cluster
        self._has_opened = False
        state.applier.store.resize_cache(memory.cache_bytes)
        self._unseen_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        this_scheduler().on_turn = self._trim
        calls.serve(_METHOD, self._answer, needs_leader=False)

    def applied(self, size_bytes: int) -> None:
        """Count entries that were applied."""
        self._unseen_bytes += size_bytes
        has_changed = self._memory.has_changed
        if self._unseen_bytes >= QUIET_BYTES:
            has_changed.set()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(on_beat(QUIET_S), has_changed.set)

    async def watch(self) -> None:
        has_changed = self._memory.has_changed
        while True:
            has_changed.clear()
            if self._timer is not None:
                self._timer.cancel()
            self._unseen_bytes, self._timer = 0, None
            if self._now_s() - self._refreshed_s >= REFRESH_S:
                self._refresh()
            self._measure()
            self._warn()
            # Requests measure too, so a shortage can end during the pause.  That needs one more round.
            was_low = self._budget.is_low or bool(self._memory.inherited_bytes)
            await asyncio.sleep(on_beat(CHECK_S))
            if not (was_low or self._budget.is_low):
                await has_changed.wait()

    def _trim(self) -> None:
        """Long work can free much memory that fits none of its new objects."""
        self._memory.process.measure(self._real.plan.crowded)

    def _refresh(self) -> None:
        self._refreshed_s = self._now_s()
        self._follow_limit()
        members = self._state.applier.membership.members
        self._plans = {member_id: plan for member_id, plan in self._plans.items() if member_id in members}
        self._jobs.start("asking for the members' memory limits", self._ask_all)
        if self._budget.is_full:
            settle = partial(this_scheduler().run, self._budget.settle(), Priority.UPKEEP)
            self._jobs.start("crediting freed memory", settle)

    def _follow_limit(self) -> None:
        memory = self._memory
        if memory.follow_limit():
            log.info("the memory limit has changed to %d MiB", memory.container_bytes >> 20)
            self._take_plan()

    def _inherit(self, told_bytes: int = 0) -> None:
        """Let a store that opens fuller than a guard allows keep its room, for as long as it needs it.

        ``told_bytes`` is what another member has inherited.
        """
        memory, store, needed_bytes = self._memory, self._state.applier.store, self._budget.needed_bytes
        usual, inherited_bytes = plan_for(memory.data_plan.limit), max(memory.inherited_bytes, told_bytes)
        if not self._has_opened:
            self._has_opened = True
            # Only in a store that always had a guard is a used spare surely the result of a flood.
            was_guarded = self._is_new_cluster and store.rolling.since_revision <= FIRST_REVISION
            if needed_bytes > (usual.capacity if was_guarded else usual.data):
                inherited_bytes = needed_bytes
        if inherited_bytes and not store.is_unloaded:
            packed_bytes = store.index.live_bytes + store.index.deleted_bytes + store.pruned_bytes
            inherited_bytes = min(inherited_bytes, packed_bytes) if needed_bytes > usual.warning else 0
        if inherited_bytes != memory.inherited_bytes:
            memory.inherit(inherited_bytes)
            self._take_plan()
            self._budget.measure()

    def _take_plan(self) -> None:
        memory = self._memory
        self._own, self._real = memory.data_plan, RealRoom(memory.data_plan)
        self._find_smallest()
        memory.has_changed.set()

    async def _answer(self, payload: bytes) -> bytes:
        self._follow_limit()
        if payload != _WITH_ROWS:
            return b"%d" % self._own.limit
        return b"%d %d %d" % (self._own.limit, self._own.data, self._memory.inherited_bytes)

    async def _ask_all(self) -> None:
        members, since_s = self._state.applier.membership.members, self._transport.connected_since_s
        await asyncio.gather(*[self._ask(each) for each in members if since_s(each) is not None])

    async def _ask(self, member_id: int) -> None:
        try:
            answer = await self._transport.call(member_id, _METHOD, _WITH_ROWS, REFRESH_S)
        except KvError as error:
            if error.code is not StatusCode.UNKNOWN:
                return
            self._plans[member_id] = None
        else:
            self._take_answer(member_id, *map(int, answer.split()))
        if self._find_smallest():
            self._memory.has_changed.set()

    def _take_answer(
        self, member_id: int, limit_bytes: int, data_bytes: int = 0, inherited_bytes: int = 0, *_: int
    ) -> None:
        """Note a member's plan.  All members share an inheritance, also new ones."""
        told = plan_for(limit_bytes, inherited_bytes)
        if data_bytes:
            self._inherit(inherited_bytes)
            plan = plan_for(limit_bytes, max(inherited_bytes, self._memory.inherited_bytes))
            self._plans[member_id] = plan if data_bytes == told.data else _with_data(plan, data_bytes)
        else:
            extra_bytes = min(told.spare, _OLD_CACHE_BYTES) + _OLD_BUFFERS_BYTES
            self._plans[member_id] = _with_data(told, told.data - extra_bytes)

    def _measure(self) -> None:
        budget, memory = self._budget, self._memory
        budget.measure()
        self._inherit()
        # While the data's row is lowered, freed memory that the allocator keeps must not count.
        used_bytes = memory.process.measure(self._own.crowded if self._own == self._real.plan else 0)
        store = self._state.applier.store
        firm_bytes = used_bytes - store.cache.memory_bytes  # the cache gives way to data and clients
        store.resize_cache(max(0, min(memory.cache_bytes, self._real.plan.crowded - firm_bytes)))
        self._own = self._real.corrected(budget.needed_bytes, firm_bytes - memory.passing_bytes)
        self._find_smallest()
        memory.lend()
        container = plan_for(memory.container_bytes, memory.inherited_bytes)
        if used_bytes > largest_process(container.limit) and budget.needed_bytes > container.capacity:
            self._follow_limit()
            if memory.container_bytes == container.limit:
                raise too_little_memory(budget.needed_bytes, container.limit)

    def _find_smallest(self) -> bool:
        """Return whether the plan that counts has changed."""
        budget, before = self._budget, self._budget.plan
        budget.plan, budget.smallest = self._own, "this member"
        for record in self._state.applier.membership.members.values():
            plan = self._plans.get(record.id)
            # A learner or reader that the data never fitted into must not stop the cluster.
            if plan is None or (record.is_learner and budget.needed_bytes > plan.capacity):
                continue
            if plan.data < budget.plan.data:
                budget.plan, budget.smallest = plan, f"member {record.name or format(record.id, 'x')}"
        budget.has_old_member = None in self._plans.values()
        if budget.plan != before:
            budget.measure()
        return budget.plan != before

    def _warn(self) -> None:
        budget = self._budget
        level = (budget.is_low, budget.is_full)
        if level > self._warned or (budget.is_low and self._now_s() - self._warned_s >= WARN_S):
            log.warning(
                "%s: %s",
                "memory is full, so what keeps growing is refused" if budget.is_full else "memory is low",
                budget.warning,
                extra={"clients": [client.decode() for client, _ in budget.heaviest()[:3]]},
            )
            self._warned, self._warned_s = level, self._now_s()
        # With a margin, so that data right at the warning doesn't fill the log.
        elif any(self._warned) and budget.needed_bytes < budget.plan.warning - budget.plan.spare:
            log.info("the data has enough memory again")
            self._warned = level


def _with_data(plan: Plan, data_bytes: int) -> Plan:
    """Move memory from the data's row to the program's.  Data in half of its row has caused no shortage."""
    moved_bytes = min(max(plan.data - data_bytes, 0), plan.data // 2)
    return plan._replace(program=plan.program + moved_bytes, data=plan.data - moved_bytes)
