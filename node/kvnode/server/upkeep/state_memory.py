"""Keeps the ``StateBudget`` up to date, warns when the state nears it, and compacts if that is allowed."""

import asyncio
import contextlib
import itertools
import logging
from typing import Final

from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import MEMBER
from kvnode.base.scheduler import this_scheduler
from kvnode.config.node import NodeConfig
from kvnode.pb.rpc_pb2 import CompactionRequest
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.loading import too_little_memory
from kvnode.server.memory import MemoryBudget
from kvnode.server.memory_limit import memory_limit_bytes, state_capacity
from kvnode.server.ports import PeerTransport
from kvnode.server.state_budget import FULL_PART
from kvnode.status import KvError, StatusCode

__all__ = ["StateMemory"]

CHECK_S: Final = 0.25
#: Settle the clients' counts after this many checks, and repeat a warning after this many.
SETTLE_CHECKS: Final = 20
WARN_CHECKS: Final = 1200
ASK_S: Final = 1.0
#: Compact from this part of the capacity on, so that history alone causes no warning.
COMPACT_PART: Final = 0.65
#: Less history than this part of the capacity isn't worth a compaction.
HISTORY_PART: Final = 0.01
#: The kernel needs the rest of the limit.
PROCESS_PART: Final = 0.95
_METHOD: Final = "memory_limit"

log = logging.getLogger(__name__)


class StateMemory:
    """The jobs of one member."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        transport: PeerTransport,
        calls: Calls,
        memory: MemoryBudget,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._transport = transport
        self._memory = memory
        self._container_bytes = memory_limit_bytes()
        self._budget = memory.state
        self._budget.applier = lambda: state.applier
        #: The limits of the other members, also while they are down.  0 for one that is too old to tell.
        self._limits: dict[int, int] = {}
        this_scheduler().on_turn = memory.trim
        calls.serve(_METHOD, self._answer, needs_leader=False)

    async def _answer(self, payload: bytes) -> bytes:
        return b"%d" % self._memory.hard_limit_bytes

    async def ask_for_limits(self) -> None:
        """Ask each member once for each connection, because a limit changes only with a restart."""
        asked: dict[int, float | None] = {}
        while True:
            for member_id in list(self._state.applier.membership.members):
                since_s = self._transport.connected_since_s(member_id)
                if since_s is None or asked.get(member_id) == since_s:
                    continue
                try:
                    self._limits[member_id] = int(await self._transport.call(member_id, _METHOD, b"", ASK_S))
                except KvError as error:
                    if error.code is not StatusCode.UNKNOWN:
                        continue
                    self._limits[member_id] = 0
                asked[member_id] = since_s
            await asyncio.sleep(ASK_S)

    async def watch(self) -> None:
        """Measure the state, and log when it nears the limit."""
        budget, logged = self._budget, (False, False)
        for count in itertools.count(1):
            self._find_smallest()
            self._check_process()
            budget.measure()
            level = (budget.is_low, budget.is_full)
            if level > logged or (budget.is_low and count % WARN_CHECKS == 0):
                log.warning(
                    "%s: %s",
                    "memory is full, so the heaviest clients can add nothing"
                    if level[1]
                    else "memory is low",
                    budget.warning,
                    extra={"clients": [client.decode() for client, _ in budget.heaviest()[:3]]},
                )
                logged = level
            if count % SETTLE_CHECKS == 0:
                budget.settle()
                if any(logged) and not budget.is_low:
                    log.info("the data has enough memory again")
                    logged = level
            await asyncio.sleep(CHECK_S)

    def _find_smallest(self) -> None:
        budget, members = self._budget, self._state.applier.membership.members.values()
        budget.limit_bytes, budget.smallest = self._memory.hard_limit_bytes, "this member"
        for record in members:
            limit_bytes = self._limits.get(record.id, 0)
            # A learner or reader that the data never fitted into must not stop the cluster.
            if 0 < limit_bytes < budget.limit_bytes and (
                not record.is_learner or budget.needed_bytes <= state_capacity(limit_bytes)
            ):
                budget.limit_bytes = limit_bytes
                budget.smallest = f"member {record.name or format(record.id, 'x')}"
        budget.capacity_bytes = state_capacity(budget.limit_bytes)
        budget.has_old_member = any(self._limits.get(record.id) == 0 for record in members)

    def _check_process(self) -> None:
        """Lower the capacity if the process is larger than computed, as when its memory is fragmented."""
        budget, memory = self._budget, self._memory
        if budget.needed_bytes < budget.capacity_bytes // 3:
            return
        most_bytes = int(memory.hard_limit_bytes * PROCESS_PART) + memory.held_bytes
        used_bytes = memory.process_bytes(most_bytes - (budget.capacity_bytes - budget.needed_bytes))
        real_bytes = budget.needed_bytes + most_bytes - used_bytes
        budget.capacity_bytes = min(budget.capacity_bytes, max(real_bytes, budget.capacity_bytes // 2))
        is_about_to_die = used_bytes > self._container_bytes * PROCESS_PART
        if is_about_to_die and budget.needed_bytes > state_capacity(self._container_bytes):
            raise too_little_memory(budget.needed_bytes, self._container_bytes)

    async def compact(self) -> None:
        """With ``--quota-compaction``, drop the older half of the history while memory is short."""
        budget = self._budget
        while self._config.quota_compaction:
            await asyncio.sleep(CHECK_S)
            store, least_bytes = self._state.applier.store, budget.capacity_bytes * HISTORY_PART
            if (
                not self._consensus.node.is_leader
                or self._state.applier.following.is_on
                or store.is_compacting
            ):
                continue
            budget.measure()
            is_short = budget.needed_bytes > budget.capacity_bytes * COMPACT_PART
            # While there is room, keep a history that is small beside the rest: watchers need it.
            worth_bytes = max(least_bytes, (budget.capacity_bytes * FULL_PART - budget.needed_bytes) / 2)
            if not is_short or budget.footprint.history_bytes < worth_bytes:
                continue
            oldest, current = max(store.compact_revision, 1), store.current_revision
            target = min((oldest + current + 1) // 2, current - self._config.quota_compaction_min_revisions)
            # A refused client makes no revisions, so its deletions would stay among the protected ones.
            if target <= oldest and budget.is_low and budget.footprint.deleted_keys > least_bytes:
                target = current
            if target > oldest:
                request = CompactionRequest(revision=target).SerializeToString()
                with contextlib.suppress(KvError):  # the next check tries again
                    await self._consensus.propose_and_wait(CommandKind.COMPACT, request, MEMBER)
                    log.warning(
                        "memory is short: compacted the history before revision %d (--quota-compaction)",
                        target,
                    )
