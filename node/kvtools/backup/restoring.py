"""Restores a point from an archive alone.  All calls block."""

import logging
import os
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import sha256
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

from kvclient.output.printer import RestoredSnapshot
from kvnode.backup.changes import Change, Kind, decode_changes
from kvnode.backup.replay import Replay
from kvnode.storage.directories import sync_directory
from kvnode.storage.errors import SnapshotError

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Catalog, Point, Window, time_text
from kvtools.changes.errors import BackupError, DamagedFileError
from kvtools.changes.threads import map_ahead, read_ahead
from kvtools.offline import SnapshotFileError, restore_snapshot
from kvtools.stores import WrongKeyError

__all__ = ["Restored", "replayed", "restore_directory", "restore_file"]

logger = logging.getLogger(__name__)

T = TypeVar("T")

_READ_BYTES: Final = 1 << 20
#: A running archiver records its progress much more often, even if nothing is written.
_PAUSE_MS: Final = 60_000


class Restored(NamedTuple):
    """The point that was restored."""

    revision: int
    #: When that revision was archived.
    time_ms: int


def restore_file(
    archive: Archive, point: Point, path: Path, *, scratch: Path | None = None, on_progress: Progress = None
) -> Restored:
    """Write a point as an ordinary snapshot file, completely or not at all.

    Raises:
        BackupError: The point can't be restored.  The message names the nearest one that can.
        StoreError: The store can't be reached.
        OSError: The file can't be written.
    """

    def write(replay: Replay, window: Window) -> Restored:
        _write_file(replay.pieces(), path)
        return Restored(replay.revision, replay.time_ms or window.snapshot.time_ms)

    return replayed(archive, point, write, scratch=scratch or path.parent, on_progress=on_progress)


def restore_directory(
    archive: Archive,
    point: Point,
    data_dir: Path,
    *,
    scratch: Path | None = None,
    on_progress: Progress = None,
    **member: Any,
) -> tuple[Restored, RestoredSnapshot]:
    """Create a member's data directory, with the keywords of `restore_snapshot` and its errors.

    Members that restore the same revision from the same files get the same cluster ID.  Also raises like
    `restore_file`.
    """

    def write(replay: Replay, window: Window) -> tuple[Restored, RestoredSnapshot]:
        try:
            made = restore_snapshot(replay, data_dir, **member)
        except SnapshotFileError as error:
            if isinstance(error.__cause__, SnapshotError):
                raise error.__cause__ from None  # an older snapshot may do
            raise
        return Restored(replay.revision, replay.time_ms or window.snapshot.time_ms), made

    # Not /tmp, which is often small or in memory.
    scratch = scratch or next(parent for parent in data_dir.absolute().parents if parent.is_dir())
    return replayed(archive, point, write, scratch=scratch, on_progress=on_progress)


def replayed(
    archive: Archive,
    point: Point,
    use: Callable[[Replay, Window], T],
    *,
    catalog: Catalog | None = None,
    scratch: Path | None = None,
    on_progress: Progress = None,
) -> T:
    """Return what ``use`` makes of the state at a point.  If a file is damaged, try to do without it."""
    may_list, catalog = catalog is None, catalog or archive.catalog()
    if not catalog.snapshots:
        raise BackupError(f"there is no backup at {archive.store}")
    damaged: dict[str, str] = {}
    has_tried_key = False
    while True:
        try:
            window = catalog.choose(point, damaged)
        except BackupError as error:
            raise BackupError("; ".join([*list(damaged.values())[:1], str(error)])) from None
        try:
            result = _replay(archive, window, point, use, scratch, on_progress)
        except DamagedFileError as error:
            # Retention may have replaced the snapshot meanwhile.
            if may_list and window.snapshot not in (listed := archive.catalog()).snapshots:
                catalog = listed
            else:
                damaged[error.name] = str(error)
            if isinstance(error.__cause__, WrongKeyError) and not has_tried_key:
                # Or the error would name a nearest point that this key can't restore either.
                has_tried_key = True
                for snapshot in catalog.snapshots:
                    if problem := archive.problem_of(snapshot, tries_key=True):
                        damaged.setdefault(snapshot.name, problem)
        except SnapshotError as error:
            damaged[window.snapshot.name] = str(error)
        else:
            for problem in damaged.values():
                logger.warning("%s; an older snapshot was used", problem)
            return result


def _replay(
    archive: Archive,
    window: Window,
    point: Point,
    use: Callable[[Replay, Window], T],
    scratch: Path | None,
    on_progress: Progress,
) -> T:
    def is_wanted(change: Change) -> bool:
        is_too_high = point.revision is not None and change.revision > point.revision
        return not is_too_high and (point.time_ms is None or change.time_ms <= point.time_ms)

    # The replay reads the changes twice, so they are downloaded first.
    with tempfile.TemporaryFile(dir=scratch) as spool:
        segments, seen_ms = window.segments_to(point), window.snapshot.time_ms
        downloads = map_ahead(archive.stored_segment, segments, lambda segment: segment.size_bytes)
        for segment, stored in zip(segments, downloads, strict=True):
            for change in archive.changes(segment, stored):
                spool.write(change.encode())
                _warn_of_pause(point, seen_ms, change)
                seen_ms = max(seen_ms, change.time_ms)

        def changes() -> Iterator[Change]:
            spool.seek(0)
            return takewhile(is_wanted, decode_changes(iter(partial(spool.read, _READ_BYTES), b"")))

        name = archive.store.url(window.snapshot.name)
        pieces = read_ahead(archive.snapshot(window.snapshot, on_progress))
        return use(Replay(name, pieces, changes, origin=window.snapshot.name), window)


def _warn_of_pause(point: Point, seen_ms: int, change: Change) -> None:
    """Warn if the archiver was away at the wanted time, and found writes when it came back."""
    if point.time_ms is None or change.kind not in (Kind.EVENTS, Kind.LEASES):
        return
    if seen_ms + _PAUSE_MS < point.time_ms < change.time_ms:
        logger.warning(
            "nothing was archived from %s to %s, so writes of that period are left out even if they came"
            " before %s; restore by revision to get them",
            time_text(seen_ms),
            time_text(change.time_ms),
            point,
        )


def _write_file(pieces: Iterable[bytes], path: Path) -> None:
    """Write a snapshot and its SHA-256.  The file gets its name only when it is complete."""
    descriptor, part = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.", suffix=".part")
    try:
        with open(descriptor, "wb") as file:
            digest = sha256()
            for piece in pieces:
                digest.update(piece)
                file.write(piece)
            file.write(digest.digest())
            file.flush()
            os.fsync(descriptor)
        os.replace(part, path)
    except BaseException:
        Path(part).unlink(missing_ok=True)
        raise
    sync_directory(path.parent)
