"""Starts members and kvctl by forking a process that has done their imports, which are most of a start.

A forked member is a child of the test's process, and runs the same code as ``python -m kvnode``. But
``/proc`` shows another command line, environment and resident size, and the member doesn't inherit the test's
limits or umask. Tests that depend on these are marked ``fresh_processes``. Nightly jobs fork no member.
"""

import atexit
import ctypes
import itertools
import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kvtest.released import kvctl_package

__all__ = ["ForkedMember", "ForkedProcess", "is_wanted"]

#: Whether `kvtest.processes` forks members. tests/conftest.py sets it for each test.
is_wanted = False

#: Forks of one server hash strings alike, which would hide members that depend on the order of a set.
_turns = itertools.cycle(range(3))
#: Environment variables that take effect before a server forks. Other values need another server.
_EARLY = ("PYTHON", "KVNODE_PURE", "PROTOCOL_BUFFERS", "LD_", "MALLOC", "OPENSSL", "TZ", "LANG", "LC_")
_PR_SET_CHILD_SUBREAPER = 36

_servers: dict[object, subprocess.Popen[bytes]] = {}
_forking = threading.Lock()


class ForkedProcess:
    """``python -m program``, with the methods of `subprocess.Popen` that tests need.

    Args:
        program: kvnode or kvtools.
        output: The file for the standard output, if that is not ``log``.
        checkout: Another checkout to take the program from.
        clock: The file of a `Calendar` of the bad days, and the seconds that the process is ahead.
        environment: Replaces that of the test.
        turn: Which of several equal servers forks the process.
    """

    def __init__(
        self,
        program: str,
        arguments: Sequence[str],
        log: Path,
        *,
        output: Path | None = None,
        checkout: Path | None = None,
        clock: tuple[Path, int] | None = None,
        environment: Mapping[str, str] = os.environ,
        turn: int = 0,
    ) -> None:
        environment = dict(environment) | ({"PYTHONPATH": str(checkout / "node")} if checkout else {})
        if program == "kvtools" and checkout:
            program = kvctl_package(checkout)
        self._program = program
        self.returncode: int | None = None
        self._reaping = threading.Lock()
        request = {
            "arguments": arguments,
            "log": str(log),
            "output": str(output or log),
            "directory": os.getcwd(),
            "environment": environment,
            "clock": clock and (str(clock[0]), clock[1]),
        }
        self.pid = _fork((program, "calendar" if clock else "machine"), turn, request)

    def poll(self) -> int | None:
        with self._reaping:
            if self.returncode is None:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                self.returncode = os.waitstatus_to_exitcode(status) if pid else None
            return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        deadline_s = time.monotonic() + (math.inf if timeout is None else timeout)
        while (code := self.poll()) is None:
            if time.monotonic() > deadline_s:
                raise subprocess.TimeoutExpired(self._program, timeout or 0)
            time.sleep(0.005)
        return code

    def send_signal(self, number: int) -> None:
        with self._reaping:
            if self.returncode is None:  # until it is reaped, no other process can get its ID
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkedMember(ForkedProcess):
    """A member of this checkout."""

    def __init__(self, arguments: Sequence[str], log: Path) -> None:
        super().__init__("kvnode", arguments, log, turn=next(_turns))


def _fork(options: tuple[str, ...], turn: int, request: dict[str, Any]) -> int:
    early = frozenset(item for item in request["environment"].items() if item[0].startswith(_EARLY))
    with _forking:
        key = options, turn, early
        # A server is put back only after its answer, so that no request gets the answer to an earlier one.
        server = _servers.pop(key, None) or subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("fork_server.py"), *options],
            env=request["environment"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
            process_group=0,
        )
        assert server.stdin is not None
        assert server.stdout is not None
        _adopt_orphans(True)
        try:
            server.stdin.write(json.dumps(request).encode() + b"\n")
            answer = server.stdout.readline()
        finally:
            _adopt_orphans(False)  # other tests' orphans would stay as zombies
        _servers[key] = server
    if not answer.strip().isdigit():
        raise RuntimeError(f"no process was forked: {answer.decode() or 'see the error output'}")
    return int(answer)


def _adopt_orphans(is_on: bool) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(is_on), 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot adopt forked members")


@atexit.register
def _stop_servers() -> None:
    for server in _servers.values():
        with server:
            os.killpg(server.pid, signal.SIGKILL)
