"""Finds, installs and runs the tools that a release needs."""

import contextlib
import fcntl
import functools
import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
#: Beside the lab's programs, so that all checkouts share them.
CONDA = Path(os.environ.get("KUBE_DIR", "/var/tmp/kube")) / "release"
PROGRAMS = ROOT / ".ci/release/programs.yml"
LOCKED = ROOT / ".ci/release/tools.txt"


class ReleaseError(Exception):
    """The message says what went wrong, and what to do."""


def run(*command: str | Path, cwd: Path | None = None, **environment: str) -> str:
    """Return a command's standard output. Its other output is shown only if it fails."""
    words = [str(word) for word in command]
    if shutil.which(words[0]) is None:
        raise ReleaseError(f"{words[0]} is missing; on Debian and Ubuntu: apt-get install {words[0]}")
    done = subprocess.run(words, cwd=cwd, env=os.environ | environment, capture_output=True, text=True)
    if done.returncode != 0:
        raise ReleaseError(f"{' '.join(words)} failed:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
    return done.stdout


def find(name: str) -> str | None:
    """The path of a program of ``programs.yml``, if it is installed."""
    return shutil.which(name, path=f"{CONDA / 'bin'}:{os.environ['PATH']}")


def program(name: str) -> str:
    """The path of a program of ``programs.yml``. If it is missing, micromamba installs it."""
    if find(name) is None and shutil.which("micromamba"):
        install_programs()
    found = find(name)
    if found is None:
        raise ReleaseError(f"{name} is missing; install it, or install micromamba, which then fetches it")
    return found


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Without this, a second builder would delete the tools that the first is installing."""
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "release.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@_locked(CONDA.parent)
def install_programs() -> None:
    if shutil.which("micromamba") is None:
        raise ReleaseError(f"micromamba is missing; it installs the programs in {PROGRAMS}")
    installed = CONDA / PROGRAMS.name
    if not installed.exists() or installed.read_text() != PROGRAMS.read_text():
        run("micromamba", "create", "--quiet", "--yes", "--prefix", CONDA, "--file", PROGRAMS)
        shutil.copy(PROGRAMS, installed)


def interpreter(python: str) -> str:
    """What to give uv for a version or a path of Python.

    A version comes from conda-forge, whose builds have headers and run on an old glibc. Without micromamba,
    uv looks for it, or downloads it.
    """
    if not re.fullmatch(r"3\.\d+", python) or shutil.which("micromamba") is None:
        return python
    return _install_python(python)


@_locked(CONDA.parent)
def _install_python(python: str) -> str:
    home = CONDA.with_name("pythons") / python
    if not (home / "complete").exists():
        shutil.rmtree(home, ignore_errors=True)
        run(
            *("micromamba", "create", "--quiet", "--yes", "--no-pyc", "--prefix", home),
            # The plugin ships this OpenSSL, which reads its settings and CAs from PREFIX/ssl. On a user's
            # machine, anybody could create those files below /var/tmp.
            "--relocate-prefix=/etc",
            *("--override-channels", "--channel=conda-forge", f"python={python}"),
        )
        (home / "complete").touch()
    return str(home / "bin/python")


@functools.cache
@_locked(ROOT / "build")
def python_tools() -> Path:
    """The folder with uv, auditwheel and twine, at the locked versions."""
    home = ROOT / "build/release-tools"
    installed = home / LOCKED.name
    if not installed.exists() or installed.read_text() != LOCKED.read_text():
        run(sys.executable, "-m", "venv", "--clear", home)
        run(
            home / "bin/pip",
            "install",
            "--no-compile",
            "--only-binary=:all:",
            "--require-hashes",
            "-r",
            LOCKED,
        )
        shutil.copy(LOCKED, installed)
    return home / "bin"


def emptied(folder: Path) -> Path:
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return folder


@contextlib.contextmanager
def writing(file: Path) -> Iterator[Path]:
    """Yield a path to write to, and rename it at the end. So an interrupted build leaves no half file."""
    partial = file.with_name(f".{file.name}.partial")
    partial.unlink(missing_ok=True)  # of a build that was killed
    try:
        yield partial
        partial.replace(file)
    finally:
        partial.unlink(missing_ok=True)


def sha256(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()
