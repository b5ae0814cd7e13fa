"""backup run, list, verify, restore."""

import asyncio
import logging
import signal
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from kvclient.client import Client

from kvtools.ctl.app import LazyGroup
from kvtools.ctl.archive_options import SCRATCH, logging_to_stderr, print_result, with_archive, with_point
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.snapshot import progress
from kvtools.ctl.snapshot import restore as restore_snapshot
from kvtools.ctl.values import DURATION, TIME

if TYPE_CHECKING:
    from kvtools.backup.archive import Archive
    from kvtools.backup.catalog import Point

__all__ = ["backup"]

backup = LazyGroup(
    "backup",
    lazy={"undelete": ("rollback:undelete", "Put the deleted keys of a prefix back into the cluster.")},
    help="Keep backups in a folder or bucket, and restore any moment.\n\n"
    "URL is a folder, s3://bucket/folder, gs://bucket/folder or az://container/folder.  Credentials come from"
    " the cloud's usual environment variables.",
)


@backup.command("run")
@with_archive
@click.option("--schedule", metavar="CRON", help="Keep running, and take snapshots at these times.")
@click.option(
    "--time-zone", metavar="ZONE", default="UTC", show_default=True, help="Time zone of --schedule."
)
@click.option(
    "--continuous",
    is_flag=True,
    help="Keep running, and archive every change.  Without --schedule, take a snapshot each midnight.",
)
@click.option("--keep", type=click.IntRange(min=1), help="Keep this many snapshots, and the changes since.")
@click.option(
    "--keep-days", type=click.IntRange(min=1), help="Keep what is needed to go back this many days."
)
@click.option("--verify", is_flag=True, help="Verify the archive after each snapshot.")
@click.option(
    "--interval", type=DURATION, default="4s", show_default=True, help="Time between uploads of changes."
)
@click.option(
    "--hash-interval",
    type=DURATION,
    default="1h",
    show_default=True,
    help="Time between the hashes that verify compares with.  For each, a member reads all its data.",
)
@SCRATCH
def run(
    archive: "Archive",
    schedule: str | None,
    time_zone: str,
    continuous: bool,
    keep: int | None,
    keep_days: int | None,
    verify: bool,
    interval: float,
    hash_interval: float,
    scratch_dir: Path | None,
) -> None:
    """Back up the cluster to URL: once, on a schedule, or continuously.

    Without --keep and --keep-days, nothing is deleted.  With both, a backup stays if either keeps it.
    """
    from kvtools.backup.archiver import Archiver, Settings
    from kvtools.backup.catalog import time_text
    from kvtools.backup.retention import Retention
    from kvtools.backup.schedule import Schedule

    if not (interval > 0 and hash_interval > 0):
        raise click.UsageError("--interval and --hash-interval must be more than 0")
    if verify and not archive.can_read:
        raise click.UsageError("--verify needs the secret key, and --encryption-key has only a public one")
    try:
        times = Schedule("0 0 * * *" if schedule is None else schedule, time_zone)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    settings = Settings(
        schedule=times,
        is_continuous=continuous,
        retention=Retention(keep, keep_days),
        proves=verify,
        scratch=scratch_dir,
        interval_s=interval,
        hash_interval_s=hash_interval,
    )

    async def keep_running(client: Client) -> None:
        task = asyncio.create_task(Archiver(client, archive, settings).run())
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        try:
            await asyncio.wait([task])
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task

    if schedule is not None or continuous:
        with logging_to_stderr(logging.INFO):
            session().run(keep_running)
        return
    with progress("snapshot") as report:
        saved = session().run(lambda client: Archiver(client, archive, settings).run_once(report))
    at = time_text(saved.time_ms)
    print_result(f"Saved revision {saved.revision} in {archive.store}", revision=saved.revision, time=at)


