"""backup undelete."""

from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING

import click
from kvclient.client import Client
from kvclient.keys import as_bytes

from kvtools.ctl.app import KvctlCommand
from kvtools.ctl.archive_options import SCRATCH, print_result, with_archive, with_point
from kvtools.ctl.session import session
from kvtools.ctl.snapshot import progress

if TYPE_CHECKING:
    from kvtools.backup.archive import Archive
    from kvtools.backup.catalog import Point

__all__ = ["undelete"]


@click.command("undelete", cls=KvctlCommand)
@with_archive
@with_point
@click.argument("prefix")
@click.option("--apply", "applies", is_flag=True, help="Write the keys.  Without this, it is a dry run.")
@click.option("--overwrite", is_flag=True, help="Also put back the old values of keys that exist.")
@click.option("--values", "shows_values", is_flag=True, help="Print the old values too.")
@SCRATCH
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
            print_result(f"{outcome:<12}{text}", outcome=outcome, **encoded)

    session().run(work)
    written = counts[Outcome.MISSING] + counts[Outcome.OVERWRITTEN]
    summary = f"{written} of the {len(pairs)} keys of revision {revision}"
    text = f"Put back {summary}." if applies else f"This was a dry run. --apply would put back {summary}."
    if not written and point.revision is None and point.time_ms is None:
        text += " That is the archive's latest state. To go back before a deletion, add --time or --revision."
    print_result(text, revision=revision, keys=len(pairs), put_back=written, dry_run=not applies)
