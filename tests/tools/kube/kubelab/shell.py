"""Runs commands: to their end, in a network namespace, or in the background.

For each background process, a file stores its pid and its start time. Before a signal is sent, both must
match. The kernel may have given the pid to another process in the meantime.
"""

import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from kubelab import layout

WAIT_S = 120.0
"""Seconds that one component may take to become ready. The slowest needs 10 s on two idle cores."""


class LabError(Exception):
    """A step of the lab failed. The text says everything that the user needs to know."""


def say(text: str) -> None:
    print(f"kube: {text}", file=sys.stderr, flush=True)


@contextmanager
def locked(name: str) -> Iterator[None]:
    """Wait until no other process or thread holds the lock of this name, and hold it."""
    layout.ROOT.mkdir(parents=True, exist_ok=True)
    with (layout.ROOT / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def run(
    *command: object, cwd: Path | None = None, env: Mapping[str, str] | None = None, loud: bool = False
) -> str:
    """Run ``command`` to its end and return its output.

    Args:
        loud: Print the output to the terminal instead of returning it.
    Raises:
        LabError: the exit code is not 0. The text ends with the command's output.
    """
    words = [str(word) for word in command]
    try:
        done = subprocess.run(
            words,
            cwd=cwd,
            env=None if env is None else {**os.environ, **env},
            stdin=subprocess.DEVNULL,
            stdout=sys.stderr if loud else subprocess.PIPE,
            stderr=None if loud else subprocess.STDOUT,
            text=True,
            check=False,
        )
    except FileNotFoundError as error:
        raise LabError(f"{error.filename} is not installed, and the lab needs it") from error
    if done.returncode != 0:
        raise LabError(f"{' '.join(words)}: exit code {done.returncode}\n{(done.stdout or '')[-4000:]}")
    return (done.stdout or "").strip()


def succeeds(*command: object) -> bool:
    """Return whether ``command`` ends with exit code 0. Its output is dropped."""
    return (
        subprocess.run(
            [str(word) for word in command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,
        ).returncode
        == 0
    )


def wait(what: str, ready: Callable[[], bool], timeout_s: float = WAIT_S) -> None:
    deadline = time.monotonic() + timeout_s
    while not ready():
        if time.monotonic() > deadline:
            raise LabError(f"{what} not ready within {timeout_s:.0f} s; see {layout.LOGS}{_last_words()}")
        time.sleep(0.2)


def _last_words() -> str:
    logs = (Path(str(each["log"])) for each in processes() if not each["runs"])
    return "".join(f"\n{log.stem} has exited:\n{log.read_text(errors='replace')[-1000:]}" for log in logs)


def inside(netns: str) -> list[str]:
    """Return the prefix that runs a command in a network namespace.

    ``ip netns exec`` can't be used: it also remounts /sys, which hides the cgroup mounts from a kubelet.
    """
    return ["nsenter", f"--net=/run/netns/{netns}"]


def environment() -> dict[str, str]:
    """The environment of the lab's programs. Go collects garbage less often, because CPU time is scarce."""
    path = (layout.KUBERNETES, layout.packaged("helm", layout.HELM_VERSION), layout.BIN, os.environ["PATH"])
    return {"GOGC": "300", **os.environ, "PATH": ":".join(map(str, path))}


def start(
    name: str, *command: object, netns: str = layout.CONTROL_NETNS, env: Mapping[str, str] | None = None
) -> None:
    """Start a process in the background. Its output goes to a log of the same name."""
    with (layout.LOGS / f"{name}.log").open("ab") as log:
        child = subprocess.Popen(
            [*inside(netns), *map(str, command)],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            env={**environment(), **(env or {})},
        )
    (layout.PIDS / f"{name}.pid").write_text(f"{child.pid} {_start_time(child.pid)}")


def stop(name: str) -> None:
    """Kill the process that was started under ``name``, with its whole process group, if it still runs."""
    path = layout.PIDS / f"{name}.pid"
    if not path.exists():
        return
    pid, _, started = path.read_text().partition(" ")
    if started == _start_time(int(pid)):
        kill_group(int(pid))
    path.unlink()


def processes() -> list[dict[str, object]]:
    """Return name, pid, state and log of each process that was started and not stopped."""
    found: list[dict[str, object]] = []
    for path in sorted(layout.PIDS.glob("*.pid")):
        pid, _, started = path.read_text().partition(" ")
        runs = started == _start_time(int(pid))
        log = layout.LOGS / f"{path.stem}.log"
        found.append({"name": path.stem, "pid": int(pid), "runs": runs, "log": str(log)})
    return found


def kill_group(pid: int) -> None:
    try:
        os.killpg(pid, signal.SIGKILL)
    except ProcessLookupError:
        return


def _start_time(pid: int) -> str | None:
    """Return a process's start time in clock ticks since boot (proc(5), field 22). None if it has ended."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return None
    state, *fields = stat.rpartition(")")[2].split()
    return None if state == "Z" else fields[18]
