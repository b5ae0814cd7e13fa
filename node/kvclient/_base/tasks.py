"""Runs coroutines in separate tasks, so that a cancelled caller doesn't interrupt them halfway.

The helpers also drop references to finished tasks and their tracebacks.  A traceback can keep a grpc call
alive, and grpc's threads run until the last call is freed.  A child that is forked while they run can't use
grpc (see `kvclient._transport.forking`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, TypeVar

from kvclient.errors import without_frames

__all__ = ["Releases", "first_of", "forget", "in_background", "isolated", "result_of", "stop_renewing"]

T = TypeVar("T")

# A cancelled `close` still waits this long for releases, because the event loop may end after it.
_GRACE_S: Final = 2.0

# Strong references to the background tasks, because an event loop has only weak ones.  A lock's lease must
# still be renewed if the program drops its last reference to the session.
_background: Final[set[asyncio.Task[Any]]] = set()


class Releases:
    """The tasks that are releasing a client's locks and leases.  They outlive a cancelled caller."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()
        #: The releases that `wait` starts, when the client is closed.
        self.at_close: set[Callable[[], Coroutine[Any, Any, None]]] = set()
        #: The leases of released locks; see `kvclient._recipes.spares`.
        self.spares: object = None

    def start(self, release: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = in_background(release)
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return task

    async def run(self, release: Coroutine[Any, Any, T]) -> T:
        task = self.start(release)
        # Not asyncio.shield: in Python 3.14 it logs the task's error if the caller was cancelled.
        await asyncio.wait([task])
        return task.result()

    async def wait(self, timeout_s: float) -> None:
        """Start the releases in ``at_close``, and wait for all releases.

        If the caller is cancelled, wait up to ``_GRACE_S`` longer.  That takes a loop, because in a cancelled
        anyio scope every ``await`` is cancelled again.
        """
        loop = asyncio.get_running_loop()
        cancellation = None
        deadline_s = loop.time() + timeout_s
        while self.at_close or (self._running and loop.time() < deadline_s):
            while self.at_close:  # A release may add one.
                self.start(self.at_close.pop()())
            try:
                await asyncio.wait(self._running, timeout=deadline_s - loop.time())
            except asyncio.CancelledError as error:
                cancellation = cancellation or error
                deadline_s = min(deadline_s, loop.time() + _GRACE_S)
        if cancellation:
            raise cancellation


def in_background(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Start a task that nobody has to keep or to await.  It first runs after the caller's next ``await``."""
    # Not create_task: with an eager task factory, it would run before the caller has stored the task.
    task = asyncio.Task(work, loop=asyncio.get_running_loop())
    _background.add(task)
    task.add_done_callback(forget)
    return task


async def first_of(*works: Coroutine[Any, Any, T]) -> T:
    """Return the result of the coroutine that finishes first, and cancel the others."""
    tasks = [in_background(work) for work in works]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        while tasks:
            tasks.pop().cancel()


async def stop_renewing() -> None:
    """Cancel all lease renewals and other background tasks of the running event loop."""
    tasks = asyncio.all_tasks() & _background.copy()
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def isolated(work: Awaitable[T]) -> T:
    """Await grpc without letting it see the caller's CancelledError.

    grpc replaces that error with another, and anyio recognizes its own timeouts only by the error's message.
    """
    task = asyncio.ensure_future(work)
    try:
        await asyncio.wait([task])
        return task.result()
    except asyncio.CancelledError:
        task.cancel()
        task.add_done_callback(forget)
        raise
    finally:
        # The traceback of the task's exception refers to this frame, which refers to the task.  Break that
        # cycle, so that the grpc call is freed at once.
        del task


async def result_of(call: Awaitable[T]) -> T:
    """Like `isolated`, but reuses grpc's own task for a unary call.  The caller must cancel the call."""
    task = getattr(call, "_call_response", None)
    if task is None:  # an interceptor's call, or another version of grpc
        return await isolated(call)
    done = task.get_loop().create_future()
    task.add_done_callback(lambda _: done.done() or done.set_result(None))
    await done
    return await call


def forget(task: asyncio.Future[Any]) -> None:
    """Drop the reference to a finished task, and clear the traceback of its exception."""
    _background.discard(task)
    try:
        error = task.exception()
    except asyncio.CancelledError as cancellation:
        error = cancellation
    if error:
        without_frames(error)
