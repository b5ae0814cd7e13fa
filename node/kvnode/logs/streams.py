"""Standard output and error that never make the writer wait.

A write to a pipe, socket or terminal blocks once its reader has stopped, and would freeze the event loop.
So a thread writes to those.  If too much text waits, the oldest is dropped: the last lines say why a member
has ended.
"""

import io
import logging
import os
import select
import stat
import sys
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NoReturn, TextIO

__all__ = ["LINE_LOCKS", "dropped_lines", "exit_at_once", "queued_output"]

#: Enough for about 4,000 lines.
LIMIT_BYTES: Final = 1 << 20
#: How long a process that ends waits for a reader.  It must end even without one, to be restarted.
LAST_LINES_S: Final = 5.0
#: The same for a process that must end at once.
_HURRIED_S: Final = 0.1

#: By descriptor.  A full pipe takes a long write in parts, so another thread's line could split a line.
LINE_LOCKS: Final = {1: threading.Lock(), 2: threading.Lock()}

log = logging.getLogger(__name__)


class _QueuedStream(io.TextIOBase):
    """Takes the place of ``sys.stdout`` or ``sys.stderr``."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._changed = threading.Condition()
        self._texts: deque[bytes] = deque()
        #: Includes the text that is being written.
        self._waiting_bytes = 0
        self._thread: threading.Thread | None = None
        self.dropped_lines = 0

    def fileno(self) -> int:
        return self._descriptor

    def write(self, text: str, /) -> int:
        data = text.encode(errors="backslashreplace")
        with self._changed:
            self._waiting_bytes += len(data)
            while self._texts and self._waiting_bytes > LIMIT_BYTES:
                oldest = self._texts.popleft()
                self._waiting_bytes -= len(oldest)
                self.dropped_lines += oldest.count(b"\n")
            self._texts.append(data)
            self._changed.notify_all()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="kvnode-output", daemon=True)
                self._thread.start()
        return len(text)

    def drain(self, timeout_s: float) -> None:
        with self._changed:
            self._changed.wait_for(lambda: not self._waiting_bytes, timeout_s)

    def _run(self) -> None:
        reported_lines = 0
        while True:
            data = self._take()
            rest = self._write_all(data)
            if not rest and (lines := self.dropped_lines - reported_lines):
                reported_lines += lines
                log.warning("dropped log lines, because their reader did not keep up", extra={"lines": lines})
            with self._changed:
                self.dropped_lines += rest.count(b"\n")
                self._waiting_bytes -= len(data)
                self._changed.notify_all()

    def _take(self) -> bytes:
        """Return the next texts.  A pipe keeps this much together, even if other processes share it."""
        with self._changed:
            self._changed.wait_for(lambda: self._texts)
            data = self._texts.popleft()
            while self._texts and len(data) + len(self._texts[0]) <= select.PIPE_BUF:
                data += self._texts.popleft()
            return data

    def _write_all(self, data: bytes) -> bytes:
        """Return what can't be written, because the reader is gone."""
        with LINE_LOCKS[self._descriptor]:
            while data:
                try:
                    data = data[os.write(self._descriptor, data) :]
                except BlockingIOError:
                    select.select([], [self._descriptor], [])
                except OSError:
                    break
        return data


@contextmanager
def queued_output() -> Iterator[None]:
    """Queue all that the process prints or logs, unless it goes to a file."""
    former = sys.stdout, sys.stderr
    for name, stream in zip(("stdout", "stderr"), former, strict=True):
        if _may_block(stream):
            setattr(sys, name, _QueuedStream(stream.fileno()))
    try:
        yield
    finally:
        for queued in _queued_streams():
            queued.drain(LAST_LINES_S)
        sys.stdout, sys.stderr = former


def exit_at_once(status: int) -> NoReturn:
    """End the process without cleaning up, but after its last lines."""
    for queued in _queued_streams():
        queued.drain(_HURRIED_S)
    os._exit(status)


def dropped_lines() -> int:
    return sum(queued.dropped_lines for queued in _queued_streams())


def _queued_streams() -> list[_QueuedStream]:
    streams: tuple[object, ...] = (sys.stdout, sys.stderr)
    return [stream for stream in streams if isinstance(stream, _QueuedStream)]


def _may_block(stream: TextIO | None) -> bool:
    try:
        descriptor = -1 if stream is None else stream.fileno()
        return descriptor in LINE_LOCKS and not stat.S_ISREG(os.fstat(descriptor).st_mode)
    except (OSError, ValueError):
        return False
