"""Helpers for concurrency: blocking calls in threads, reading ahead, and groups of tasks."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final, TypeVar

from kvnode.system import tune_allocator

from kvtools.changes.errors import BackupError

__all__ = ["in_thread", "map_ahead", "read_ahead", "return_large_blocks", "until_one_fails", "wait_for_event"]

T = TypeVar("T")
R = TypeVar("R")

_AHEAD_CALLS: Final = 32
_AHEAD_BYTES: Final = 32 << 20


def return_large_blocks() -> None:
    """Make the allocator return large buffers to the system.

    Without this, glibc keeps freed buffers in each thread's heap: 120 MiB after 25 tiny snapshots.
    """
    tune_allocator("MMAP_THRESHOLD", 1 << 20)


async def in_thread(call: Callable[[], T]) -> T:
    """Like ``asyncio.to_thread``, but in a daemon thread, so that a hung call doesn't block the exit."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)


async def until_one_fails(*jobs: Coroutine[Any, Any, None]) -> None:
    """Run jobs that end only with an exception.  Raise the first, and cancel the others."""
    tasks = [asyncio.create_task(job) for job in jobs]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    first = next(task for task in tasks if task in done)
    if first.cancelled():  # grpc raises this if a stream has ended in the middle of a read
        raise BackupError("a stream has ended")
    first.result()


async def wait_for_event(event: asyncio.Event, timeout_s: float) -> None:
    """Wait until the event is set or the time is over."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


def map_ahead(call: Callable[[T], R], items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[R]:
    """Like ``map``, with many calls at once, because a bucket takes long to answer.

    ``size_of`` tells how many bytes of memory a call needs.
    """
    running: deque[tuple[Future[R], int]] = deque()
    with ThreadPoolExecutor(_AHEAD_CALLS) as pool:
        for item in items:
            running.append((pool.submit(call, item), size_of(item)))
            while len(running) == _AHEAD_CALLS or sum(size for _, size in running) > _AHEAD_BYTES:
                yield running.popleft()[0].result()
        while running:
            yield running.popleft()[0].result()


def read_ahead(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the pieces, while another thread prefetches the next one."""
    with ThreadPoolExecutor(1) as pool:
        following = pool.submit(next, pieces, None)
        while (piece := following.result()) is not None:
            following = pool.submit(next, pieces, None)
            yield piece
