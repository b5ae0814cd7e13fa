"""Finds a container's volumes, and the data directory that the replaced image would have used."""

import re
from collections.abc import Sequence
from os.path import realpath
from pathlib import Path
from typing import NamedTuple

from kvnode.cli.data_dir import holds_data
from kvnode.cli.flags import FlagError
from kvnode.system import read_proc

__all__ = ["Volumes", "choose_data_dir", "read_volumes"]


class Volumes(NamedTuple):
    """A container's root, its working directory, and the mount points below its root."""

    root: Path
    workdir: Path
    mounts: Sequence[Path]

    def is_persistent(self, path: Path) -> bool:
        """Whether ``path`` is on a volume, and so outlasts the container."""
        return any(Path(realpath(path)).is_relative_to(mount) for mount in self.mounts)


def read_volumes() -> Volumes:
    """Return this process's volumes; none without Linux's /proc."""
    lines = read_proc("self/mountinfo").splitlines()
    # mountinfo writes spaces and other special characters as octal escapes.
    points = (
        re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), line.split(" ")[4]) for line in lines
    )
    return Volumes(Path("/"), Path.cwd(), [Path(point) for point in points if point != "/"])


def choose_data_dir(volumes: Volumes, defaults: Sequence[Path], others: Sequence[Path] = ()) -> Path:
    """Return the directory that has data.  If none has, return one of ``defaults``, preferably on a volume.

    Raises:
        FlagError: Several directories have data.
    """
    # One volume may be mounted in several places.
    dirs_with_data = {
        (path.stat().st_dev, path.stat().st_ino): path for path in (*others, *defaults) if holds_data(path)
    }
    if len(dirs_with_data) > 1:
        names = " and ".join(sorted(map(str, dirs_with_data.values())))
        raise FlagError(f"there is data in {names}; name the right directory with --data-dir")
    return next(iter([*dirs_with_data.values(), *filter(volumes.is_persistent, defaults), *defaults]))
