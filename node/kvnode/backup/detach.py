"""Turns a copy of a stopped member's data into the only member of a new cluster.

Like ``--force-new-cluster``, this treats the whole log as committed.  It then restores a snapshot of the
result into a directory next to the copy, which gives cluster and member new IDs and forgets the original's
addresses.  That directory replaces the copy.  After a crash at any point, the next call finishes the work.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from kvnode.apply.applier import Applier, BrokenCommandError
from kvnode.apply.faults import apply_again
from kvnode.apply.position import read_snapshot_header
from kvnode.backup.restore import restore
from kvnode.storage.directory.data_dir import DataDirectory, OpenData
from kvnode.storage.directory.identity import Identity, read_identity
from kvnode.storage.directory.inspection import inspect
from kvnode.storage.durable import sync_directory
from kvnode.storage.engine import Engine
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import DataDirectoryLostError
from kvnode.storage.snapshots import SnapshotWriter

__all__ = ["FinalState", "detach", "final_state"]

#: A marker file that contains the token.  It is written last, and keeps a second call from starting over.
_DONE_MARKER: Final = "detached"
#: Log bytes to apply at a time.
_PAGE_BYTES: Final = 1 << 20


def detach(path: Path, *, name: str, peer_url: str, token: str) -> Identity:
    """Turn the data in ``path`` into a new cluster, unless a call with this token has already done so.

    The file system needs room for a second copy of the data.

    Raises:
        StorageError: There is no data, or it is damaged, in use, or belongs to a removed member.
        OSError: The new directory can't be written.
    """
    new = path.with_name(f"{path.name}.detached")
    old = path.with_name(f"{path.name}.copied")
    if not path.exists() and (new / _DONE_MARKER).exists():
        new.rename(path)
    shutil.rmtree(old, ignore_errors=True)
    shutil.rmtree(new, ignore_errors=True)
    if not (path / _DONE_MARKER).exists() or (path / _DONE_MARKER).read_text() != token:
        _rebuild(path, new, name, peer_url, token)
        with (new / _DONE_MARKER).open("w") as file:
            file.write(token)
            file.flush()
            os.fsync(file.fileno())
        sync_directory(new)
        path.rename(old)
        new.rename(path)
    sync_directory(path.parent)
    shutil.rmtree(old, ignore_errors=True)
    identity = read_identity(path)
    assert identity is not None
    return identity


def _rebuild(path: Path, target: Path, name: str, peer_url: str, token: str) -> None:
    engines = DiskEngines()
    with DataDirectory(path, engines) as data:
        if (identity := data.check()) is None:
            raise DataDirectoryLostError(str(path), "has no member's data")
        opened = data.open(identity)
        try:
            if not _apply_log(opened).membership.members:
                raise DataDirectoryLostError(str(path), "is of a member that had not received any data yet")
            restore(
                _StateSource(opened.state_engine, identity, path),
                target,
                engines=engines,
                name=name,
                initial_cluster={name: [peer_url]},
                initial_cluster_token=token,
            )
        finally:
            opened.close()


class FinalState:
    """The state of a stopped member, and the facts about it that a restore in place needs."""

    def __init__(self, applier: Applier, identity: Identity) -> None:
        following = applier.following
        self.applier = applier
        self.header = read_snapshot_header(applier.engine, identity.member_id)
        self.auth = applier.auth
        self.is_following = following.is_on
        #: Whether a switch to a standby cluster has blocked all writes.  Below feature level 2 (see
        #: ``apply.levels``), a switch blocks them with a CORRUPT alarm.
        self.is_fenced = bool(following.state.fenced_by) or (applier.is_corrupt and not following.has_level_2)


@contextmanager
def final_state(path: Path) -> Iterator[FinalState]:
    """Yield a copy of a stopped member's state, with its whole log applied.  The original stays usable."""
    engines = DiskEngines()
    scratch = path.with_name(f"{path.name}.inspected")
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir()
    try:
        with (
            DataDirectory(path, engines) as data,
            closing(data.open()) as opened,
            inspect(path, engines, scratch=scratch) as inspection,
            inspection.state() as state,
        ):
            yield FinalState(_apply_log(opened._replace(state_engine=state)), inspection.identity)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def _apply_log(opened: OpenData) -> Applier:
    log = opened.log
    applier = Applier(opened.state_engine, is_local=lambda _: False)
    while applier.applied_index < log.last_index():
        entries = tuple(log.entries(applier.applied_index + 1, log.last_index() + 1, _PAGE_BYTES))
        try:
            applier.apply(entries)
        except BrokenCommandError as fault:
            applier, _ = apply_again(applier, entries, fault)
    return applier


class _StateSource:
    """A ``SnapshotSource`` for a state that doesn't change."""

    def __init__(self, engine: Engine, identity: Identity, path: Path) -> None:
        self._writer = SnapshotWriter(engine, read_snapshot_header(engine, identity.member_id))
        self._path = path

    def __str__(self) -> str:
        return str(self._path)

    def pieces(self) -> Iterator[bytes]:
        return iter(self._writer)
