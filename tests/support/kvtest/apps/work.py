"""Shared by the modules of the programs: running servers, waiting, and counting successful operations.

``python -m kvtest.apps.work NAME ENDPOINT...`` runs one program in its own virtual environment. This module
and the programs' modules may therefore import only the standard library and the program itself.
"""

import contextlib
import importlib
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

__all__ = ["PORTS_VARIABLE", "TALLY", "free_port", "repeat", "running", "wait_until"]

#: File with the result, in the program's working directory. It appears after the first success.
TALLY = "tally.json"
#: Lists the ports that the parent has reserved for the program.
PORTS_VARIABLE = "KVTEST_APP_PORTS"

_ports = os.environ.get(PORTS_VARIABLE, "").split()


def free_port() -> int:
    return int(_ports.pop())


def repeat(operation: Callable[[], object]) -> int:
    """Repeat ``operation`` until standard input is closed. Return how often it succeeded."""
    done, errors, longest_s = 0, 0, 0.0
    succeeded_s = time.monotonic()
    while not select.select([sys.stdin], [], [], 0)[0]:
        try:
            operation()
        except Exception as error:
            errors += 1
            print(f"operation {done + errors} failed: {type(error).__name__}: {error}", flush=True)
            time.sleep(0.01)
            continue
        now_s = time.monotonic()
        longest_s, succeeded_s = max(longest_s, now_s - succeeded_s), now_s
        done += 1
        if done == 1:
            Path(TALLY).touch()
    longest_s = max(longest_s, time.monotonic() - succeeded_s)
    Path(TALLY).write_text(json.dumps({"done": done, "errors": errors, "longest_s": longest_s}))
    return done


def wait_until(condition: Callable[[], object], what: str, timeout_s: float = 90.0) -> None:
    """Return once ``condition()`` holds. An exception counts as "not yet"; a timeout reports the last one."""
    deadline_s = time.monotonic() + timeout_s
    why = ""
    while time.monotonic() < deadline_s:
        try:
            if condition():
                return
        except Exception as error:
            why = f" ({type(error).__name__}: {error})"
        time.sleep(0.05)
    raise TimeoutError(f"not within {timeout_s:g} s: {what}{why}")


@contextlib.contextmanager
def running(
    command: Sequence[str], *, patience_s: float = 30.0, **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process until the block ends. Then terminate it; kill it if that takes over ``patience_s``."""
    process = subprocess.Popen(command, **{"stdin": subprocess.DEVNULL, **options})
    try:
        yield process
    finally:
        process.terminate()
        try:
            process.wait(patience_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def main() -> None:
    # Turn SIGTERM into an exception, so that the `finally` blocks run.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(f"stopped by signal {number}"))
    name, *endpoints = sys.argv[1:]
    importlib.import_module(f"kvtest.apps.{name}").run(endpoints)


if __name__ == "__main__":
    main()
