"""Runs calls to a store in threads."""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final, TypeVar

__all__ = ["in_thread", "map_ahead"]

T = TypeVar("T")
R = TypeVar("R")

_AHEAD: Final = 6


async def in_thread(call: Callable[[], T]) -> T:
    """Like ``asyncio.to_thread``, but a call to a dead bucket doesn't keep the process from ending."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)


def map_ahead(call: Callable[[T], R], items: Iterable[T]) -> Iterator[R]:
    """Like ``map``, with a few calls at once, because a bucket takes long to answer."""
    running: deque[Future[R]] = deque()
    with ThreadPoolExecutor(_AHEAD) as pool:
        for item in items:
            running.append(pool.submit(call, item))
            if len(running) == _AHEAD:
                yield running.popleft().result()
        while running:
            yield running.popleft().result()
