"""Adapts iterators of bytes to libraries that read and write files."""

import io
import queue
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Any

from kvtools.stores.base import PIECE_BYTES

__all__ = ["Source", "written_by"]


class Source(io.RawIOBase):
    """A file that reads from an iterator.

    Libraries would wrap or swallow an exception from the iterator.  So the file reports EOF instead, and
    `check` raises the exception.
    """

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces: Iterator[bytes] = iter(pieces)
        self._rest = memoryview(b"")
        self._error: BaseException | None = None

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        try:
            while not self._rest and self._error is None:
                self._rest = memoryview(next(self._pieces))
        except StopIteration:
            pass
        except BaseException as error:
            self._error = error
        size = min(len(buffer), len(self._rest))
        buffer[:size], self._rest = self._rest[:size], self._rest[size:]
        return size

    def check(self) -> None:
        if self._error is not None:
            raise self._error


class _Sink(io.RawIOBase):
    def __init__(self) -> None:
        self.pieces: queue.Queue[bytes | BaseException | None] = queue.Queue(2)
        self.is_abandoned = False

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self.is_abandoned:
            raise BrokenPipeError
        self.pieces.put(bytes(data))
        return len(data)


def written_by(write: Callable[[io.BufferedIOBase], object]) -> Generator[bytes]:
    """Yield the bytes that ``write`` writes to its file.  It runs in a thread, a few pieces ahead."""
    sink = _Sink()

    def run() -> None:
        final_error = None
        try:
            with io.BufferedWriter(sink, PIECE_BYTES) as file:
                write(file)
        except BaseException as error:
            final_error = error
        if not sink.is_abandoned:
            sink.pieces.put(final_error)

    threading.Thread(target=run, daemon=True).start()
    try:
        while isinstance(piece := sink.pieces.get(), bytes):
            yield piece
        if piece is not None:
            raise piece
    finally:
        sink.is_abandoned = True
        while not sink.pieces.empty():
            sink.pieces.get()
