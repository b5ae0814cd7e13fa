"""Runs a user's command, and makes sure that it ends with kvctl."""

import asyncio
import os
import signal
import subprocess
import threading
from asyncio.subprocess import Process
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Final

from kvtools.ctl.children import child_environment
from kvtools.ctl.session import CommandFailedError

__all__ = ["commands_end_first", "running"]

# Reads the command's process ID, and then a line that says that it has ended.  If the input ends before that
# line, kvctl has died.  It is a shell, because the plugin may be a standalone binary without Python.
# A script would not pass the signal on to its current step, so on Linux its processes get it too.
# If kvctl dies before it has written the ID, they are found by $1, a value in their environment.
_WATCHDOG: Final = """
tree() {
    echo "$1"
    for child in $(grep -ls "^PPid:[[:space:]]*$1$" /proc/[0-9]*/status | cut -d/ -f3); do tree "$child"; done
}
if read pid; then
    read _ || kill $(tree "$pid")
else
    kill $(grep -lsF "$1" /proc/[0-9]*/environ | cut -d/ -f3)
fi
"""

_commands: Final[set[object]] = set()


@asynccontextmanager
async def running(program: Sequence[str], variables: Mapping[str, str]) -> AsyncIterator[Process]:
    """Start a command.  It gets SIGTERM if kvctl dies, or if it outlasts the block, which then waits for it.

    Raises:
        CommandFailedError: The command could not be started.
    """
    mark = os.urandom(16).hex()
    with _watchdog(mark) as watchdog:
        # In a task of its own, because asyncio sends SIGKILL if a start is cancelled.
        start = asyncio.create_task(_start(program, {**variables, "_KVCTL_COMMAND": mark}, watchdog))
        try:
            await asyncio.wait([start])
            yield start.result()
        finally:
            process = await start
            if process.returncode is None:
                with suppress(ProcessLookupError):  # It may have ended just now.
                    process.terminate()
                await process.wait()


@contextmanager
def commands_end_first() -> Iterator[None]:
    """If SIGTERM comes while a command runs, cancel this task, and let the signal end kvctl after that."""
    task, former = asyncio.current_task(), signal.getsignal(signal.SIGTERM)
    assert task is not None
    if former in (signal.SIG_IGN, None) or threading.current_thread() is not threading.main_thread():
        yield
        return
    is_signalled = False

    def stop(*_: object) -> None:
        nonlocal is_signalled
        signal.signal(signal.SIGTERM, former)  # A second signal doesn't wait.
        if not _commands:
            signal.raise_signal(signal.SIGTERM)
        is_signalled = True
        task.get_loop().call_soon_threadsafe(task.cancel)

    signal.signal(signal.SIGTERM, stop)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, former)
        if is_signalled:
            signal.raise_signal(signal.SIGTERM)


async def _start(
    program: Sequence[str], variables: Mapping[str, str], watchdog: "subprocess.Popen[bytes] | None"
) -> Process:
    try:
        process = await asyncio.create_subprocess_exec(*program, env=child_environment(variables))
    except OSError as error:
        raise CommandFailedError(f"cannot run {program[0]}: {error.strerror}") from None
    _tell(watchdog, process.pid)
    return process


@contextmanager
def _watchdog(mark: str) -> Iterator["subprocess.Popen[bytes] | None"]:
    """Yield None on a system without a shell."""
    watchdog = None
    with suppress(OSError):
        watchdog = subprocess.Popen(
            ["/bin/sh", "-c", _WATCHDOG, "sh", mark],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,  # so that it survives the signals of the terminal
        )
    _commands.add(command := object())
    try:
        yield watchdog
    finally:
        _commands.remove(command)
        _tell(watchdog, "")
        if watchdog is not None:
            watchdog.communicate()


def _tell(watchdog: "subprocess.Popen[bytes] | None", line: object) -> None:
    if watchdog is not None and watchdog.stdin is not None:
        with suppress(BrokenPipeError):
            watchdog.stdin.write(f"{line}\n".encode())