@backup.command("list")
@with_archive
def list_(archive: "Archive") -> None:
    """Show the snapshots at URL, and the revisions and times that can be restored from each."""
    from kvtools.backup.catalog import time_text

    catalog = archive.catalog()
    if not catalog.snapshots:
        raise CommandFailedError(f"there is no backup at {archive.store}")
    lost = catalog.without_data
    for name in lost:
        click.echo(f"Warning: the snapshot of {archive.store.url(name)} is missing", err=True)
    if len(lost) == len(catalog.snapshots):
        raise CommandFailedError(f"nothing at {archive.store} can be restored")
    lines, windows = [f"Backups of cluster {catalog.cluster_id:x}"], []
    for each in reversed(list(catalog.windows(lost))):
        first, last = time_text(each.snapshot.time_ms), time_text(each.last_time_ms)
        problem = f"  (then {each.problem})" if each.problem else ""
        lines.append(
            f"{first} to {last}  revisions {each.snapshot.revision} to {each.last_revision}{problem}"
        )
        windows.append(
            {
                "first_revision": each.snapshot.revision,
                "last_revision": each.last_revision,
                "first_time": first,
                "last_time": last,
                "problem": each.problem,
            }
        )
    print_result("\n".join(lines), cluster_id=catalog.cluster_id, windows=windows)


@backup.command("verify")
@with_archive
@SCRATCH
def verify_(archive: "Archive", scratch_dir: Path | None) -> None:
    """Check every file at URL, restore the latest state, and compare its hash with the cluster's.

    This needs no cluster, because the archive has the cluster's hashes.
    """
    from kvtools.backup.verify import prove

    with progress("snapshot") as report:
        files, revision, found = prove(archive, scratch=scratch_dir, on_progress=report)
    print_result(
        f"Checked {files} files and restored revision {revision}."
        f" At revision {found.revision}, the hash is the cluster's: {found.value}",
        files=files,
        revision=revision,
        hash=found.value,
        hash_revision=found.revision,
    )


@backup.command(
    "restore",
    params=[
        click.Option(["--data-dir"], type=click.Path(path_type=Path), help="Data directory to create."),
        *(
            each
            for each in restore_snapshot.params[2:]
            if each.expose_value and each.name != "skip_hash_check"
        ),
    ],
)
@with_archive
@with_point
@click.option(
    "--snapshot-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write a snapshot file instead of a data directory.",
)
@SCRATCH
def restore(
    archive: "Archive",
    point: "Point",
    snapshot_file: Path | None,
    data_dir: Path | None,
    scratch_dir: Path | None,
    **member: Any,
) -> None:
    """Restore the latest state, a time or a revision from URL.  This needs no cluster.

    For several members, run this for each, with the same --revision and --initial-cluster.
    """
    from kvtools.backup.catalog import time_text
    from kvtools.backup.restoring import restore_directory, restore_file
    from kvtools.offline import SnapshotFileError

    if (snapshot_file is None) == (data_dir is None):
        raise click.UsageError("give either --data-dir or --snapshot-file")
    if bool(member["bump_revision"]) != member["mark_compacted"] or (
        snapshot_file and member["bump_revision"]
    ):
        raise click.UsageError("--bump-revision and --mark-compacted need each other, and --data-dir")
    if snapshot_file is not None:
        if not snapshot_file.parent.is_dir():
            raise CommandFailedError(f"the directory {snapshot_file.parent} does not exist")
        with progress("snapshot") as report:
            found = restore_file(archive, point, snapshot_file, scratch=scratch_dir, on_progress=report)
        at = time_text(found.time_ms)
        print_result(
            f"Restored revision {found.revision} of {at} to {snapshot_file}", revision=found.revision, time=at
        )
        return
    assert data_dir is not None
    member["is_marked_compacted"] = member.pop("mark_compacted")
    member["wal_dir"] = Path(member["wal_dir"]) if member["wal_dir"] else None
    try:
        with progress("snapshot") as report:
            found, made = restore_directory(
                archive, point, data_dir, scratch=scratch_dir, on_progress=report, **member
            )
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    except SnapshotFileError as error:
        raise CommandFailedError(str(error)) from None
    session().printer().snapshot_restored(made)
    if session().is_plain:
        click.echo(f"Restored revision {found.revision} of {time_text(found.time_ms)}")


def _parse_time(text: str) -> int:
    return TIME.convert(text, None, None)
