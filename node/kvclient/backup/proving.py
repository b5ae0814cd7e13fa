"""Proves that an archive can be restored.  All calls block."""

import tempfile
from pathlib import Path
from typing import NamedTuple

from kvnode.backup.changes import Hash
from kvnode.backup.replay import Replay
from kvnode.backup.restore import restore
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import StorageError

from kvclient.backup.archive import Archive, Progress
from kvclient.backup.catalog import Point, Segment, Snapshot, Window
from kvclient.backup.errors import BackupError, DamagedFileError
from kvclient.backup.restoring import replayed, write_file
from kvclient.backup.threads import map_ahead
from kvclient.offline import SnapshotFileError, hash_of

__all__ = ["Proof", "prove"]


class Proof(NamedTuple):
    """The result of a proof that has succeeded."""

    #: The snapshots and segments whose checksums were compared.
    files: int
    restored_revision: int
    #: The hash that both the cluster and the restored data have.
    hash: Hash


def prove(archive: Archive, *, scratch: Path | None = None, on_progress: Progress = None) -> Proof:
    """Check every file, restore the latest state, and compare it with the cluster's last recorded hash.

    Args:
        scratch: A directory with room for twice the data.
    Raises:
        BackupError: The proof has failed.
        StoreError: The store can't be reached.
    """
    files = _check_files(archive)
    with tempfile.TemporaryDirectory(prefix="kvcluster-", dir=scratch) as directory:
        file, data_dir = Path(directory, "snapshot"), Path(directory, "data")

        def write(replay: Replay, window: Window) -> Proof:
            expected = replay.hash or archive.manifest(window.snapshot).hash
            if expected is None:
                raise BackupError("the latest snapshot has no hash to compare with; take another backup")
            # The hash depends on the compaction mark.  The result still has all records that it covers.
            replay.compact_revision = expected.compact_revision
            write_file(replay.pieces(), file)
            return Proof(files, replay.revision, expected)

        proof = replayed(archive, Point(), write, scratch=Path(directory), on_progress=on_progress)
        try:
            members = {"proof": ["http://localhost:2380"]}
            restore(
                file,
                data_dir,
                engines=DiskEngines(),
                name="proof",
                initial_cluster=members,
                initial_cluster_token="",
            )
            file.unlink()
            found = hash_of(data_dir, revision=proof.hash.revision, scratch=Path(directory))
        except (StorageError, SnapshotFileError) as error:
            raise BackupError(f"revision {proof.restored_revision} can't be restored: {error}") from error
    if found.hash != proof.hash.value:
        raise BackupError(
            f"at revision {proof.hash.revision} the restored data have the hash {found.hash},"
            f" but the cluster had {proof.hash.value}"
        )
    return proof


def _check_files(archive: Archive) -> int:
    def damage_of(file: Snapshot | Segment) -> str:
        try:
            archive.check(file)
        except DamagedFileError as error:
            # Retention may have deleted it since it was listed.
            return str(error) if archive.store.exists(file.name) else ""
        return ""

    catalog = archive.catalog()
    files: list[Snapshot | Segment] = [*catalog.snapshots, *catalog.segments]
    damaged = {file.name: text for file, text in zip(files, map_ahead(damage_of, files), strict=True) if text}
    problems = [*damaged.values(), *sorted({each.problem for each in catalog.windows() if each.lacks_files})]
    if problems:
        try:
            latest = f"the latest state, revision {catalog.choose(Point(), damaged).last_revision}, is intact"
        except BackupError as error:
            latest = str(error)
        more = [f"{len(problems) - 3} more files are damaged"] if len(problems) > 3 else []
        raise BackupError("; ".join([*problems[:3], *more, latest]))
    return len(files)
