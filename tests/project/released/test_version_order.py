"""0.10.0 is later than 0.9.0, although it sorts first as text, and begins like 0.1.0."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from kvoperator.model import old_releases
from kvtest.operator.mistakes import settled, turns
from kvtest.released.checkouts import RELEASES, unpack


@pytest.mark.parametrize("tag", ["0.10.0", "v0.10.0", "0.10.0-rc1", "0.10.0@sha256:ab"])
def test_ten_is_no_old_release(tag: str) -> None:
    image = f"example.com/node:{tag}"
    assert not old_releases.is_version_0_1(image)
    assert old_releases.max_revision(image, "example.com/operator:0.9.0") is None
    assert old_releases.can_wait_for_founder(image, "example.com/operator:0.9.0")


@pytest.mark.parametrize(
    ("old", "new", "level", "result"),
    [
        ("0.9.0", "0.10.0", 99, "0.10.0"),  # only a downgrade checks the feature level
        ("0.10.0", "0.9.0", 99, "0.10.0"),
        ("0.10.0", "0.9.0", 2, "0.9.0"),
        ("1.0.0", "0.10.0", 2, "0.10.0"),
    ],
)
async def test_ten_follows_nine(old: str, new: str, level: int, result: str) -> None:
    world = await settled(1, version=old)
    world.cluster.feature_level = level
    world.change_spec({"version": new})
    await turns(world, 20)
    reason = "AllGood" if result == new else "UpgradeRefused"
    assert (world.status()["version"], world.condition("Ready")["reason"]) == (result, reason)


async def test_the_status_lists_the_older_version_first() -> None:
    world = await settled(version="0.9.0")
    world.change_spec({"version": "0.10.0"})
    shown = set()
    for _ in range(60):
        await turns(world, 1)
        shown.add(world.status()["version"])
    assert shown == {"0.9.0", "0.9.0, 0.10.0", "0.10.0"}


@pytest.mark.outside
def test_the_last_operator_agrees(tmp_path: Path) -> None:
    """Runs the tests above on that release's code, in its own simulation."""
    source = unpack(RELEASES[-1], tmp_path)
    tests = shutil.copy(__file__, source / "tests/project/released")
    folders = os.pathsep.join(str(source / name) for name in ("node", "operator", "tests/support"))
    command = [sys.executable, "-m", "pytest", "-q", tests, "-k", "test_ten_"]
    done = subprocess.run(
        command, cwd=source, env=os.environ | {"PYTHONPATH": folders}, capture_output=True, text=True
    )
    assert "8 passed" in done.stdout, done.stdout + done.stderr
