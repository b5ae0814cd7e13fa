"""Makes clients work on both sides of a fork.

A child can't use grpc if grpc's threads ran at the time of the fork: it hangs or crashes.  These threads end
when the last channel and the last call have been freed.  So before a fork, synchronous clients finish their
calls and close their channels.  Afterwards both processes connect again, and watches and leases continue.

An asynchronous client can't do that, because its event loop doesn't run while its program forks.  If one is
connected, calls in the child raise `ForkError`.  The same happens if C code forks a connected process without
running Python's hooks, as uWSGI does by default.
"""

import concurrent.futures.thread  # noqa: F401 - see the end of the file
import gc
import logging  # noqa: F401
import os
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final, Protocol
from weakref import WeakSet

from kvclient.errors import ForkError

__all__ = ["FORKS", "Pausable", "check_real_threads", "prepare_for_uwsgi"]

# How long a fork waits for grpc's threads.  They end within milliseconds, unless other code uses them or the
# machine is overloaded.
_TIMEOUT_S: Final = 3.0
# Only the thread of grpc.aio breaks a child, so wait less for the others.
_NATIVE_TIMEOUT_S: Final = 0.5
# The timeout after a fork at which grpc's threads didn't end.  They probably won't end at the next fork
# either, so a long wait would be wasted.
_SHORT_TIMEOUT_S: Final = 0.2
_COLLECT_AFTER_S: Final = 0.05
# Many children first close all files, fork again or run another program.  They must not connect before that.
_WAKE_AFTER_S: Final = 0.2

# grpc_shutdown outlives the others for a moment, and holds a lock that the child needs to start grpc.
_NATIVE_THREADS: Final = ("event_engine", "grpc_global_tim", "lifeguard", "grpc_shutdown")


class Pausable(Protocol):
    """The thread of a synchronous client."""

    def disconnect(self) -> None:
        """Hold up new calls, and return when all channels are closed."""

    def freeze(self) -> None:
        """Return once the thread is paused, so that the child inherits no half-finished change."""

    def resume(self) -> None:
        """Undo ``disconnect`` and ``freeze``, in the parent."""


class _Forks:
    def __init__(self) -> None:
        #: Held during a fork, and to add to ``threads``.
        self.lock = threading.RLock()
        self.threads: set[Pausable] = set()
        #: The open channels of asynchronous clients.
        self.unguarded: WeakSet[object] = WeakSet()
        #: The open channels of all clients.
        self.channels: WeakSet[object] = WeakSet()
        #: Views and watches with a callback, whose thread no child inherits.  Each has ``_after_fork``.
        self.calling_back: WeakSet[Any] = WeakSet()
        self.has_connected = False
        self._pid = os.getpid()
        self._pid_check_lock = threading.RLock()
        self._is_broken = self._skipped_hooks = False
        #: Whether the child will be unable to use grpc.  None unless `before` has prepared the fork.
        self._breaks_child: bool | None = None
        self._timeout_s = _TIMEOUT_S
        self._resume_callbacks = ExitStack()
        # A child must never free its parent's event loops: that would unregister the parent's sockets.
        self._inherited: list[object] = []

    @property
    def is_broken(self) -> bool:
        """Whether this process can't use grpc."""
        if self._pid != os.getpid():
            with self._pid_check_lock:
                if self._pid != os.getpid():
                    self.in_child()
        return self._is_broken

    def check(self) -> None:
        """Raise `ForkError` if this process can't use grpc."""
        if self.is_broken:
            raise ForkError(skipped_hooks=self._skipped_hooks)

    def before(self) -> None:
        is_broken = self.is_broken  # This first notices an earlier fork without hooks.
        self.lock.acquire()
        self._breaks_child = True  # in case Ctrl-C interrupts the rest
        threads = list(self.threads)
        for thread in threads:
            self._resume_callbacks.callback(thread.resume)
        if self.has_connected and not self.unguarded and not is_broken:
            for thread in threads:
                thread.disconnect()
            self._wait_for_grpc()
        for thread in threads:
            thread.freeze()
        self._breaks_child = is_broken or bool(self.unguarded) or _has_aio_thread()

    def in_parent(self) -> None:
        self._breaks_child = None
        try:
            self._resume_callbacks.close()
        finally:
            self.lock.release()

    def in_child(self) -> None:
        if self._breaks_child is not None:
            self._is_broken = self._breaks_child
        elif self.channels or _has_aio_thread():
            self._is_broken = self._skipped_hooks = True
        self._inherited.append(self.threads)
        self.lock, self.threads, self._resume_callbacks = threading.RLock(), set(), ExitStack()
        self._pid, self._breaks_child = os.getpid(), None

    def wake_callbacks(self) -> None:
        for each in self.calling_back:
            timer = threading.Timer(_WAKE_AFTER_S, each._after_fork)
            timer.daemon = True
            timer.start()

    def _wait_for_grpc(self) -> None:
        pause_s = _COLLECT_AFTER_S
        while not _grpc_ends_within(pause_s):
            if pause_s >= min(self._timeout_s, _TIMEOUT_S if _has_aio_thread() else _NATIVE_TIMEOUT_S):
                self._timeout_s = _SHORT_TIMEOUT_S
                return
            gc.collect()  # A call may be part of a reference cycle, and may have finished only just now.
            pause_s *= 4
        self._timeout_s = _TIMEOUT_S


def check_real_threads() -> None:
    """Raise RuntimeError if threads are greenlets.  The thread of grpc.aio would then block the process."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if (gevent and gevent.is_module_patched("threading")) or (
        eventlet and eventlet.is_monkey_patched("thread")
    ):
        raise RuntimeError(
            "kvclient needs real threads, but gevent or eventlet has replaced them. Use another kind of"
            " worker, such as gunicorn's gthread or Celery's prefork"
        )


def prepare_for_uwsgi() -> None:
    """Turn off grpc's fork handler in uWSGI's master process.  Call this before grpc starts.

    That handler may abort a worker before we can raise a `ForkError` that explains the problem.
    """
    worker_id = getattr(sys.modules.get("uwsgi"), "worker_id", None)
    if worker_id and not worker_id():  # The workers are still to be forked.
        os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")


def _grpc_ends_within(timeout_s: float) -> bool:
    deadline_s = time.monotonic() + timeout_s
    while _has_aio_thread() or _has_native_threads():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(0.001)
    return True


def _has_aio_thread() -> bool:
    """Whether the thread of grpc.aio runs.  grpc can prepare its other threads for a fork."""
    return any("_poll_wrapper" in thread.name for thread in threading.enumerate())


def _has_native_threads() -> bool:
    with suppress(OSError):  # Only Linux has these files.
        for thread in Path("/proc/self/task").iterdir():
            with suppress(OSError):  # The thread has just ended.
                if (thread / "comm").read_text().startswith(_NATIVE_THREADS):
                    return True
    return False


FORKS: Final = _Forks()
# The fork hooks of logging and thread pools take locks that a client needs in order to disconnect.  Hooks
# that are registered later run first, so this file imports those two modules before it registers its own.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=FORKS.before, after_in_parent=FORKS.in_parent, after_in_child=FORKS.in_child)
    os.register_at_fork(after_in_child=FORKS.wake_callbacks)
