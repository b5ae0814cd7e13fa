"""Prints the tests that lie closest to the changed files, for ``make check``.

The changes are those since the commit in ``SINCE``. The default is what isn't committed, or else the last
commit. This finds most mistakes soon; ``make test`` finds those that show in another package.
"""

import os
import subprocess
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).parents[3]
#: The tests of the folders that ``tests`` doesn't mirror.
_TESTS_OF = {
    "charts": "project/charts",
    "crds": "kvoperator/test_crds.py",
    "docs": "project/documents",
    ".ci": "project/suite",
}
#: These need a Kubernetes, images or other projects' clients.
_OWN_TARGETS = ("tests/tools", "tests/system/e2e", "tests/system/containers", "tests/system/compat/clients")


def tests_of(changed: Iterable[str]) -> list[str]:
    """The folders and files to run. None lies within another."""
    found = {_closest(Path(name)) for name in changed} or {Path("tests")}
    return sorted(str(path) for path in found if found.isdisjoint(path.parents))


def _closest(path: Path) -> Path:
    top, *rest = path.parts
    if path.suffix == ".md":
        return Path("tests/project/documents")
    if top in _TESTS_OF:
        return Path("tests", _TESTS_OF[top])
    if top not in ("node", "operator", "tests") or any(map(path.is_relative_to, _OWN_TARGETS)):
        return Path("tests/project/suite")
    if path.match("test_*.py") and (ROOT / path).exists():
        return path
    return next(each for each in Path("tests", *rest).parents if any((ROOT / each).rglob("test_*.py")))


def _changed() -> list[str]:
    def git(*arguments: str) -> list[str]:
        said = subprocess.check_output(["git", *arguments, "-z"], cwd=ROOT, text=True)
        return said.split("\0")[:-1]

    try:
        new = git("ls-files", "--others", "--exclude-standard")
        edited = git("diff", "--name-only", os.environ.get("SINCE") or "HEAD")
        return new + edited or git("diff", "--name-only", "HEAD^")
    except (OSError, subprocess.CalledProcessError):
        return []


if __name__ == "__main__":
    print(*tests_of(_changed()))
