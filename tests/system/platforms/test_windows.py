"""The client and the tools work with Python for Windows, under Wine. The member runs on Linux."""

import subprocess

import pytest
from kvtest.processes import ClusterProcesses

pytestmark = [pytest.mark.nightly, pytest.mark.outside]


@pytest.mark.timeout(900)
def test_the_tools_work(tmp_path, tour, python_for):
    with ClusterProcesses(tmp_path) as cluster:
        assert tour([python_for("windows")], cluster.endpoints[0]) == "win32"


@pytest.mark.parametrize("command", ["kvnode", "kvtools dev", "kvtools hashkv ."])
def test_one_sentence_says_that_members_need_wsl(tmp_path, python_for, command):
    arguments = [python_for("windows"), "-m", *command.split()]
    done = subprocess.run(arguments, cwd=tmp_path, input="", capture_output=True, text=True)
    [line] = done.stderr.splitlines()
    assert done.returncode != 0
    assert line.endswith("need WSL")
