"""Proves that an archive can be restored.  All calls block."""

import shutil
import tempfile
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from kvnode.backup.changes import Hash
from kvnode.backup.replay import Replay
from kvnode.backup.restore import restore
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import SnapshotError, StorageError

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Catalog, Point, Segment, Snapshot, Window
from kvtools.backup.restoring import replayed
from kvtools.changes.errors import BackupError, DamagedFileError
from kvtools.changes.threads import map_ahead
from kvtools.offline import SnapshotFileError, hash_of

__all__ = ["Proof", "prove", "remove_leftovers"]

#: The memory that reading a snapshot from a bucket may need.
_SNAPSHOT_BYTES: Final = 8 << 20
_PREFIX: Final = "kvcluster-proof-"


class Proof(NamedTuple):
    """The result of a proof that has succeeded."""

    #: The snapshots and segments whose checksums were compared.
    files: int
    restored_revision: int
    #: The hash that both the cluster and the restored data have.
    hash: Hash


def prove(
    archive: Archive,
    *,
    catalog: Catalog | None = None,
    scratch: Path | None = None,
    on_progress: Progress = None,
) -> Proof:
    """Check every file, restore the latest state, and compare it with the cluster's last recorded hash.

    Args:
        catalog: The files to prove; by default all.
        scratch: A directory with room for twice the data.
    Raises:
        BackupError: The proof has failed.
        StoreError: The store can't be reached.
    """
    catalog = catalog or archive.catalog()
    files = _check_files(archive, catalog)
    with tempfile.TemporaryDirectory(prefix=_PREFIX, dir=scratch) as name:
        directory = Path(name)

        def restore_and_hash(replay: Replay, window: Window) -> tuple[Proof, int]:
            expected = replay.hash or archive.manifest(window.snapshot).hash
            if expected is None:
                raise BackupError("the latest snapshot has no hash to compare with; take another backup")
            # The hash depends on the compaction mark.  The result still has all records that it covers.
            replay.compact_revision = expected.compact_revision
            try:
                restore(
                    replay,
                    directory / "data",
                    engines=DiskEngines(),
                    name="proof",
                    initial_cluster={"proof": ["http://localhost:2380"]},
                    initial_cluster_token="",
                )
                found = hash_of(directory / "data", revision=expected.revision, scratch=directory)
            except SnapshotError:
                raise
            except (StorageError, SnapshotFileError) as error:
                raise BackupError(f"revision {replay.revision} can't be restored: {error}") from error
            return Proof(files, replay.revision, expected), found.hash

        proof, value = replayed(
            archive, Point(), restore_and_hash, catalog=catalog, scratch=directory, on_progress=on_progress
        )
    if value != proof.hash.value:
        raise BackupError(
            f"at revision {proof.hash.revision} the restored data have the hash {value},"
            f" but the cluster had {proof.hash.value}"
        )
    return proof


def remove_leftovers(scratch: Path) -> None:
    """Delete what killed proofs have left in a directory that no other process proves in."""
    for path in scratch.glob(f"{_PREFIX}*"):
        shutil.rmtree(path, ignore_errors=True)


def _check_files(archive: Archive, catalog: Catalog) -> int:
    def damage_of(file: Snapshot | Segment) -> tuple[str, str]:
        try:
            archive.check(file)
        except DamagedFileError as error:
            # Retention may have deleted it since it was listed.
            return file.name, str(error) if archive.store.exists(file.name) else ""
        return file.name, ""

    def size_of(file: Snapshot | Segment) -> int:
        return file.size_bytes if isinstance(file, Segment) else _SNAPSHOT_BYTES

    files = chain[Snapshot | Segment](catalog.snapshots, catalog.segments)
    damaged = {name: text for name, text in map_ahead(damage_of, files, size_of) if text}
    problems = [*damaged.values(), *sorted({each.problem for each in catalog.windows() if each.lacks_files})]
    if problems:
        try:
            latest = f"the latest state, revision {catalog.choose(Point(), damaged).last_revision}, is intact"
        except BackupError as error:
            latest = str(error)
        more = [f"{len(problems) - 3} more files are damaged"] if len(problems) > 3 else []
        raise BackupError("; ".join([*problems[:3], *more, latest]))
    return len(catalog.snapshots) + len(catalog.segments)
