"""Runs all long work of a member in steps, within one budget for each turn of the event loop.

Long work is a generator that yields about once a millisecond (see ``steps``).  A turn is one iteration of
the event loop.

In each turn, requests are accepted for at most ``TURN_S`` (see ``turn``).  All long work together then gets
half as much time as everything else has taken since the last turn, so it slows a busy member by at most a
third.  The priorities share that time by weight, and work of equal priority runs round-robin, so nothing
starves.
"""

from __future__ import annotations

import asyncio
import time
import types
from collections import deque
from collections.abc import Awaitable, Callable, Generator
from enum import IntEnum
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from kvnode.base.steps import Step
from kvnode.base.turn import TURN_S, Turn

__all__ = ["MIN_S", "Priority", "Scheduler", "Waits", "Work", "settle", "this_scheduler"]

#: Long work gets at least this many seconds per turn.  Keep it small: a write needs about six turns, so long
#: work adds six times this much to its latency.
MIN_S: Final = 0.001

ResultT = TypeVar("ResultT")
#: ``Steps`` that may also yield a future.  The next step follows once it is done.
Waits: TypeAlias = Generator["Step | asyncio.Future[Any]", None, ResultT]
#: Makes a call in another thread.
Thread: TypeAlias = Callable[[Callable[[], object]], "asyncio.Future[Any]"]


class Priority(IntEnum):
    """The priority of work, chosen by who waits for it.  The value is its weight in sharing the time."""

    #: All writes and linearizable reads.
    APPLY = 16
    #: One client.
    CLIENT = 4
    #: Nobody: this is background maintenance.
    UPKEEP = 1


def _raise_error(result: object) -> None:
    if isinstance(result, BaseException):
        raise result  # for the loop's handler


class Work:
    """Steps that the scheduler runs."""

    __slots__ = ("charge", "done", "is_running", "priority", "steps", "thread")

    def __init__(
        self, steps: Waits[Any], priority: Priority, done: Callable[[Any], None], thread: Thread | None
    ) -> None:
        self.steps = steps
        self.priority = priority
        self.done: Callable[[Any], None] | None = done
        self.thread = thread
        self.is_running = False
        #: Called with the CPU time of each step, in microseconds.
        self.charge: Callable[[int], None] | None = None

    def cancel(self) -> None:
        """Take no more steps, and don't call ``done``."""
        self.done = None
        if not self.is_running:
            self.steps.close()

    def end(self, result: object) -> None:
        done = self.done
        self.cancel()
        if done is not None:
            done(result)


