"""Runs the lanes of one cluster concurrently, and collects their proposals.

A pass waits only briefly. A slower lane continues in the background, and a later pass collects its proposal.
So a slow lane neither blocks the others nor starves.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final, NamedTuple

from kvoperator.cluster.plan.changes import Proposal
from kvoperator.cluster.plan.decision import Context

__all__ = ["LaneResult", "Proposals"]

_MAX_AGE_S: Final = 60.0
"""A lane's task is restarted at this age, which is far above the timeouts of its requests."""

_Propose = Callable[[str, Context], Coroutine[Any, Any, Proposal[Any]]]


class LaneResult(NamedTuple):
    proposal: Proposal[Any]
    context: Context
    """What the proposal was made from."""


class Proposals:
    def __init__(self) -> None:
        self._running: dict[str, tuple[asyncio.Task[Proposal[Any]], Context]] = {}
        self._idle_keys: dict[str, object] = {}
        """For lanes whose last proposal had no work: the `_validity_key` of that proposal."""

    async def gather(
        self, lanes: Iterable[str], propose: _Propose, context: Context, wait_s: float | None
    ) -> dict[str, LaneResult]:
        """Start the lanes that aren't running yet. Return the results of all finished lanes."""
        started = []
        for lane in lanes:
            if lane in self._running:
                task, task_context = self._running[lane]
                if (
                    _validity_key(task_context) == _validity_key(context)
                    and context.now_s - task_context.now_s < _MAX_AGE_S
                ):
                    continue
                task.cancel()
            started.append(asyncio.create_task(propose(lane, context)))
            self._running[lane] = started[-1], context
        try:
            if started:
                await asyncio.wait(started, timeout=wait_s)
            return {
                lane: self._pop_result(lane) for lane, (task, _) in list(self._running.items()) if task.done()
            }
        except BaseException:
            self.cancel()
            raise

    def may_have_work(self, lane: str, context: Context) -> bool:
        """Whether Ready must wait for this lane, which has not returned its proposal yet.

        The lane might still ask for changes, so reporting Ready could be premature. There is no need to wait
        if the cluster was already Ready with this spec, or if the lane's last proposal had no work and is
        still valid.
        """
        return not context.observed.was_ready and self._idle_keys.get(lane) != _validity_key(context)

    def cancel(self) -> None:
        for task, _ in self._running.values():
            task.cancel()
        self._running.clear()

    def _pop_result(self, lane: str) -> LaneResult:
        task, context = self._running.pop(lane)
        proposal = task.result()
        has_work = proposal.waits_for or not all(change.is_routine for change in proposal.changes)
        self._idle_keys[lane] = None if has_work else _validity_key(context)
        return LaneResult(proposal, context)


def _validity_key(context: Context) -> object:
    """A proposal is stale once this key changes: with the spec, the cluster ID, or a quorum won or lost."""
    observed = context.observed
    return observed.generation, observed.status.cluster_id, context.view.membership is None
