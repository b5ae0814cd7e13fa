"""Finds a member's data in its data directory.

The data consists of *entries*: the files and folders that ``is_data`` accepts, such as ``log``, ``state-1``
and ``identity.json``.  There are two layouts.

A *nested* directory has its entries in ``member/snap/kvnode`` (``HOME``), because scripts written for etcd
copy, move or delete the folder ``member``.

A *flat* directory has its entries at the top level.  It is never converted automatically: its owner may
delete ``member`` after an import from etcd, which would then delete the data.

A nested directory may have real entries at its top level too: they have not been moved yet.  Until
``migration`` deletes them, it may also have a symlink to each entry, which archiving tools turn into copies,
empty folders, short files or other symlinks.  None of these substitutes may hide the data in ``HOME``.
"""

import filecmp
import os
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvnode.storage.directory.log_owner import owner_of_state
from kvnode.storage.durable import is_directory
from kvnode.storage.wal.engine import segment_files

__all__ = [
    "FOUNDED",
    "HOME",
    "IDENTITY",
    "LOG",
    "REMOVED",
    "RUN_COUNT",
    "STATE_PREFIX",
    "DataPaths",
    "entries_in",
    "has_data",
    "is_data",
    "is_link_text",
    "is_own_link",
]

#: Inside ``snap``, because some scripts handle ``member/snap`` and ``member/wal`` rather than ``member``.
HOME: Final = "member/snap/kvnode"
FOUNDED: Final = "founded"
IDENTITY: Final = "identity.json"
LOG: Final = "log"
REMOVED: Final = "removed"
RUN_COUNT: Final = "run-count"
STATE_PREFIX: Final = "state-"
_STATE: Final = re.compile(r"state-[1-9][0-9]*")
#: SMB stores a symlink as a file of 1,067 bytes.
_MAX_LINK_BYTES: Final = 4096


@dataclass(frozen=True, slots=True)
class DataPaths:
    """The layout of one data directory."""

    root: Path
    #: The folder that gets new entries: ``root``, or ``HOME`` in it.
    home: Path
    #: The entries that must be read from ``root`` instead of ``HOME``, although the directory is nested.
    at_top: frozenset[str] = frozenset()

    @classmethod
    def of(cls, root: Path) -> "DataPaths":
        """Examine a directory, which need not exist.  This changes nothing."""
        home = root / HOME
        try:
            if not is_directory(home):
                return cls(root, root)
        except PermissionError:
            if is_own_link(root / IDENTITY) or not os.path.exists(root / IDENTITY):
                raise
            # The directory is flat.  ``member`` may be left over from an import, and still be owned by etcd's
            # user.
            return cls(root, root)
        return cls(
            root,
            home,
            frozenset(
                top_entry.name
                for top_entry in entries_in(root)
                if _overrides(top_entry, home / top_entry.name)
            ),
        )

    @property
    def is_nested(self) -> bool:
        return self.home != self.root

    def entry(self, name: str) -> Path:
        """Return where an entry is, or would be created."""
        return (self.root if name in self.at_top else self.home) / name

    def states(self) -> list[Path]:
        """Return the folder of each generation of the state, oldest first."""
        names = filter(_STATE.fullmatch, {path.name for path in entries_in(self.home)} | self.at_top)
        ordered = sorted(names, key=lambda name: int(name.removeprefix(STATE_PREFIX)))
        return [path for path in map(self.entry, ordered) if os.path.lexists(path)]

    def foreign_links(self) -> list[Path]:
        """Return the top-level symlinks that lead into another data directory.

        A tool that copies a data directory may make our relative symlinks absolute.  If the copy lacks an
        entry in its own ``HOME``, a member that runs on the copy would use the original's data.
        """
        links = filter(_is_rewritten_link, entries_in(self.root))
        return [link for link in links if link.exists() and not (self.root / HOME / link.name).exists()]

    def has_two_stores(self) -> bool:
        """Whether the top level and ``HOME`` hold two different stores.

        Data in both places is fine if the two are identical copies, or if they are parts of one store, such
        as the log at the top level and the state in ``HOME``.
        """
        tops = [
            top_entry
            for top_entry in entries_in(self.root)
            if has_data(top_entry) and not _is_rewritten_link(top_entry)
        ]
        for top_entry in tops:
            first, second = _head_file(top_entry), _head_file(self.home / top_entry.name)
            if first and second and not filecmp.cmp(first, second, shallow=False):
                return True
        states = [path for path in (*tops, *entries_in(self.home)) if _STATE.fullmatch(path.name)]
        # A generation that is still being received has no owner.
        return bool(tops) and len(set(map(owner_of_state, states)) - {None}) > 1


def is_data(name: str) -> bool:
    return name in (FOUNDED, IDENTITY, LOG, REMOVED, RUN_COUNT) or bool(_STATE.fullmatch(name))


def is_own_link(path: Path) -> bool:
    return os.path.islink(path) and os.readlink(path) == f"{HOME}/{path.name}"


def is_link_text(path: Path) -> bool:
    """Whether a tool has turned one of our symlinks into a file that is empty or holds the target path."""
    if not path.is_file() or path.stat().st_size > _MAX_LINK_BYTES:
        return False
    text = path.read_bytes().replace(b"\0", b"")  # It may be UTF-16.
    return not text or text.rstrip().endswith(f"{HOME}/{path.name}".encode())


def entries_in(folder: Path) -> list[Path]:
    """Return the entries whose names pass ``is_data``, except our symlinks."""
    return [path for path in sorted(folder.iterdir()) if is_data(path.name) and not is_own_link(path)]


def has_data(folder: Path) -> bool:
    """Whether this is the folder of a log or a state, and has a database in it."""
    return _head_file(folder) is not None


def _head_file(folder: Path) -> Path | None:
    """Return the log's newest segment or LevelDB's ``CURRENT``; None if there is no database.

    This file changes when a member runs, so comparing it shows whether two copies have diverged.
    """
    if folder.name == LOG:
        return max(segment_files(folder), default=None)
    return folder / "CURRENT" if (folder / "CURRENT").exists() else None


def _is_rewritten_link(path: Path) -> bool:
    """Whether a tool has prefixed the target of our symlink.  In a copy, it may point to the original."""
    return path.is_symlink() and path.readlink().match(f"{HOME}/{path.name}")


def _overrides(top_entry: Path, home_entry: Path) -> bool:
    """Whether to use an entry at the top instead of the one in ``HOME``."""
    if is_link_text(top_entry):
        return False
    if not home_entry.exists():
        return True
    if _is_rewritten_link(top_entry):
        return False
    return has_data(top_entry) and not has_data(home_entry) if home_entry.is_dir() else top_entry.is_file()
