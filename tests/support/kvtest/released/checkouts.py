"""The released versions of the project, taken from its git history."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
from kvtest.documents import ROOT
from kvtest.released import RELEASE_0_10, RELEASES, RELEASES_0_1, kvctl_package

__all__ = ["RELEASES", "RELEASES_0_1", "RELEASE_0_10", "released_kvctl", "released_kvnode", "unpack"]


def unpack(release: str, directory: Path) -> Path:
    """Put the files of a release into a new folder of ``directory``. Skips the test without the history."""
    archive = subprocess.run(["git", "-C", ROOT, "archive", release], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {release}")
    target = directory / release
    target.mkdir()
    subprocess.run(["tar", "-x", "-C", target], input=archive.stdout, check=True)
    if not find_spec("plyvel"):
        # From Python 3.12 on we install it under another name, which the first release doesn't know.
        (target / "node/plyvel.py").write_text("from plyvel_next import *\n")
    elif not find_spec("plyvel_next"):
        (target / "node/plyvel_next.py").write_text("from plyvel import *\n")  # for Python 3.15
    return target


def released_kvnode(release: str, directory: Path) -> tuple[str, ...]:
    """Return the command that runs a release's kvnode, with today's dependencies."""
    return ("env", f"PYTHONPATH={unpack(release, directory) / 'node'}", sys.executable, "-m", "kvnode")


def released_kvctl(release: str, directory: Path) -> tuple[str, ...]:
    """The same for its kvctl."""
    *python, _ = released_kvnode(release, directory)
    return (*python, kvctl_package(directory / release))