class Scheduler:
    """The scheduler of one event loop; see ``this_scheduler``."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._loop = asyncio.get_running_loop()
        self._clock = clock
        #: The limit for requests, which all connections and calls share.
        self.turn = Turn(TURN_S, clock)
        self._queues: dict[Priority, deque[Work]] = {priority: deque() for priority in Priority}
        #: The time that each priority has used, divided by its weight.  The lowest runs next.
        self._virtual_time_s = dict.fromkeys(Priority, 0.0)
        #: That value for the priority that ran last.
        self._last_virtual_time_s = 0.0
        #: When long work last stopped, or None if no turn is scheduled.
        self._stopped_s: float | None = None
        self._budget_s = MIN_S
        #: A coroutine that waits in ``pause`` resumes only after the scheduler's turn, so its time slice is
        #: deducted from the budget in advance.  ``_reserved_s`` is the sum of this turn's slices.
        #: ``_pause_at_s`` is when the running coroutine's slice ends.
        self._reserved_s = self._pause_at_s = 0.0
        #: The CPU time of all upkeep so far.
        self.upkeep_us = 0
        #: Called with the CPU time of the running coroutine; see ``charged``.
        self._charge: Callable[[int], None] | None = None
        #: Called before each turn of long work.
        self.on_turn: Callable[[], object] = lambda: None

    def start(
        self,
        steps: Waits[Any],
        priority: Priority,
        done: Callable[[Any], None] = _raise_error,
        *,
        thread: Thread | None = None,
        after: Step = None,
    ) -> Work:
        """Run steps from the next turn on.

        Args:
            steps: The work.  A step should take about a millisecond.
            priority: Who waits for it.
            done: Gets the result, or the exception of a step or of something that a step has yielded.
            thread: Makes the calls that the steps yield.  By default, the loop's executor does.
            after: What the last step has yielded, if the caller has taken steps already.
        """
        work = Work(steps, priority, done, thread)
        if priority is Priority.UPKEEP:
            work.charge = self._charge_upkeep
        self._enqueue_after(work, after)
        return work

    def _charge_upkeep(self, cost_us: int) -> None:
        self.upkeep_us += cost_us

    @types.coroutine
    def charged(
        self, call: Awaitable[ResultT], charge: Callable[[int], None]
    ) -> Generator[Any, None, ResultT]:
        """Await ``call``, and report its CPU time to ``charge``, in microseconds.

        This includes the steps that it passes to ``run``.
        """
        steps = call.__await__()
        resume = steps.__next__
        while True:
            self._charge = charge
            begun_s = time.thread_time()
            try:
                awaited = resume()
            except StopIteration as done:
                result: ResultT = done.value
                return result
            finally:
                self._charge = None
                resume = steps.__next__
                charge(int((time.thread_time() - begun_s) * 1e6))
            try:
                yield awaited
            except BaseException as error:
                resume = partial(steps.throw, error)
            del awaited  # breaks a cycle: the future may hold the error, whose traceback holds this frame

    async def run(
        self, steps: Waits[ResultT], priority: Priority, *, thread: Thread | None = None, after: Step = None
    ) -> ResultT:
        """``start`` for coroutines.  Return the result, or raise the exception."""
        future: asyncio.Future[ResultT] = self._loop.create_future()
        work = self.start(steps, priority, partial(settle, future), thread=thread, after=after)
        work.charge = work.charge or self._charge
        try:
            return await future
        finally:
            work.cancel()

    async def pause(self, priority: Priority = Priority.CLIENT) -> None:
        """Let other work run if the calling coroutine has used up its time slice.

        This is for long work that can't be a ``Steps`` generator, because it also awaits its client.
        """
        if self._clock() >= self._pause_at_s:
            reserved_s = await self.run(self._reserve_time(), priority)
            self._pause_at_s = self._clock() + reserved_s

    def _reserve_time(self) -> Waits[float]:
        """Set time aside for a coroutine, which runs only after this turn."""
        share_s = max(self._budget_s / (1 + sum(map(len, self._queues.values()))), MIN_S / 2)
        self._reserved_s += share_s
        return share_s
        yield  # type: ignore[unreachable]  # it makes this a generator

    def _enqueue_after(self, work: Work, step: Step | asyncio.Future[Any]) -> None:
        """Queue the next step, once the call or future that the last step has yielded is done."""
        if step is None:
            priority = work.priority
            # The virtual time of an idle priority falls behind.  Move it up to the present, or that priority
            # would starve the others until it had caught up.
            self._virtual_time_s[priority] = max(self._virtual_time_s[priority], self._last_virtual_time_s)
            self._queues[priority].append(work)
            if self._stopped_s is None:
                self._stopped_s = self._clock()
                self._loop.call_soon(self._take_turn)
            return
        if callable(step):
            step = work.thread(step) if work.thread else self._loop.run_in_executor(None, step)
        step.add_done_callback(partial(self._on_future_done, work))

    def _on_future_done(self, work: Work, future: asyncio.Future[Any]) -> None:
        error = None if future.cancelled() else future.exception()
        if error is None:
            self._enqueue_after(work, None)
        else:
            work.end(error)

    def _take_turn(self) -> None:
        now_s = self._clock()
        if not any(self._queues.values()) or self._stopped_s is None:
            self._stopped_s = None
            return
        self._budget_s = min(max((now_s - self._stopped_s) / 2, MIN_S), TURN_S)
        self._reserved_s = 0.0
        until_s = now_s + self._budget_s
        try:
            self.on_turn()
            while now_s < until_s and (waiting := [level for level, queue in self._queues.items() if queue]):
                priority = min(waiting, key=self._virtual_time_s.__getitem__)
                self._last_virtual_time_s = self._virtual_time_s[priority]
                begun_s = now_s
                self._take_step(self._queues[priority].popleft())
                now_s = self._clock() + self._reserved_s
                self._virtual_time_s[priority] += (now_s - begun_s) / priority
        finally:
            self._stopped_s = now_s
            self._loop.call_soon(self._take_turn)

    def _take_step(self, work: Work) -> None:
        result: object = None
        work.is_running = True
        begun_s = time.thread_time() if work.charge else 0.0
        try:
            step = next(work.steps)
            if work.done is not None:
                self._enqueue_after(work, step)
                return
        except StopIteration as done:  # also if the work was cancelled
            result = done.value
        except Exception as error:
            result = error
        finally:
            work.is_running = False
            if work.charge:
                work.charge(int((time.thread_time() - begun_s) * 1e6))
        work.end(result)


def this_scheduler() -> Scheduler:
    """Return the scheduler of the running event loop, and create it at first use."""
    attributes = vars(asyncio.get_running_loop())
    if "kvnode_scheduler" not in attributes:
        attributes["kvnode_scheduler"] = Scheduler(time.perf_counter)
    scheduler: Scheduler = attributes["kvnode_scheduler"]
    return scheduler


def settle(future: asyncio.Future[Any], result: object) -> None:
    """Give a future its result or exception, unless it was cancelled."""
    if future.done():
        return
    if isinstance(result, BaseException):
        future.set_exception(result)
    else:
        future.set_result(result)
