"""The plugins of `kvtest.suite` divide the tests among the targets, guard patches and measure costs."""

import os
import re
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pytest
from kvnode.apply import writes
from kvnode.read import range_read

TESTS = """
import sys, pytest

@pytest.mark.outside
def test_skip(): sys.argv or pytest.skip()
@pytest.mark.skipif(False, reason="")
def test_mark(): pass
@pytest.mark.parametrize("value", [pytest.param(0, marks=pytest.mark.outside), 1], ids=["server", "number"])
def test_value(value): pass
def test_hidden(): pytest.importorskip("no_such_module")
def test_plain(tmp_path): pass
"""
BUSY_CHILDREN = """
import subprocess, sys
BUSY = [sys.executable, "-uc", "import time\\nwhile time.process_time() < 0.3: pass\\nprint(); input()"]
def test_ended(): subprocess.run(BUSY, input=b"end")
def test_running():
    global child
    child = subprocess.Popen(BUSY, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    child.stdout.readline()
"""


def outcomes(folder: Path, plugin: str, *options: str, tests: str = TESTS) -> dict[str, str]:
    (folder / "test_some.py").write_text(tests)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-v", "--basetemp=.tmp", "-p", f"kvtest.suite.{plugin}", *options],
        cwd=folder,
        env={
            "PYTHONPATH": os.pathsep.join(sys.path),
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "KVTEST_NO_SKIPS": "1",
        },
        stdout=subprocess.PIPE,
        text=True,
    )
    return dict(re.findall(r"^\S+::test_(\S+) ([A-Z]+)", done.stdout, re.M))


def test_a_test_that_may_skip_is_marked_or_fails(tmp_path: Path) -> None:
    left = outcomes(tmp_path, "outside", "-m", "not outside")
    assert left == {"value[number]": "PASSED", "plain": "PASSED", "hidden": "FAILED"}


def test_a_shared_fixture_that_fails_at_its_end_voids_all_passes(tmp_path: Path) -> None:
    (tmp_path / "test_first.py").write_text("def test_first(): pass")
    fixture = "import pytest\n@pytest.fixture(scope='session', autouse=True)\ndef check(): yield; assert {}"
    for holds, passed in (True, ["test_first.py", "test_some.py"]), (False, []):
        (tmp_path / "conftest.py").write_text(fixture.format(holds))
        outcomes(tmp_path, "passes", "--passed-files=passed", tests="def test_last(): pass")
        assert (tmp_path / "passed").read_text().split() == passed


def test_the_costs_include_children(tmp_path: Path) -> None:
    outcomes(tmp_path, "costs", "--costs=table", tests=BUSY_CHILDREN)
    rows = map(str.split, (tmp_path / "table").read_text().splitlines()[1:])
    cpu_s = {row[3]: float(row[0]) for row in rows}
    assert min(cpu_s["test_some.py::test_ended"], cpu_s["test_some.py::test_running"]) >= 0.2
    assert cpu_s["test_some.py"] >= 0.5


@pytest.mark.member
@pytest.mark.parametrize(
    "name",
    [
        "kvnode.mvcc.key_index.FLIPS_KEPT",
        "kvnode.apply.writes.STEP_VALUES",
        "kvnode.mvcc.store.Store.put",
        "kvnode.mvcc.loading.KeyIndex",
        "kvnode.storage.wal.engine.os",
    ],
)
def test_a_patch_that_compiled_code_cannot_see_fails(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    with pytest.raises(pytest.fail.Exception, match="can't see a patch"):
        monkeypatch.setattr(name, None)
    with pytest.raises(pytest.fail.Exception, match="can't see a patch"), mock.patch(name):
        pass


@pytest.mark.member
def test_an_ordinary_variable_may_be_patched(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_read, "STEP_KEYS", 1)
    monkeypatch.setattr(writes, "RECORDS_PER_STEP", 1)
    assert range_read.STEP_KEYS == writes.RECORDS_PER_STEP == 1
