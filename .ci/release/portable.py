"""Keeps the machine code of a release usable on systems that are older than the one that builds it."""

import platform
import re
from pathlib import Path

from release.tools import ROOT, ReleaseError, interpreter, python_tools, run

#: That of RHEL 8 and Debian 10. `make lock` checks that all dependencies have wheels for it.
OLDEST_GLIBC = "2.28"


def install(wheel: Path, python: str, venv: Path) -> None:
    """Make an environment with the wheel, and with the locked dependencies for the oldest glibc."""
    uv, system = python_tools() / "uv", f"{platform.machine()}-manylinux_{OLDEST_GLIBC.replace('.', '_')}"
    run(uv, "venv", "--no-project", "--python", interpreter(python), venv)
    command = (uv, "pip", "install", "--python", venv, "--python-platform", system)
    run(*command, "--require-hashes", "--only-binary=:all:", "-r", ROOT / "node/requirements.txt")
    run(*command, "--no-deps", wheel)


def check_libraries(folder: Path) -> None:
    """Refuse libraries that need a newer glibc, or that load others from a folder of this machine."""
    for library in sorted(folder.rglob("*.so*")):
        described = run("readelf", "--wide", "--dynamic", "--version-info", library, LC_ALL="C")
        needed = re.findall(r"Name: GLIBC_([\d.]+)", described)
        newest = max([OLDEST_GLIBC, *needed], key=lambda version: [int(n) for n in version.split(".")])
        if newest != OLDEST_GLIBC:
            raise ReleaseError(
                f"{library.name} needs glibc {newest}, but a release must run on {OLDEST_GLIBC}; "
                "install micromamba, which fetches a Python for that, or build on an older system"
            )
        if found := re.search(r"Library r(?:un)?path: \[(?:.*:)?(/[^:\]]*)", described):
            raise ReleaseError(f"{library.name} would load libraries from {found[1]} on a user's machine")
