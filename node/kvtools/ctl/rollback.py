"""rollback, backup undelete: bring earlier keys back into a running cluster."""

from pathlib import Path
from typing import Any

import click

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Point
from kvtools.backup.rollback.plan import Mode, Outcome
from kvtools.backup.rollback.sources import DesiredState
from kvtools.ctl.archive_options import (
    GENERATION,
    SCRATCH,
    opened_archive,
    print_result,
    store_options,
    with_archive,
    with_point,
)
from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.empty_values import all_keys_option, chosen_key
from kvtools.ctl.rollback_job import Job
from kvtools.ctl.rollback_report import confirm, fail_on_problems, tally
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.values import TIME
from kvtools.output.stdout import echo

__all__ = ["rollback", "undelete"]

_OTHER_HISTORY = click.option(
    "--allow-other-history",
    is_flag=True,
    help="Use the archive even if it is of neither this cluster nor the one it was restored from.",
)


@click.command("rollback", cls=KvctlCommand)
@click.argument("prefix", required=False)
@all_keys_option("PREFIX")
@click.option(
    "--to", "time_ms", type=TIME, help="The time to go back to: 14:02, 10m or 2026-12-24T14:02:00Z."
)
@click.option("--revision", "--rev", type=click.IntRange(min=1), help="The revision to go back to.")
@click.option("-y", "--yes", is_flag=True, help="Don't ask before writing.")
@click.option("--dry-run", is_flag=True, help="Only show the difference.")
@click.option("--values", "shows_values", is_flag=True, help="Print the values too.")
@click.option(
    "--keep-changes-after",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="Leave keys alone that were changed after this revision.  [default: the present one]",
)
@click.option("--archive", "url", metavar="URL", help="Read the old keys from this backup.")
@GENERATION
@store_options
@_OTHER_HISTORY
@SCRATCH
def rollback(
    prefix: str | None,
    is_all: bool,
    time_ms: int | None,
    revision: int | None,
    yes: bool,
    dry_run: bool,
    shows_values: bool,
    keep_changes_after: int | None,
    url: str | None,
    generation: int | None,
    allow_other_history: bool,
    scratch_dir: Path | None,
    **store: Any,
) -> None:
    """Bring the keys that begin with PREFIX back to a time or revision, and remove newer ones.

    This shows the difference, and asks before it writes.  The keys get new revisions.  A key that somebody
    changes meanwhile is left alone, and the exit status is then 1.

    Keys get their old leases back, and are left out if that lease has ended.  Newer keys are removed even if
    they have a lease.
    """
    prefix = chosen_key("PREFIX", prefix, is_all=is_all, needs_all=yes and not dry_run)
    if (time_ms is None) == (revision is None):
        raise click.UsageError("give either --to or --revision")
    if url is None and (generation or allow_other_history or any(store.values())):
        raise click.UsageError("the options for an archive need --archive")
    session().require_format("rollback", ("simple", "json"))
    point = Point(revision, time_ms, generation)
    with Job(prefix, Mode.ROLLBACK, scratch_dir, shows_values=shows_values) as job:
        if not dry_run:
            job.check_writable()
        if (keep_changes_after or 0) > job.seen_revision:
            raise CommandFailedError(
                f"--keep-changes-after is beyond the cluster's revision, {job.seen_revision}"
            )
        if url is None:
            past = job.read_history(point)
        else:
            with opened_archive(url, **store) as archive:
                past = job.read_archive(archive, point, allows_other_history=allow_other_history or dry_run)
        job.seen_revision = keep_changes_after or job.seen_revision
        job.compare(past)
        job.show()
        if job.writes and not dry_run:
            _confirm(job, prefix, past, asks=not yes)
            job.write(was_shown=True)
        if not dry_run:
            job.verify()
    _report(job, past, is_dry_run=dry_run)


@click.command("undelete", cls=KvctlCommand)
@with_archive
@with_point
@click.argument("prefix", required=False)
@all_keys_option("PREFIX")
@click.option("--apply", "applies", is_flag=True, help="Write the keys.  Without this, it is a dry run.")
@click.option("--overwrite", is_flag=True, help="Also put back the old values of keys that exist.")
@click.option("--values", "shows_values", is_flag=True, help="Print the old values too.")
@_OTHER_HISTORY
@SCRATCH
def undelete(
    archive: Archive,
    point: Point,
    prefix: str | None,
    is_all: bool,
    applies: bool,
    overwrite: bool,
    shows_values: bool,
    allow_other_history: bool,
    scratch_dir: Path | None,
) -> None:
    """Show the keys that PREFIX had at a time or revision, and put the missing ones back into the cluster.

    The keys get new revisions.  Nothing is deleted, and keys whose lease has ended are left out.
    """
    prefix = chosen_key("PREFIX", prefix, is_all=is_all, needs_all=applies and overwrite)
    mode = Mode.OVERWRITE if overwrite else Mode.UNDELETE
    with Job(prefix, mode, scratch_dir, shows_values=shows_values) as job:
        if applies:
            job.check_writable()
        past = job.read_archive(archive, point, allows_other_history=allow_other_history or not applies)
        job.compare(past)
        if applies:
            job.write(was_shown=False)
        else:
            job.show()
    summary = f"{job.writes} of the {job.counts.total()} keys of revision {past.revision}"
    text = f"Put back {summary}." if applies else f"This was a dry run. --apply would put back {summary}."
    if not job.writes and point.is_latest:
        text += " That is the archive's latest state. To go back before a deletion, add --time or --revision."
    print_result(
        text, revision=past.revision, keys=job.counts.total(), put_back=job.writes, dry_run=not applies
    )
    refused = job.counts[Outcome.REFUSED]
    fail_on_problems(job, [f"the cluster has refused {refused} of the keys"] if refused else [])


def _confirm(job: Job, prefix: str, past: DesiredState, *, asks: bool) -> None:
    what = repr(prefix) if prefix else "ALL keys"
    confirm(job, f"Roll {what} back to revision {past.revision} ({_tally(job)})?" if asks else None)
    # Print this before writing, because the process may be killed, and `--to 10m` means another time later.
    options = f"--revision {past.revision} --keep-changes-after {job.seen_revision}"
    if past.generation:
        options += f" --generation {past.generation}"
    echo(f"If this is interrupted, repeat it without --to, and with {options}", err=True)


def _report(job: Job, past: DesiredState, *, is_dry_run: bool) -> None:
    revision = past.revision
    skipped = job.counts[Outcome.CHANGED] + job.counts[Outcome.REFUSED] + job.with_newer_value
    if is_dry_run:
        text = f"This was a dry run. From revision {job.seen_revision} back"
    elif skipped:
        text = "Partly rolled back"
    else:
        text = "Rolled back" if job.writes else "Nothing to roll back"
    print_result(
        f"{text} to revision {revision}: {_tally(job)}.",
        revision=revision,
        from_revision=job.seen_revision,
        outcomes={outcome: job.counts[outcome] for outcome in Outcome},
        dry_run=is_dry_run,
    )
    problems = []
    if skipped and not is_dry_run:
        problems.append(
            f"the rollback is incomplete: see the keys shown as changed, refused or lease-ended ({skipped})"
        )
    if job.counts[Outcome.REFUSED] and not past.generation:
        problems.append(f"before any compaction, save the old state with `kvctl export --rev {revision}`")
    fail_on_problems(job, problems)


def _tally(job: Job) -> str:
    return tally(job, missing="put back") or "the prefix has no keys, and had none"
