"""status: a cluster on one screen."""

import json
import time

import click
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import write_line

from kvoperator.plugin.commands import with_context
from kvoperator.plugin.facts import collect
from kvoperator.plugin.options import CLUSTER_ARGUMENT
from kvoperator.plugin.screen import lines_of
from kvoperator.plugin.session import plugin_session

__all__ = ["status"]


@click.command("status")
@CLUSTER_ARGUMENT
@click.option(
    "-o",
    "--output",
    "-w",
    "--write-out",
    "output",
    type=click.Choice(("simple", "json")),
    help="Output format.",
)
def status(name: str | None, output: str | None) -> None:
    """Show members, certificates, backups, users, what the cluster would survive, and what is wrong.

    The exit code is 1 if the cluster doesn't serve, or if that is unknown. For more about each member, use
    `endpoint status`.
    """
    session = plugin_session()
    session.choose(name)
    facts = collect(session)
    for problem in facts["problems"]:
        problem["advice"] = with_context(problem["advice"])
    is_json = (output or session.write_out) == "json"
    write_line(json.dumps(facts, indent=2) if is_json else "\n".join(lines_of(facts, time.time())))
    if not facts["serves"]:
        raise CommandFailedError("")
