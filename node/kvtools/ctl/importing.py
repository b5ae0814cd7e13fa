"""import: write the keys of a JSON or YAML file to the cluster.

The command shares `Job` with `kvctl rollback`.  Both compare a desired state with the cluster, and write the
difference.  Here, the desired state comes from the file.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import click
from kvclient._services.client import Client
from kvclient.errors import KvClientError, PermissionDeniedError
from kvclient.keys import as_bytes, as_text

from kvtools.backup.rollback.plan import Mode, Outcome
from kvtools.backup.rollback.sources import DesiredState
from kvtools.backup.rollback.spool import Spool
from kvtools.ctl.archive_options import SCRATCH, print_result
from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.rollback_job import Job
from kvtools.ctl.rollback_report import confirm, fail_on_problems, tally
from kvtools.ctl.session import CommandFailedError, say, session
from kvtools.ctl.snapshot import progress
from kvtools.keyfiles.entries import BadFileError, Encoding, Entry, Format, Nulls, joined
from kvtools.keyfiles.export import begins_like_export
from kvtools.keyfiles.reading import SortedEntries, format_of, read_entries
from kvtools.output.stdout import echo

__all__ = ["import_"]

_PIECE_BYTES = 1 << 20
_EXIT_INVALID_INPUT = 3
#: The maximum number of a file's top-level names that `_DoublePrefixCheck` looks up in the cluster.  Each
#: lookup costs a request.
_SAMPLED_NAMES = 1000


def _only_prefix(_: click.Context, option: click.Parameter, prefixes: tuple[str, ...]) -> str | None:
    """Refuse a repeated option.  The prefix decides what is pruned, so the last one must not just win."""
    if len(prefixes) > 1:
        raise click.UsageError(f"this command takes only one {option.opts[0]}")
    return prefixes[0] if prefixes else None


@click.command("import", cls=KvctlCommand)
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "--under",
    metavar="PREFIX",
    multiple=True,
    callback=_only_prefix,
    help="Put this and a slash before every key of the file.",
)
@click.option(
    "--prefix",
    metavar="PREFIX",
    multiple=True,
    callback=_only_prefix,
    help="Refuse the file if a key doesn't begin with this.",
)
@click.option(
    "--prune",
    is_flag=True,
    help="Remove the keys of --prefix or --under that are not in the file and have no lease.",
)
@click.option("--prune-all", is_flag=True, help="Like --prune, for the whole cluster.")
@click.option("-y", "--yes", is_flag=True, help="Don't ask before writing.")
@click.option("--dry-run", is_flag=True, help="Only show the difference.")
@click.option("--values", "shows_values", is_flag=True, help="Print the values too.")
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["json", "yaml"]),
    help="[default: by FILE's name or content]",
)
@click.option("--ignore-metadata", is_flag=True, help="Import keys without etcd's leases and Consul's flags.")
@click.option(
    "--nulls",
    type=click.Choice(["empty", "skip", "text"]),
    help="For keys without a value; text is the word null.  [default: refuse the file]",
)
@click.option(
    "--encoding",
    type=click.Choice(["text", "base64"]),
    help='Of the values in a list of "key" and "value".  [default: base64 for etcdctl and Consul]',
)
@SCRATCH
def import_(
    file: str,
    under: str | None,
    prefix: str | None,
    prune: bool,
    prune_all: bool,
    yes: bool,
    dry_run: bool,
    shows_values: bool,
    file_format: Format | None,
    ignore_metadata: bool,
    nulls: Nulls | None,
    encoding: Encoding | None,
    scratch_dir: Path | None,
) -> None:
    """Write the keys in FILE to the cluster.  A dash means standard input.

    FILE is YAML or JSON: your own, or from `kvctl export`, `etcdctl get -w json` or `consul kv export`.
    Nested values get keys such as db/hosts/0.  This checks the whole file, shows the difference, and asks
    before it writes.  A key that somebody changes meanwhile is left alone, and the exit status is then 1.
    """
    if under == "":
        raise click.UsageError("--under needs a prefix that isn't empty")
    if under and prefix is None:
        prefix = under.removesuffix("/") + "/"
    if prune and not prefix:  # An empty prefix may be a shell variable that isn't set.
        raise click.UsageError(
            "--prune needs a --prefix that isn't empty. For the whole cluster, use --prune-all"
        )
    if prune_all and prefix is not None:
        raise click.UsageError(f"--prune-all and {'--under' if under else '--prefix'} can't be used together")
    prune |= prune_all
    if file == "-" and not (yes or dry_run):
        raise click.UsageError(
            "standard input can't be both the file and your answer: add --yes or --dry-run"
        )
    session().require_format("import", ("simple", "json"))
    name = "standard input" if file == "-" else file
    prefix_check = _DoublePrefixCheck(under or "")
    try:
        with Spool[Entry](scratch_dir) as spool:
            with progress(name) as report:
                found = read_entries(
                    prefix_check.sniff(_pieces(file, report)),
                    file_format or format_of(file),
                    ignores_metadata=ignore_metadata,
                    encoding=encoding,
                    nulls=nulls,
                    on_name=prefix_check.add,
                )
                if under:
                    found = ((joined(as_bytes(under), key), line, value) for key, line, value in found)
                entries = SortedEntries(found, as_bytes(prefix or ""), spool)
            if under:
                prefix_check.check(name, prefix or "")
            scope = (prefix or "") if prune else as_text(entries.common_prefix)
            with Job(
                scope, Mode.PRUNE if prune else Mode.IMPORT, scratch_dir, shows_values=shows_values
            ) as job:
                job.compare(DesiredState(0, entries.pairs()))
                job.show()
                if job.writes and not dry_run:
                    _write(job, entries, None if yes else f"Import {name} ({_tally(job)})?")
    except BadFileError as error:
        raise CommandFailedError(
            f"{name}, {error}. Nothing was written", exit_code=_EXIT_INVALID_INPUT
        ) from None
    except PermissionDeniedError as error:
        raise CommandFailedError(
            f"{error.text}. The import must read the whole prefix {scope!r}, and write the keys that differ."
            f" {error.advice}"
        ) from None
    _report(job, is_dry_run=dry_run)


class _DoublePrefixCheck:
    """Detects a file whose keys already begin with the --under prefix.

    An export of ``shop/`` has full keys such as ``shop/a``.  Importing it with ``--under shop`` would write
    ``shop/shop/a``, which is rarely intended.  An export is recognized by its layout or, if it was edited, by
    the fact that its top-level names exist as keys in the cluster.
    """

    def __init__(self, under: str) -> None:
        self._under = under
        self._stem = as_bytes(under).removeprefix(b"/").removesuffix(b"/")
        self._folder = self._stem if self._stem.endswith((b":", b".", b"-", b"_")) else self._stem + b"/"
        self._sampled_names: list[bytes] = []
        self._has_other_names = self._is_export = False

    def sniff(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        for number, piece in enumerate(pieces):
            self._is_export |= not number and begins_like_export(piece)
            yield piece

    def add(self, name: bytes) -> None:
        bare = name.removeprefix(b"/")
        # An export of `shop` also has the keys `shop` and `shopping`.
        self._has_other_names |= not bare.startswith(self._stem if self._is_export else self._folder)
        if bare.startswith(self._folder) and len(self._sampled_names) < _SAMPLED_NAMES:
            self._sampled_names.append(name)

    def check(self, file_name: str, prefix: str) -> None:
        """Refuse an export of the same prefix.  For any other file, only warn: it may be intended."""
        doubled = as_text(joined(as_bytes(self._under), self._stem))
        if not self._sampled_names or prefix.startswith(doubled):
            return
        text = (
            f"{file_name} has whole keys, as an export has, and --under moves them to {doubled}."
            " Leave out --under, or export with --nested"
        )
        if not self._has_other_names and session().run(self._is_mistake):
            text += f". If you mean it, add --prefix {doubled}"
            raise CommandFailedError(f"{text}. Nothing was written", exit_code=_EXIT_INVALID_INPUT)
        echo(f"Warning: {text}", err=True)

    async def _is_mistake(self, client: Client) -> bool:
        if await _has_any(client, self._sampled_names):
            return True
        # If the keys with the doubled prefix exist, the same import has run before.
        doubled = [joined(as_bytes(self._under), name) for name in self._sampled_names]
        return self._is_export and not await _has_any(client, doubled)


async def _has_any(client: Client, keys: list[bytes]) -> bool:
    with suppress(PermissionDeniedError):  # The user may be limited to the doubled prefix.
        for key in keys:
            if (await client.range(key, count_only=True)).count:
                return True
    return False


def _pieces(name: str, report: Callable[[int, int], None] | None) -> Iterator[bytes]:
    done_bytes = 0
    size_bytes = 0 if name == "-" else os.path.getsize(name)
    with click.open_file(name, "rb") as file:
        if file.isatty():
            say("Type the keys, and press Ctrl-D on an empty line to end them.")
        while piece := file.read(_PIECE_BYTES):
            yield piece
            done_bytes += len(piece)
            if report:
                report(done_bytes, max(size_bytes - done_bytes, 0))


def _write(job: Job, entries: SortedEntries, question: str | None) -> None:
    job.check_writable()
    if step := job.oversized_put():
        problem = f"the cluster refuses this value of {len(step.value)} bytes ({step.reason})"
        raise BadFileError(entries.line_of(step.key), problem)
    confirm(job, question)
    try:
        job.write(was_shown=True)
    except (KvClientError, CommandFailedError, KeyboardInterrupt):
        echo("Some keys may have been written. Repeat the import to write the rest.", err=True)
        raise


def _report(job: Job, *, is_dry_run: bool) -> None:
    skipped = job.counts.total() - job.writes - job.counts[Outcome.UNCHANGED]
    if is_dry_run:
        text = "This was a dry run"
    elif skipped:
        text = "Partly imported"
    else:
        text = "Imported" if job.writes else "Nothing to import"
    outcomes = {outcome: job.counts[outcome] for outcome in Outcome}
    print_result(
        f"{text}: {_tally(job)}.", from_revision=job.seen_revision, outcomes=outcomes, dry_run=is_dry_run
    )
    problem = f"the import is incomplete: see the keys shown as changed, refused or lease-ended ({skipped})"
    fail_on_problems(job, [problem] if skipped and not is_dry_run else [])


def _tally(job: Job) -> str:
    return tally(job, missing="added") or "the file has no keys"
