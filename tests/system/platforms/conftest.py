import subprocess
from pathlib import Path

import pytest
from kvtest.programs import program


@pytest.fixture
def tour(tmp_path):
    """Runs tour.py with a Python's command against a member, and returns that Python's `sys.platform`."""

    def run(python, endpoint):
        command = [*python, Path(__file__).with_name("tour.py"), endpoint]
        done = subprocess.run(command, cwd=tmp_path, input="", capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done.stdout.rpartition("toured ")[2].strip()

    return run


@pytest.fixture
def python_for():
    return lambda name: program(f"python_{name}") or pytest.skip(f"run tests/system/platforms/prepare {name}")
