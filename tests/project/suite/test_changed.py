"""`make check` runs the tests that mirror the changed files."""

import pytest
from kvtest.changed import tests_of as chosen


@pytest.mark.parametrize(
    ("changed", "tests"),
    [
        ("node/kvnode/raft/log.py", "tests/kvnode/raft"),
        ("node/kvnode/rpc/http2/frames.py README.md", "tests/kvnode/rpc tests/project/documents"),
        ("node/kvnode/raft/log.py node/kvnode/status.py", "tests/kvnode"),
        ("tests/project/suite/test_changed.py", "tests/project/suite/test_changed.py"),
        ("tests/kvclient/test_that_was_deleted.py", "tests/kvclient"),
        ("tests/system/e2e/test_members.py Makefile", "tests/project/suite"),
        ("tests/support/kvtest/waiting.py", "tests"),
        ("", "tests"),
    ],
)
def test_the_closest_tests_are_chosen(changed, tests):
    assert chosen(changed.split()) == tests.split()
