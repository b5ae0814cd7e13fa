"""``pytest --costs=FILE`` writes the time and CPU time of each file and test, child processes included.

A shared fixture counts for the test during which it works. Imports during collection have their own row.
"""

import contextlib
import os
import time
from collections import Counter, defaultdict
from collections.abc import Generator
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--costs", type=Path, metavar="FILE", help="write the time and CPU time of each file")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("costs"):
        config.pluginmanager.register(Meter())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Table(config.getoption("costs")))


def family_cpu_s() -> float:
    """The CPU time of this process and its descendants, whether they still run or were waited for."""
    children, ticks = defaultdict(list), {}
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/stat", "rb", buffering=0) as status:
            fields = status.read().rpartition(b")")[2].split()
            children[int(fields[1])].append(int(pid))
            ticks[int(pid)] = sum(map(int, fields[11:15]))  # utime, stime, cutime, cstime
    family = [os.getpid()]
    for member in family:
        family += children[member]
    return sum(ticks[member] for member in family) / os.sysconf("SC_CLK_TCK")


class Meter:
    """Adds the costs to each test's last report, which pytest-xdist sends to the main process."""

    def __init__(self) -> None:
        self._last = time.monotonic(), 0.0
        self._unreported: dict[str, tuple[float, float]] = {}

    def _charge(self, name: str) -> None:
        now = time.monotonic(), family_cpu_s()
        self._unreported[name] = now[0] - self._last[0], now[1] - self._last[1]
        self._last = now

    def pytest_collection_finish(self) -> None:
        self._charge("(collection)")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            self._charge(report.nodeid)
            report.costs, self._unreported = self._unreported, {}
        return report


class Table:
    """Adds up the costs, and writes them with the highest first."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._rows: defaultdict[str, Counter[str]] = defaultdict(Counter)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        for test, (time_s, cpu_s) in getattr(report, "costs", {}).items():
            for name in {"(all)", test.partition("::")[0], test.partition("[")[0]}:
                self._rows[name].update(time_s=time_s, cpu_s=cpu_s, tests="::" in test)

    def pytest_sessionfinish(self) -> None:
        rows = sorted(self._rows.items(), key=lambda row: ("::" in row[0], -row[1]["cpu_s"]))
        lines = [f"{row['cpu_s']:7.1f} {row['time_s']:7.1f} {row['tests']:6}  {name}\n" for name, row in rows]
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text("  CPU s  time s  tests\n" + "".join(lines))
