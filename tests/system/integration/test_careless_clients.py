"""A short run of ``make hunt NAME=careless``."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from kvtest.careless.stage import Stage
from kvtest.careless.stories import STORIES
from kvtest.careless.trial import Settings
from kvtest.memory_limit import memory_group


@pytest.mark.outside
@pytest.mark.costly
def test_a_careless_client_harms_nobody(tmp_path: Path) -> None:
    with memory_group():  # skips the test where no limit can be set
        pass
    # No limit for the quiet user's wait, because that depends on the machine's other load.
    options = ["--only=everything", "--cpu-seconds=1.5", "--store-mib=32", "--max-wait=inf"]
    done = subprocess.run(
        [sys.executable, "-m", "kvtest.careless", *options],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path), "TMPDIR": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.endswith("1 passed, 0 failed\n"), done.stdout + done.stderr


@pytest.mark.outside
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "name", [name if name == "resize" else pytest.param(name, marks=pytest.mark.nightly) for name in STORIES]
)
def test_ordinary_users_are_not_harmed(tmp_path: Path, name: str) -> None:
    stage = Stage(STORIES[name], Settings(), tmp_path, 1)
    stage.run()
    assert not stage.broken
