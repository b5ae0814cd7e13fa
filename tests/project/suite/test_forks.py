"""Forked members don't outlive the tests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.waiting import wait_until

#: The member waits for its configuration, which never comes.
PROGRAM = """
import os, pathlib, sys
from kvtest.forks import ForkedMember
os.mkfifo("config")
print(ForkedMember(["--config-file=config"], pathlib.Path("log")).pid, flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("is_killed", [True, False])
def test_a_member_ends_with_the_process_that_asked_for_it(tmp_path: Path, is_killed: bool) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as tests:
        member = int(tests.stdout.readline())
        assert is_alive(member)
        if is_killed:
            tests.kill()
    wait_until(lambda: not is_alive(member), what="the member has ended")


def is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False
