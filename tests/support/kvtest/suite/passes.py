"""``pytest --passed-files=FILE`` lists each test file as soon as all its selected tests have passed.

So `make green` doesn't run these files again, even if the run fails later or is interrupted.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--passed-files", type=Path, metavar="FILE", help="list the files whose tests passed")


def pytest_configure(config: pytest.Config) -> None:
    if (path := config.getoption("passed_files")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(PassedFiles(path.absolute()))


class PassedFiles:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._left: Counter[str] = Counter()
        self._failed: set[str] = set()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.pytest_xdist_node_collection_finished([item.nodeid for item in session.items])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        """Each worker reports all tests, even one that replaces a crashed worker."""
        self._left = self._left or Counter(name.partition("::")[0] for name in ids)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        """Workers go on with a file's other tests if one of its classes can't be collected."""
        if report.failed:
            self._failed.add(report.nodeid.partition("::")[0])

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        if report.failed:
            self._failed.add(file)
        if report.when != "teardown":
            return
        if report.failed:  # a shared fixture may have found the fault of any test that used it
            self._failed.update(self._left)
            self._path.write_text("")
        self._left[file] -= 1
        if not self._left[file] and file not in self._failed:
            with self._path.open("a") as passed:
                print(file, file=passed)
