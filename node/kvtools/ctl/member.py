"""member list, add, remove, update, promote."""

from typing import TYPE_CHECKING

import click
from kvclient._services.client import Client
from kvclient.errors import KvClientError

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.values import HEX_ID
from kvtools.output.printer import AnswerView

if TYPE_CHECKING:
    from kvnode.pb import rpc_pb2

    from kvtools.output.printer import AnyResponse

__all__ = ["member"]

member = LazyGroup("member", help="List, add, remove, update and promote members.")


@member.command("list")
@click.option(
    "--consistency",
    type=click.Choice(["l", "s"]),
    default="l",
    help="l: linearizable; s: serializable, which works without a quorum but may be outdated.",
)
def list_members(consistency: str) -> None:
    """List all members."""
    response = session().run(lambda client: client.cluster.list_members(is_linearizable=consistency == "l"))
    session().printer(for_people="table").members(response)


@member.command("add")
@click.argument("name")
@click.option(
    "--peer-urls", required=True, metavar="URL[,URL...]", help="URLs at which other members will reach it."
)
@click.option("--learner", is_flag=True, help="Add it as a learner: it receives all data but doesn't vote.")
@click.option("--reader", is_flag=True, help="Add it as a reader: it serves all requests but never votes.")
@click.option(
    "--skip-delay",
    is_flag=True,
    help="Add the first reader now, even if the members have not run for their --feature-level-delay yet.",
)
def add(name: str, peer_urls: str, learner: bool, reader: bool, skip_delay: bool) -> None:
    """Add a member, and print the settings to start it with."""
    urls = _urls(peer_urls)
    if learner and reader:
        raise click.UsageError("a member is either a --learner or a --reader")
    if skip_delay and not reader:
        raise click.UsageError("--skip-delay needs --reader")
    if reader:
        response = session().run(lambda client: _add_reader(client, urls, skip_delay=skip_delay))
    else:
        response = session().run(lambda client: client.cluster.add_member(urls, is_learner=learner))
    session().printer().member_added(name, response)


@member.command("remove")
@click.argument("member_id", type=HEX_ID)
def remove(member_id: int) -> None:
    """Remove a member.  It can't come back with the same ID."""
    response = session().run(lambda client: client.cluster.remove_member(member_id))
    _print_change(member_id, "removed from", response)


@member.command("update")
@click.argument("member_id", type=HEX_ID)
@click.option(
    "--peer-urls", required=True, metavar="URL[,URL...]", help="URLs at which other members can reach it now."
)
def update(member_id: int, peer_urls: str) -> None:
    """Change a member's peer URLs."""
    urls = _urls(peer_urls)
    response = session().run(lambda client: client.cluster.update_member(member_id, urls))
    _print_change(member_id, "updated in", response)


@member.command("promote")
@click.argument("member_id", type=HEX_ID)
def promote(member_id: int) -> None:
    """Promote a learner to a voting member."""
    response = session().run(lambda client: client.cluster.promote_member(member_id))
    _print_change(member_id, "promoted in", response)


async def _add_reader(client: Client, urls: list[str], *, skip_delay: bool) -> "rpc_pb2.MemberAddResponse":
    try:
        return await client.cluster.add_reader(urls, skip_delay=skip_delay)
    except KvClientError as error:
        if "--feature-level-delay" not in error.text:
            raise
        raise CommandFailedError(
            f"{error.text}\nTo raise the feature level now, repeat the command with --skip-delay."
        ) from error


def _print_change(member_id: int, what: str, response: "AnyResponse") -> None:
    text = f"Member {member_id:>16x} {what} cluster {response.header.cluster_id:>16x}"
    session().printer().answer(response, AnswerView(text=text))


def _urls(text: str) -> list[str]:
    urls = [url.strip() for url in text.split(",") if url.strip()]
    if not urls:
        raise click.UsageError("--peer-urls has no URL")
    return urls
