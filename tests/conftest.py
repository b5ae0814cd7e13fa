"""Chooses the form of kvnode that tests import: its Python sources, or its compiled modules.

By default it is the sources. With ``KVTEST_FORM=compiled`` it is the compiled modules that we ship. Members
in other processes use the compiled modules if ``make compiled`` has built them, unless KVNODE_PURE is set.
"""

import contextlib
import fcntl
import gc
import os
import random
import signal
import sys
from collections import Counter
from pathlib import Path

import pytest
from _pytest.monkeypatch import MonkeyPatch
from hypothesis import HealthCheck, settings
from kvtest import forks
from kvtest.effort import IS_THOROUGH, effort

pytest_plugins = [f"kvtest.suite.{name}" for name in ("costs", "outside", "passes", "patches", "patience")]

# Many containers set this. Every process of a test would then compile all its imports again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

FORM = os.environ.get("KVTEST_FORM", "")
if FORM not in ("", "compiled", "source"):
    raise pytest.UsageError(f"KVTEST_FORM must be compiled or source, not {FORM}")

with MonkeyPatch.context() as patch:
    if FORM != "compiled":
        patch.setenv("KVNODE_PURE", "1")
    from kvnode.compiled import is_compiled  # the import of kvnode determines which modules are used
    from kvtest.processes import is_real_etcd

if FORM == "compiled" and not is_compiled():
    # `make compiled` only prints a warning if the compiler fails, so that users can continue without it.
    raise pytest.UsageError("kvnode is not compiled, or has changed since: see the output of `make compiled`")

# A shell starts background jobs with Ctrl-C ignored, and processes that tests start would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

#: Only the job `soak` tries other random input, so a failure of `make test` comes from a change.
SEED = os.environ.get("SEED", "1") if IS_THOROUGH else "1"

# On a busy machine, every example may take long.
settings.register_profile(
    "patient",
    parent=settings(),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    max_examples=effort(200),
    derandomize=not IS_THOROUGH,
    database=None,
    print_blob=True,
)
settings.load_profile("patient")

#: `make test-compiled` runs the tests of these folders on the compiled modules.
MEMBER_FOLDERS = ("tests/kvnode/", "tests/project/released/", "tests/system/integration/")
#: The tests of these folders start clusters of processes. `make check` leaves them out.
SLOW_FOLDERS = ("tests/kvclient/", "tests/kvtools/", "tests/system/compat/", "tests/system/integration/")
#: These folders have only sweeps and rare cases.
COSTLY_FOLDERS = (
    "tests/system/fuzz/",
    "tests/kvoperator/mistakes/",
    "tests/kvoperator/modes/",
    "tests/system/platforms/",
    "tests/simulation/",
)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "sample(n): all cases of a test but every nth are marked nightly")
    config.addinivalue_line("markers", "fresh_processes: members start a new Python, and are not forked")
    config.addinivalue_line("markers", "costly: `make test` leaves it to `make test-rest`")
    # On Python 3.14, Hypothesis doesn't find the owner of its own generator after the `gc.freeze` below.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    forks.is_wanted = sys.platform == "linux" and not (
        IS_THOROUGH or item.get_closest_marker("fresh_processes")
    )


@pytest.fixture
def seed_offset() -> int:
    """What a test adds to its seeds, so that each soak tries others. It is 0 in all other runs."""
    return 1000 * (int(SEED) - 1)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    random.seed(f"{SEED} {item.name}")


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


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Workers take turns at a file. In a new checkout, each would otherwise compile it and its imports."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as file:
        with contextlib.suppress(OSError):  # a network file system may refuse
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Only the member's tests are for the compiled form."""
    name = os.path.relpath(collection_path, config.rootpath)
    is_other = collection_path.suffix == ".py" and not name.startswith(MEMBER_FOLDERS)
    return True if FORM == "compiled" and is_other else None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    cases: Counter[str] = Counter()
    for item in items:
        if sample := item.get_closest_marker("sample"):
            test = item.nodeid.partition("[")[0]
            if cases[test] % sample.args[0]:
                item.add_marker(pytest.mark.nightly)
            cases[test] += 1
        if item.nodeid.startswith(SLOW_FOLDERS):
            item.add_marker(pytest.mark.slow)
        if item.nodeid.startswith(MEMBER_FOLDERS):
            item.add_marker(pytest.mark.member)
        if item.nodeid.startswith(COSTLY_FOLDERS):
            item.add_marker(pytest.mark.costly)
        if item.nodeid.startswith("tests/system/integration/") and is_real_etcd():
            item.add_marker(pytest.mark.skip("these tests check features that only kvnode has"))
