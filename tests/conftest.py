"""Chooses the form of kvnode that tests import: its Python sources, or its compiled modules.

By default it is the sources. ``make test`` runs each file once, in one of two passes. With
``KVTEST_FORM=compiled``, the files that patch nothing run on the compiled modules that we ship. With
``KVTEST_FORM=source``, the others run. A file that is named on the command line runs in either form.

Members in other processes always use the compiled modules, if ``make compiled`` has built them.
"""

import gc
import os
import re
import shutil
import signal
import sys
import sysconfig
from collections import Counter
from pathlib import Path

import pytest
from _pytest.monkeypatch import MonkeyPatch
from hypothesis import HealthCheck, settings
from kvtest import forks
from kvtest.effort import IS_THOROUGH, effort

FORM = os.environ.get("KVTEST_FORM", "")
if FORM not in ("", "compiled", "source"):
    raise pytest.UsageError(f"KVTEST_FORM must be compiled or source, not {FORM}")

with MonkeyPatch.context() as patch:
    if FORM != "compiled":
        patch.setenv("KVNODE_PURE", "1")
    from kvnode.compiled import is_compiled  # the import of kvnode determines which modules are used

if FORM == "compiled" and not is_compiled():
    can_compile = (
        shutil.which(os.environ.get("CC", "cc")) and Path(sysconfig.get_path("include"), "Python.h").exists()
    )
    if can_compile:
        # `make compiled` only prints a warning if the compiler fails, so that users can continue without it.
        raise pytest.UsageError("kvnode is not compiled, although there is a compiler: see `make compiled`")

# A shell starts background jobs with Ctrl-C ignored, and processes that tests start would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# On a busy machine, every example may take long.
settings.register_profile(
    "patient",
    parent=settings(),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    max_examples=effort(200),
)
settings.load_profile("patient")

#: Compiled code doesn't see a patch, so a test that patches could pass without testing anything.
#: The simulation patches too.
PATCHES = re.compile(r"setattr\(|\bmock\b|\bkvtest\.sim\b")
#: Folders and files whose helpers patch, or that pass stand-ins where compiled code checks the exact type.
NEED_SOURCES = {"fuzz", "kvoperator", "simulation", "test_applying.py"}


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    """Leave out the files of the other pass."""
    if not FORM or not collection_path.match("test_*.py"):
        return None
    parts = collection_path.relative_to(Path(__file__).parent).parts
    needs_sources = bool(NEED_SOURCES & set(parts) or PATCHES.search(collection_path.read_text()))
    return True if needs_sources != (FORM == "source") else None


#: The tests of these folders start clusters of processes. `make check` leaves them out.
SLOW_FOLDERS = {"compat", "integration", "kvclient"}


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "sample(n): all cases of a test but every nth are marked nightly")
    config.addinivalue_line("markers", "fresh_processes: members start a new Python, and are not forked")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    forks.is_wanted = sys.platform == "linux" and not (
        IS_THOROUGH or item.get_closest_marker("fresh_processes")
    )


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Modules and collected tests live until the end, so the cycle collector need not visit them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(10_000)  # as in a member
        gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    cases: Counter[str] = Counter()
    for item in items:
        if sample := item.get_closest_marker("sample"):
            test = item.nodeid.partition("[")[0]
            if cases[test] % sample.args[0]:
                item.add_marker(pytest.mark.nightly)
            cases[test] += 1
        if SLOW_FOLDERS & set(item.path.relative_to(Path(__file__).parent).parts):
            item.add_marker(pytest.mark.slow)


#: Reasons that depend on the machine, and not on a program that the lab builds.
EXPECTED_SKIPS = (
    "this machine has no IPv6",
    "volumes of this class can grow",
    "an earlier test failed",
    "can't set a memory limit",
)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """With KVTEST_NO_SKIPS, a skipped test fails. Otherwise a missing program would hide tests for good."""
    report = yield
    if report.skipped and os.environ.get("KVTEST_NO_SKIPS"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        if not any(expected in reason for expected in EXPECTED_SKIPS):
            report.outcome, report.longrepr = "failed", f"unexpected skip: {reason}"
    return report
