"""top: who loads the cluster."""

import asyncio
import json
import os
from dataclasses import asdict
from typing import Final

import click
from kvclient._services.client import Client

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.top_screen import Screen
from kvtools.ctl.values import DURATION
from kvtools.load.report import ORDERS, Report
from kvtools.load.survey import survey
from kvtools.output.stdout import flush, is_terminal, write_line

__all__ = ["top"]

_ROWS: Final = 10
_INTERVAL_S: Final = 2.0
_MIN_INTERVAL_S: Final = 0.1


@click.command("top", cls=KvctlCommand)
@click.argument("prefix", default="")
@click.option("--once", is_flag=True, help="Print one report.  This is the default for pipes and JSON.")
@click.option("--interval", "interval_s", type=DURATION, help="Time between reports.  [default: 2s]")
@click.option(
    "--limit", type=click.IntRange(1, 1000), help="Rows of each table.  [default: 10, or what fits]"
)
@click.option(
    "--sort", type=click.Choice(list(ORDERS)), default="cost", help="Order of the clients and prefixes."
)
def top(prefix: str, once: bool, interval_s: float | None, limit: int | None, sort: str) -> None:
    """Show the heaviest clients and prefixes of the whole cluster, its growth, and the fullest quotas.

    With a PREFIX, it also shows the heaviest folders and keys in it.

    On a terminal, it runs until you press q.  A single report has the exit code 1 if a member's figures or
    the quotas are missing.  Only root sees other users.
    """
    write_out = session().write_out
    session().require_format("top", ("simple", "table", "json"))
    if once and interval_s is not None:
        raise click.UsageError("give either --once or --interval")
    if interval_s is not None and interval_s < _MIN_INTERVAL_S:
        raise click.UsageError("--interval must be at least 100ms")
    screen = Screen()
    is_live = is_terminal() and screen.can_redraw and write_out != "json" and not once
    show = _print_json if write_out == "json" else screen.print

    async def run(client: Client) -> None:
        async def ask(after_s: float = interval_s or _INTERVAL_S) -> Report:
            await asyncio.sleep(after_s)
            return await survey(
                client, limit or (screen.rows if is_live else _ROWS), sort, os.fsencode(prefix)
            )

        report = await ask(0)
        if report.error:
            raise CommandFailedError(report.error)
        if is_live:
            return await screen.follow(report, ask)
        show(report)
        while interval_s:
            show(await ask())
        if not report.is_complete:
            missing = [member.name for member in report.members if member.state != "counted"]
            raise CommandFailedError(f"the report lacks {', '.join(missing) or 'the quotas'}")
        return None

    session().run(run)


def _print_json(report: Report) -> None:
    write_line(json.dumps({"is_complete": report.is_complete, **asdict(report)}))
    flush()
