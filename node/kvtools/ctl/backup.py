"""backup run, list, verify, restore, undelete."""

import asyncio
import json
import logging
import re
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, time, timedelta
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from kvclient.client import Client
from kvclient.keys import as_bytes
from kvclient.output.printer import UnsupportedFormatError

from kvtools.ctl.app import LazyGroup
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.snapshot import progress
from kvtools.ctl.snapshot import restore as restore_snapshot
from kvtools.ctl.values import DURATION

if TYPE_CHECKING:
    from kvtools.backup.archive import Archive
    from kvtools.backup.catalog import Point

__all__ = ["backup"]

Command = Callable[..., None]

backup = LazyGroup(
    "backup",
    help="Keep backups in a folder or bucket, and restore any moment.\n\n"
    "URL is a folder, s3://bucket/folder, gs://bucket/folder or az://container/folder.  Credentials come from"
    " the cloud's usual environment variables.",
)

_SCRATCH = click.option(
    "--scratch-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory for temporary copies of the data.",
)


def _with_archive(command: Command) -> Command:
    """Give a command the archive that its URL and options name, and report the archive's errors."""

    @click.argument("url")
    @click.option(
        "--encryption-key",
        metavar="FILE",
        help="An age key, as age-keygen writes it.  To write backups, the public key is enough.",
    )
    @click.option(
        "--store-endpoint", metavar="URL", help="Address of the store, if it isn't the cloud's own."
    )
    @click.option("--store-region", metavar="REGION", help="Region of the bucket.")
    @wraps(command)
    def opening(
        url: str,
        encryption_key: str | None,
        store_endpoint: str | None,
        store_region: str | None,
        **rest: Any,
    ) -> None:
        from kvtools.backup.archive import Archive
        from kvtools.changes.errors import BackupError
        from kvtools.stores import Key, StoreError, StoreOptions, open_store

        if session().write_out not in (None, "simple", "json"):
            raise UnsupportedFormatError("kvctl backup has only the output formats simple and json")
        try:
            key = None if encryption_key is None else Key.load(encryption_key)
            store = open_store(url, StoreOptions(endpoint=store_endpoint, region=store_region))
            with _logging():
                command(Archive(store, key), **rest)
        except (BackupError, StoreError) as error:
            raise CommandFailedError(str(error)) from None

    return opening


def _with_point(command: Command) -> Command:
    @click.option("--revision", type=click.IntRange(min=1), help="The revision to go back to.")
    @click.option(
        "--time",
        "moment",
        metavar="TIME",
        help="The time to go back to, such as 14:02 or 2026-12-24T14:02:00Z.  Without a zone, it is local.",
    )
    @wraps(command)
    def choosing(*arguments: Any, revision: int | None, moment: str | None, **rest: Any) -> None:
        from kvtools.backup.catalog import Point

        if revision is not None and moment is not None:
            raise click.UsageError("give either --revision or --time")
        command(*arguments, Point(revision, None if moment is None else _parse_time(moment)), **rest)

    return choosing


@backup.command("run")
@_with_archive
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
@_SCRATCH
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
        with _logging(logging.INFO):
            session().run(keep_running)
        return
    with progress("snapshot") as report:
        saved = session().run(lambda client: Archiver(client, archive, settings).run_once(report))
    at = time_text(saved.time_ms)
    _print(f"Saved revision {saved.revision} in {archive.store}", revision=saved.revision, time=at)


@backup.command("list")
@_with_archive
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
    _print("\n".join(lines), cluster_id=catalog.cluster_id, windows=windows)


@backup.command("verify")
@_with_archive
@_SCRATCH
def verify_(archive: "Archive", scratch_dir: Path | None) -> None:
    """Check every file at URL, restore the latest state, and compare its hash with the cluster's.

    This needs no cluster, because the archive has the cluster's hashes.
    """
    from kvtools.backup.verify import prove

    with progress("snapshot") as report:
        files, revision, found = prove(archive, scratch=scratch_dir, on_progress=report)
    _print(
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
@_with_archive
@_with_point
@click.option(
    "--snapshot-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Write a snapshot file instead of a data directory.",
)
@_SCRATCH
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
        _print(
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


@backup.command("undelete")
@_with_archive
@_with_point
@click.argument("prefix")
@click.option("--apply", "applies", is_flag=True, help="Write the keys.  Without this, it is a dry run.")
@click.option("--overwrite", is_flag=True, help="Also put back the old values of keys that exist.")
@click.option("--values", "shows_values", is_flag=True, help="Print the old values too.")
@_SCRATCH
def undelete(
    archive: "Archive",
    point: "Point",
    prefix: str,
    applies: bool,
    overwrite: bool,
    shows_values: bool,
    scratch_dir: Path | None,
) -> None:
    """Show the keys that PREFIX had at a time or revision, and put the missing ones back into the cluster.

    The keys get new revisions.  Nothing is deleted, and keys whose lease has ended are left out.
    """
    from base64 import b64encode

    from kvtools.backup.undelete import Outcome, keys_at, put_back

    with progress("snapshot") as report:
        revision, pairs = keys_at(archive, point, as_bytes(prefix), scratch=scratch_dir, on_progress=report)
    counts = Counter[Outcome]()

    async def work(client: Client) -> None:
        async for pair, outcome in put_back(client, pairs, overwrites=overwrite, is_dry_run=not applies):
            counts[outcome] += 1
            shown = {"key": pair.key} | ({"value": pair.value} if shows_values else {})
            text = " ".join(data.hex() if session().is_hex else repr(data)[2:-1] for data in shown.values())
            encoded = {name: b64encode(data).decode() for name, data in shown.items()}
            _print(f"{outcome:<12}{text}", outcome=outcome, **encoded)

    session().run(work)
    written = counts[Outcome.MISSING] + counts[Outcome.OVERWRITTEN]
    summary = f"{written} of the {len(pairs)} keys of revision {revision}"
    text = f"Put back {summary}." if applies else f"This was a dry run. --apply would put back {summary}."
    if not written and point.revision is None and point.time_ms is None:
        text += " That is the archive's latest state. To go back before a deletion, add --time or --revision."
    _print(text, revision=revision, keys=len(pairs), put_back=written, dry_run=not applies)


def _print(text: str, **fields: object) -> None:
    click.echo(text if session().is_plain else json.dumps(fields))


def _parse_time(text: str) -> int:
    """Return milliseconds since 1970.  A time of day means the last time that the clock showed it."""
    try:
        if re.match(r"\d\d?:", text):
            of_day = time.fromisoformat(text if text[2] == ":" else f"0{text}")
            now = datetime.now(of_day.tzinfo)
            moment = datetime.combine(now.date(), of_day)
            moment -= timedelta(days=moment > now)
        else:
            moment = datetime.fromisoformat(text)
        return round(moment.astimezone(UTC).timestamp() * 1000)
    except (ValueError, OverflowError):
        raise click.UsageError(f"--time: {text!r} is not a time like 14:02 or 2026-12-24T14:02:00Z") from None


@contextmanager
def _logging(level: int = logging.WARNING) -> Iterator[None]:
    """Print the messages of `kvtools.backup` on standard error."""
    logger, handler = logging.getLogger("kvtools"), logging.StreamHandler(sys.stderr)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    former = logger.level, logger.handlers
    logger.setLevel(level)
    logger.handlers = [handler]
    try:
        yield
    finally:
        logger.setLevel(former[0])
        logger.handlers = former[1]
