"""Source distributions and wheels, in forms that PyPI accepts."""

import functools
import os
import shutil
from pathlib import Path

from release.settings import Release
from release.tools import ROOT, emptied, python_tools, run

#: setup.py compiles nothing if it can't find the compiler.
NO_COMPILER = {"CC": "no-compiler"}
SOURCES = ("pyproject.toml", "setup.py", "README.md", "LICENSE", "node", "operator")


def copy_sources(target: Path) -> Path:
    """Copy the sources of the packages. Only files that git tracks are taken, so no stray file is shipped."""
    for name in filter(None, run("git", "ls-files", "-z", *SOURCES, cwd=ROOT).split("\0")):
        if (ROOT / name).exists():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
    shutil.copy(ROOT / "LICENSE", target / "node")  # for the client's package
    return target


@functools.cache
def portable_packages(release: Release) -> Path:
    """A folder with the sdists and uncompiled wheels of kvcluster and kvcluster-client."""
    sources, built = copy_sources(emptied(release.work / "sources")), emptied(release.work / "packages")
    for project in (sources, sources / "node"):
        # uv builds the wheel from the sdist, which proves that the sdist is complete.
        run(
            python_tools() / "uv",
            "build",
            "--no-create-gitignore",
            "--out-dir",
            built,
            project,
            **NO_COMPILER,
        )
    return built


def build_packages(release: Release) -> None:
    _deliver(release, sorted(portable_packages(release).iterdir()))


def build_compiled_wheels(release: Release) -> None:
    """Build a wheel for this processor and each Python. uv downloads a Python that is not installed."""
    tools = python_tools()
    sdist = portable_packages(release) / f"kvcluster-{release.version}.tar.gz"
    for python in release.pythons:
        built, tagged = emptied(release.work / "wheel"), emptied(release.work / "manylinux")
        run(tools / "uv", "build", "--wheel", "--python", python, "--out-dir", built, sdist)
        # PyPI refuses the tag linux_x86_64. auditwheel finds the oldest glibc that fits. It fails if the
        # wheel has no machine code, which setup.py permits when the compiler fails.
        repair = (tools / "auditwheel", "repair", "--wheel-dir", tagged, *built.glob("*.whl"))
        run(*repair, PATH=f"{tools}:{os.environ['PATH']}")
        _deliver(release, list(tagged.iterdir()))


def _deliver(release: Release, files: list[Path]) -> None:
    run(python_tools() / "twine", "check", "--strict", *files)
    for file in files:
        shutil.copy(file, release.dist)
