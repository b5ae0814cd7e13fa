"""Marks the tests that need more than Python as ``outside``: a program, root, the git history or IPv6.

``make test-outside`` runs them, and ``make test`` all others. A test gets the mark if it has a ``skipif``, or
if it, its fixtures or their helpers use ``pytest.skip`` or `kvtest.programs.program`. That depends only on
the code, so all machines divide the tests alike. If a need is missed, KVTEST_NO_SKIPS fails the test.
"""

import functools
import inspect
import os
import re
from collections.abc import Generator, Iterator
from types import CodeType

import pytest
from kvtest.effort import IS_THOROUGH
from kvtest.programs import program

#: Reasons that depend on the machine, and not on a program that can be installed.
EXPECTED_SKIPS = (
    "this machine has no IPv6",
    "volumes of this class can grow",
    "an earlier test failed",
    # The nightly part `memory` would prove nothing without it.
    *(() if IS_THOROUGH else ("can't set a memory limit",)),
)
_TEST_MODULE = re.compile(r"^kvtest\.|\b(test_\w+|conftest)$")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "outside: needs more than Python; `make test-outside` runs it")


def pytest_itemcollected(item: pytest.Function) -> None:
    fixtures = [each.func for found in item._fixtureinfo.name2fixturedefs.values() for each in found]
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    used = filter(_is_helper, (item.function, *fixtures, *values, *map(type, values)))
    if item.get_closest_marker("skipif") or any(map(_looks_outside, used)):
        item.add_marker(pytest.mark.outside)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.skipped and os.environ.get("KVTEST_NO_SKIPS"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else str(report.longrepr)
        if not any(expected in reason for expected in EXPECTED_SKIPS):
            advice = "" if item.get_closest_marker("outside") else "; add @pytest.mark.outside"
            report.outcome, report.longrepr = "failed", f"unexpected skip: {reason}{advice}"
    return report


@functools.cache
def _looks_outside(function: object) -> bool:
    seen, waiting = set(), {function}
    while waiting:
        seen |= waiting
        waiting = {helper for each in waiting for helper in _helpers_of(each)} - seen
    return program in seen or pytest.skip in seen


@functools.cache
def _helpers_of(user: object) -> list[object]:
    """The methods of a class, or the helpers that a function names."""
    if inspect.isclass(user):
        return list(filter(_is_helper, (*vars(user).values(), *user.__bases__)))
    if not inspect.isfunction(function := inspect.unwrap(user)):
        return []
    names = set(_names_in(function.__code__))
    found = [function.__globals__.get(name) for name in names]
    found += [vars(module).get(name) for module in filter(inspect.ismodule, found) for name in names]
    return list(filter(_is_helper, filter(callable, found)))


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in filter(inspect.iscode, code.co_consts):
        yield from _names_in(inner)


def _is_helper(value: object) -> bool:
    """Whether this is ``pytest.skip``, or a function or class of the tests."""
    is_code = inspect.isclass(value) or inspect.isroutine(value)
    module = str(getattr(value, "__module__", "")) if is_code else ""
    return value is pytest.skip or bool(_TEST_MODULE.search(module))
