"""The mark ``outside``, for tests that need more than Python: a program, root, the git history or IPv6.

``make test-rest`` runs them, and ``make test`` doesn't. A ``skipif`` implies the mark. If it is
missing, the test skips on a bare machine, which KVTEST_NO_SKIPS turns into a failure.
"""

import os
from collections.abc import Generator

import pytest
from kvtest.effort import IS_THOROUGH

#: Reasons that depend on the machine, and not on a program that can be installed.
EXPECTED_SKIPS = (
    "this machine has no IPv6",
    "an earlier test failed",
    # The nightly tests of memory would prove nothing without it.
    *(() if IS_THOROUGH else ("can't set a memory limit",)),
)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "outside: needs more than Python; `make test-rest` runs it")


def pytest_itemcollected(item: pytest.Function) -> None:
    if item.get_closest_marker("skipif"):
        item.add_marker(pytest.mark.outside)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _refuse_skip(report, item)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _refuse_skip(report, collector)
    return report


def _refuse_skip(
    report: pytest.TestReport | pytest.CollectReport, node: pytest.Item | pytest.Collector
) -> None:
    if report.skipped and os.environ.get("KVTEST_NO_SKIPS"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        if not any(expected in reason for expected in EXPECTED_SKIPS):
            advice = (
                "" if node.get_closest_marker("outside") else "; skip only in a test that is marked outside"
            )
            report.outcome, report.longrepr = "failed", f"unexpected skip: {reason}{advice}"
