"""File systems of Debian. debootstrap makes one for each suite. All others are copies with more packages."""

import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from kubelab import layout
from kubelab.shell import locked, run, say

#: Every system has these. The README asks a newcomer for no less.
_PACKAGES = ("ca-certificates", "python3-venv")


def make_system(folder: Path, suite: str, packages: Sequence[str]) -> None:
    """Make a system with these packages, unless the folder exists."""

    def extend(root: Path) -> None:
        run("cp", "-a", _smallest_system(suite), root)
        for name in ("hosts", "resolv.conf"):
            shutil.copy(Path("/etc", name), root / "etc")
        script = """
            apt-get update
            apt-get install --yes --no-install-recommends -oDpkg::Options::=--force-unsafe-io "$@"
            apt-get clean
            rm -rf /etc/hosts /var/lib/apt/lists/* /usr/share/doc /usr/share/locale
        """
        run("chroot", root, "sh", "-ec", script, "-", *packages, env={"DEBIAN_FRONTEND": "noninteractive"})

    _make_once(folder, extend)


def _smallest_system(suite: str) -> Path:
    def bootstrap(root: Path) -> None:
        run("debootstrap", "--variant=minbase", f"--include={','.join(_PACKAGES)}", suite, root)
        run("chroot", root, "apt-get", "clean")

    folder = layout.ROOT / f"smallest-{suite}"
    _make_once(folder, bootstrap)
    return folder


def _make_once(folder: Path, make: Callable[[Path], None]) -> None:
    """The folder appears only when it is whole. A second caller waits for the first."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with locked(folder.name):
        if not folder.exists():
            say(f"making {folder}")
            unfinished = folder.with_suffix(".tmp")
            shutil.rmtree(unfinished, ignore_errors=True)
            make(unfinished)
            unfinished.rename(folder)
