"""Wraps Linux-only features, with fallbacks for other systems.

Members run on Linux, and for development on macOS.  The client and the tools also run on Windows, so this
module must import there.
"""

import errno
import os
import socket
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, Literal

if sys.platform != "win32":
    import fcntl
    import termios
if TYPE_CHECKING:
    import asyncio

__all__ = [
    "TCP_KEEPIDLE",
    "UnsupportedSystemError",
    "advise",
    "allocate",
    "c_function",
    "lock_file",
    "new_event_loop",
    "private_file",
    "read_at",
    "read_proc",
    "require_member_support",
    "scratch_file",
    "sync_data",
    "sync_directory",
    "tune_allocator",
    "unacknowledged_bytes",
]

#: macOS has another name for it.
TCP_KEEPIDLE: Final[int] = getattr(socket, "TCP_KEEPIDLE", 0) or getattr(socket, "TCP_KEEPALIVE", 0)
_DESCRIPTORS: Final = Path("/proc/self/fd")
_ZEROS_BYTES: Final = 1 << 20
_MALLOPT: Final = {"TRIM_THRESHOLD": -1, "MMAP_THRESHOLD": -3, "ARENA_MAX": -8}


class UnsupportedSystemError(ImportError):
    """This installation can't run a member or open its data directory.  The text says what is missing."""


def require_member_support() -> None:
    if sys.platform == "win32":
        raise UnsupportedSystemError("on Windows, members and their data directories need WSL")


def new_event_loop() -> "asyncio.AbstractEventLoop":
    """Return a member's event loop.  uvloop is faster, but we install it only on Linux."""
    if sys.platform == "linux":
        from uvloop import new_event_loop as create
    else:
        from asyncio import new_event_loop as create
    return create()


def sync_data(descriptor: int) -> None:
    """Return when the content of a file would survive a power failure."""
    if hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
        return
    os.fsync(descriptor)
    # On macOS, fsync leaves the data in the drive's cache.
    if sys.platform != "win32" and hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # as on a network share
                raise


def sync_directory(path: str | Path) -> None:
    """Sync a directory's entries.  Otherwise a crash could lose a new file even if its data is synced."""
    if sys.platform == "win32":
        return  # Windows can't open a directory as a file.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def allocate(descriptor: int, size: int, start: int = 0) -> None:
    """Extend a file of ``start`` bytes with zeros, and reserve their space on the disk."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, start, size - start)
        return
    written = start
    while written < size:
        written += os.pwrite(descriptor, bytes(min(size - written, _ZEROS_BYTES)), written)


def advise(
    descriptor: int, advice: Literal["SEQUENTIAL", "WILLNEED", "DONTNEED"], offset: int = 0, size: int = 0
) -> None:
    """Tell the kernel's cache how a part of a file, by default all of it, will be read."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, offset, size, getattr(os, f"POSIX_FADV_{advice}"))


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Like ``os.pread``, but it may move the file's position."""
    if hasattr(os, "pread"):
        return os.pread(descriptor, size, offset)
    os.lseek(descriptor, offset, os.SEEK_SET)
    return os.read(descriptor, size)


def lock_file(descriptor: int, *, shared: bool = False) -> None:
    """Lock a file until it is closed, or raise BlockingIOError."""
    require_member_support()
    fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


@contextmanager
def scratch_file(folder: Path | None) -> Iterator[tuple[IO[bytes], Path]]:
    """Yield a new file that only this user can read, and a path that opens it again.

    On Linux the file has no name, so even a killed process doesn't leave it behind.
    """
    if _DESCRIPTORS.is_dir():
        with tempfile.TemporaryFile(dir=folder) as file:
            yield file, _DESCRIPTORS / str(file.fileno())
    else:
        with tempfile.TemporaryDirectory(dir=folder) as own, open(Path(own, "file"), "w+b") as file:
            yield file, Path(own, "file")


@contextmanager
def private_file(content: bytes) -> Iterator[Path]:
    """Yield a path for a secret.  On Linux, it stays in memory."""
    with ExitStack() as stack:
        # Pythons that were built for an old C library, such as conda's, lack this function.
        if hasattr(os, "memfd_create") and _DESCRIPTORS.is_dir():
            descriptor = os.memfd_create("private")
            stack.callback(os.close, descriptor)
            os.fchmod(descriptor, 0o600)
            path = _DESCRIPTORS / str(descriptor)
        else:
            memory = Path("/dev/shm")
            _, path = stack.enter_context(scratch_file(memory if os.access(memory, os.W_OK) else None))
        path.write_bytes(content)
        yield path


def read_proc(name: str) -> str:
    """Return a file below /proc, or nothing if there is none."""
    with suppress(OSError):
        return Path("/proc", name).read_text(errors="surrogateescape")
    return ""


@cache
def c_function(name: str, result: Any, *arguments: Any) -> Any:
    """Return a function of Linux's C library with these ``ctypes`` types, or None."""
    import ctypes  # not at the top, because clients don't need it

    if sys.platform != "linux":
        return None  # A function of the same name may take other structures.
    function = getattr(ctypes.CDLL(None, use_errno=True), name, None)
    if function is not None:
        function.restype, function.argtypes = result, arguments
    return function


def unacknowledged_bytes(sock: socket.socket) -> int:
    """Return how many bytes the kernel still holds for the other side; 0 where it doesn't tell."""
    if sys.platform == "linux":
        with suppress(OSError):
            return int.from_bytes(fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0


def tune_allocator(parameter: Literal["TRIM_THRESHOLD", "MMAP_THRESHOLD", "ARENA_MAX"], value: int) -> None:
    """Set a parameter of mallopt(3), if the C library has that function."""
    from ctypes import c_int

    if mallopt := c_function("mallopt", c_int, c_int, c_int):
        mallopt(_MALLOPT[parameter], value)
