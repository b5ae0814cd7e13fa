"""The watches of the synchronous client."""

import contextlib
import os
import threading
from collections import deque
from typing import Self

from kvclient._services.callbacks import notify
from kvclient._services.changes import NOT_ITERABLE, OnChange, log_failure, logger
from kvclient._services.watch import Watcher
from kvclient._transport.forking import FORKS
from kvclient.errors import ClientClosedError, KvClientError, as_client_error
from kvclient.records import Change
from kvclient.sync.runner import Runner

__all__ = ["Watch"]


class Watch:
    """An iterator over changes, in order and without gaps, even if members fail.

    When the constructor returns, the server has started the watch, so no later write is missed.  Iteration
    ends when the watch or its client is closed.  In a forked child, it continues independently of the parent.
    But a callback stays with the parent, because it may do each job once.  The child logs a warning.

    Attributes:
        error: Why a watch with a callback has failed.  ``close`` raises it.
    """

    def __init__(self, thread: Runner, watcher: Watcher, callback: OnChange | None = None) -> None:
        self._thread = thread
        self._watcher = watcher
        self._changes: deque[Change] = deque()
        self._pid = os.getpid()
        self._is_closed = False
        self._calling: threading.Thread | None = None
        self.error: KvClientError | None = None
        self._failure: Exception | None = None
        self._restarts = thread.restarts
        thread.run(watcher.__aenter__())
        if callback is not None:
            self._calling = threading.Thread(target=self._call, args=[callback], daemon=True)
            self._calling.start()
            FORKS.calling_back.add(self)

    def close(self) -> None:
        """End the watch, from any thread.  This waits for a running callback."""
        self._is_closed = True
        with contextlib.suppress(ClientClosedError):  # The watch has ended with its client.
            self._thread.run(self._own_watcher().close())
        if self._calling and self._calling is not threading.current_thread():
            self._calling.join()
        if self._failure:
            raise self._failure

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if self._pid == os.getpid() and self._restarts == self._thread.restarts:
            self._thread.run_later(self._watcher.close)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change:
        if self._calling is not None and self._calling is not threading.current_thread():
            raise RuntimeError(NOT_ITERABLE)
        while not self._changes:
            try:
                is_open = self._thread.run(_read_into(self._changes, self._own_watcher()))
            except ClientClosedError:
                is_open = False
            if not is_open:
                raise StopIteration
        return self._changes.popleft()

    def _call(self, callback: OnChange) -> None:
        try:
            for change in self:
                if not self._is_closed:
                    notify(callback, change)
        except Exception as error:
            self._failure, self.error = error, as_client_error(error)
            log_failure(error)

    def _after_fork(self) -> None:
        if not (self._is_closed or self._watcher._is_closed or self.error):
            self.error = KvClientError("the process has forked: make the watch after the fork, or use a view")
            logger.warning("a watch's callback goes on only in the parent, because %s", self.error)

    def _own_watcher(self) -> Watcher:
        if self._restarts != self._thread.restarts:
            raise ClientClosedError
        if self._pid != os.getpid():
            FORKS.check()
            self._pid, self._watcher = os.getpid(), self._watcher.continued()
        return self._watcher


async def _read_into(changes: deque[Change], watcher: Watcher) -> bool:
    """Append the next batch to ``changes``, and return whether there was one.

    The batch is not returned, because Ctrl-C in the waiting thread would then lose it.
    """
    if batch := await anext(watcher, None):
        changes.extend(batch.changes)
    return batch is not None
