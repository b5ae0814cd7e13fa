"""The files that a release is built from. Only those that git tracks count, so no stray file is shipped."""

import hashlib
import shutil
from pathlib import Path

from release.tools import ROOT, ReleaseError, run, sha256

OF_PACKAGES = ("pyproject.toml", "setup.py", "README.md", "LICENSE", "node", "operator")
_ALL = (*OF_PACKAGES, "charts", "Dockerfile", ".dockerignore")
#: The file in dist that has the hash of the sources.
STAMP = ".sources"


def copy(target: Path, *paths: str) -> Path:
    for name in _files(*paths):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, target / name)
    return target


def refuse_untracked() -> None:
    """For the images, which are built in the checkout."""
    if names := _files("--others", "--exclude-standard", *OF_PACKAGES):
        raise ReleaseError(f"git doesn't track {', '.join(names)}; add or remove each of these files")


def write_stamp(dist: Path) -> None:
    (dist / STAMP).write_text(_digest())


def check_stamp(dist: Path) -> None:
    """Files that were collected from other machines have no stamp, and are accepted."""
    if (dist / STAMP).exists() and (dist / STAMP).read_text() != _digest():
        raise ReleaseError(f"{dist} was built from other sources; remove it, and run `make release` again")


def _digest() -> str:
    listed = "".join(f"{sha256(ROOT / name)}  {name}\n" for name in _files(*_ALL))
    return hashlib.sha256(listed.encode()).hexdigest()


def _files(*arguments: str) -> list[str]:
    names = run("git", "ls-files", "-z", *arguments, cwd=ROOT).split("\0")
    return [name for name in names if (ROOT / name).is_file()]
