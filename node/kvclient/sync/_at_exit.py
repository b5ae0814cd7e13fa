"""Calls functions when this process ends normally.

`atexit` alone is not enough: the workers of multiprocessing and Celery skip it, because they end with
``os._exit``.  Their own hooks are used only if the program has imported them.
"""

import atexit
import os
import sys
import threading
from collections.abc import Callable
from typing import Final

from kvclient._services.callbacks import notify

__all__ = ["AT_EXIT"]


class _AtExit:
    def __init__(self) -> None:
        self._functions: set[Callable[[], None]] = set()
        #: The process in which the workers' hooks are set.  A child of multiprocessing inherits none.
        self._hooked_pid = 0

    def add(self, function: Callable[[], None]) -> None:
        """Call ``function`` at the exit.  It may be called more than once, and in forked children too."""
        self._functions.add(function)
        atexit.unregister(function)
        atexit.register(function)
        if self._hooked_pid != os.getpid():
            self._hooked_pid = os.getpid()
            self._hook_workers()

    def discard(self, function: Callable[[], None]) -> None:
        self._functions.discard(function)
        atexit.unregister(function)

    def _hook_workers(self) -> None:
        if signals := sys.modules.get("celery.signals"):
            signals.worker_process_shutdown.connect(self._run, weak=False)
        if (util := sys.modules.get("multiprocessing.util")) and sys.modules[
            "multiprocessing"
        ].parent_process():
            # With a negative priority, it runs after the worker has waited for its own children.
            util.Finalize(None, self._run_after_threads, exitpriority=-1)

    def _run(self, **_: object) -> None:
        for function in self._functions.copy():
            notify(function)

    def _run_after_threads(self) -> None:
        """multiprocessing calls its hooks before it waits for the worker's threads, which may still serve."""
        ending = threading.current_thread()

        def others() -> list[threading.Thread]:
            own = (ending, threading.current_thread())
            return [
                each
                for each in threading.enumerate()
                if each.is_alive() and not each.daemon and each not in own
            ]

        def wait_and_run() -> None:
            while threads := others():
                threads[0].join()
            self._run()

        if others():
            threading.Thread(target=wait_and_run, daemon=False).start()
        else:
            self._run()


AT_EXIT: Final = _AtExit()
