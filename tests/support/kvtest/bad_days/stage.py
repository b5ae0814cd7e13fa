"""The processes of one story, and what the story has found."""

import itertools
import json
import math
import random
import subprocess
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from kvtest.bad_days.truth import Truth
from kvtest.forks import ForkedProcess
from kvtest.ports import free_port

__all__ = ["CLOCKS", "TIMEOUT_S", "Command", "Outcome", "Settings", "Stage", "UndecidedError", "time_text"]

#: For things that take a second on an idle machine.
TIMEOUT_S = 120.0
#: How far a clock is ahead, in seconds.
CLOCKS = {"": 0, "ahead": 30 * 86_400, "behind": -30 * 86_400}
#: How long a tool gets for work that it may refuse. On a slow machine, the story then takes another course.
_GLANCE_S = 3.0
_TRIES = 3

#: Ports of finished stories. A long hunt would otherwise reserve all ports.
_spare_ports: list[int] = []


class UndecidedError(Exception):
    """The hunt no longer knows the truth, for example because a write timed out."""


@dataclass(frozen=True)
class Settings:
    #: The checkout to hunt in, if not this one.
    former: Path | None = None
    #: The checkout on which stories with an upgrade begin.
    released: Path | None = None
    #: How long a tool gets for work that it must do.
    patience_s: float = TIMEOUT_S


class Finding(NamedTuple):
    rule: str
    text: str


@dataclass
class Outcome:
    findings: list[Finding] = field(default_factory=list)
    #: How often each rule was checked.
    checks: Counter[str] = field(default_factory=Counter)
    undecided: str = ""


@dataclass
class Command:
    """A run of kvctl."""

    process: ForkedProcess
    log: Path

    @property
    def is_running(self) -> bool:
        return self.process.poll() is None

    @property
    def succeeded(self) -> bool:
        return self.process.poll() == 0

    @property
    def warnings(self) -> str:
        return self.log.read_text().strip() if self.log.exists() else ""

    @property
    def result(self) -> Any:
        return json.loads(self.log.with_suffix(".json").read_text().splitlines()[-1])

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def __str__(self) -> str:
        return f"{self.log.name}, exit status {self.process.poll()}: {self.warnings[-500:]}"


class Stage:
    def __init__(self, directory: Path, checkout: Path | None, patience_s: float) -> None:
        self.directory, self._patience_s = directory, patience_s
        #: Where the next kvctl and the next new member come from.
        self.checkout = checkout
        #: In a story that begins on the last release, when kvctl was upgraded.
        self.upgraded_s: float | None = None
        self.truth, self.outcome, self.random = Truth(), Outcome(), random.Random(0)
        self.processes: list[ForkedProcess | subprocess.Popen[bytes]] = []
        self._commands: list[Command] = []
        self._ports: list[int] = []
        self._numbers = itertools.count(1)

    def lateness_s(self, time_s: float) -> float:
        """Return how late an archive may place the writes before a time."""
        if self.upgraded_s is None:
            return 1.0
        # The release's archiver knows no bound, and its members can't tell the new one their times.
        return math.inf if time_s < self.upgraded_s else 3.5

    def new_url(self) -> str:
        try:
            self._ports.append(_spare_ports.pop())
        except IndexError:
            self._ports.append(free_port())
        return f"http://127.0.0.1:{self._ports[-1]}"

    def note(self, text: str) -> None:
        with (self.directory / "story.log").open("a") as log:
            print(time_text(time.time()), text, file=log)

    def check(self, rule: str, holds: object, text: object) -> bool:
        self.outcome.checks[rule] += 1
        if not holds:
            self.note(f"BROKEN {rule}: {text}")
            self.outcome.findings.append(Finding(rule, str(text)))
        return bool(holds)

    def start(self, url: str, *arguments: object, clock: str = "") -> Command:
        """Start kvctl."""
        log = self.directory / f"kvctl-{next(self._numbers)}.log"
        words = [f"--endpoints={url}", "--write-out=json", *map(str, arguments)]
        self.note(f"  {log.stem}: {' '.join(words)}")
        process = ForkedProcess(
            "kvclient",
            words,
            log,
            output=log.with_suffix(".json"),
            checkout=self.checkout,
            clock_ahead_s=CLOCKS[clock],
        )
        self.processes.append(process)
        self._commands.append(Command(process, log))
        return self._commands[-1]

    def run(self, url: str, *arguments: object, clock: str = "", rule: str = "") -> Command:
        """Run kvctl to its end. If a ``rule`` says that it must succeed, repeat it after a failure."""
        patience = f"--dial-timeout={TIMEOUT_S:g}s", f"--command-timeout={TIMEOUT_S:g}s"
        for _ in range(_TRIES if rule else 1):
            command = self.start(url, *patience, *arguments, clock=clock)
            if command.process.wait(3 * TIMEOUT_S) == 0:
                break
        if rule:
            self.check(rule, command.succeeded, command)
        return command

    def wait_for(self, condition: Callable[[], object], *, is_owed: bool) -> bool:
        """Return whether the condition came true."""
        deadline_s, pause_s = time.monotonic() + (self._patience_s if is_owed else _GLANCE_S), 0.2
        while not condition():
            if time.monotonic() > deadline_s:
                return False
            time.sleep(pause_s)
            pause_s = min(1.5 * pause_s, 5.0)
        return True

    def close(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        _spare_ports.extend(self._ports)
        for command in self._commands:
            self.check("no-crash", "Traceback (most recent call last)" not in command.warnings, command)


def time_text(time_s: float) -> str:
    return datetime.fromtimestamp(time_s, UTC).isoformat(timespec="milliseconds")
