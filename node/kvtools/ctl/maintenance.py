"""move-leader, defrag, alarm, options, help, version."""

import time
from pathlib import Path

import click
from kvclient._services.client import Client
from kvclient.errors import KvClientError
from kvnode import __version__
from kvnode.base.version import ETCD_VERSION

from kvtools.ctl.commands import KvctlCommand, LazyGroup
from kvtools.ctl.endpoint import chosen_endpoints, follow_state
from kvtools.ctl.options import global_options
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.unused import warn_of_options
from kvtools.ctl.values import HEX_ID
from kvtools.output.go_text import duration
from kvtools.output.printer import EndpointDefrag
from kvtools.output.stdout import echo

__all__ = ["alarm", "defrag", "help_", "move_leader", "options", "version"]


@click.command("move-leader", cls=KvctlCommand)
@click.argument("member_id", type=HEX_ID)
def move_leader(member_id: int) -> None:
    """Make the member MEMBER_ID the leader.  It must not be a learner or a reader.

    kvctl finds the current leader, no matter which endpoints you give.
    """

    async def move(client: Client) -> None:
        try:
            moved = await client.maintenance.move_leader(member_id)
        except KvClientError as error:
            if "bad leader transferee" in error.text:
                for member in (await client.cluster.list_members(is_linearizable=False)).members:
                    if member_id == member.ID and member.isReader:
                        raise CommandFailedError(f"{error.text}: a reader never leads") from error
            raise
        session().printer().leader_moved(moved.from_id, member_id, moved.response)

    session().run(move)


@click.command("defrag", cls=KvctlCommand)
@click.option("--cluster", is_flag=True, help="Defragment all members, not only --endpoints.")
@click.option(
    "--data-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Defragment the data directory of a stopped member instead.",
)
@click.option(
    "--wal-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="That member's --wal-dir, if it has one.",
)
def defrag(cluster: bool, data_dir: Path | None, wal_dir: Path | None) -> None:
    """Return unused disk space to the file system, one endpoint after the other."""
    if data_dir is not None:
        warn_of_options(["cluster"], "can't be used with --data-dir")
        _defragment_offline(data_dir, wal_dir)
        return
    warn_of_options(["wal_dir"], "needs --data-dir")

    async def run(client: Client) -> list[EndpointDefrag]:
        reports = []
        for endpoint in await chosen_endpoints(client, is_whole_cluster=cluster):
            started_s = time.monotonic()
            failure = ""
            try:
                await client.maintenance.defragment(endpoint)
            except KvClientError as error:
                failure = error.text
            reports.append(EndpointDefrag(endpoint, time.monotonic() - started_s, failure))
        return reports

    reports = session().run(run)
    session().printer().defragmented(reports)
    failed = [report for report in reports if report.error]
    for report in failed:
        took = duration(report.took_s)
        echo(f"Failed to defragment etcd member[{report.endpoint}]. took {took}. ({report.error})", err=True)
    if failed:
        raise CommandFailedError("")


def _defragment_offline(data_dir: Path, wal_dir: Path | None) -> None:
    from kvtools.offline import SnapshotFileError, defragment_directory

    started_s = time.monotonic()
    try:
        defragment_directory(data_dir, wal_dir=wal_dir)
    except SnapshotFileError as error:
        raise CommandFailedError(f"Failed to defragment directory[{data_dir}] ({error})") from None
    took = duration(time.monotonic() - started_s)
    echo(f"Finished defragmenting directory[{data_dir}]. took {took}")


alarm = LazyGroup("alarm", help="List alarms, or clear them.")


@alarm.command("list")
def alarm_list() -> None:
    """List the active alarms."""

    async def show(client: Client) -> None:
        session().printer(for_people="table").alarms(await client.maintenance.alarms())
        if (state := await follow_state(client)).fenced_by:
            echo(f"This cluster takes no writes: it was switched to {state.replaced_by}.", err=True)

    session().run(show)


@alarm.command("disarm")
@click.option("--fence", is_flag=True, help="Also let the source of a switchover take writes again.")
def alarm_disarm(fence: bool) -> None:
    """Clear all active alarms."""

    async def disarm(client: Client) -> None:
        from kvclient._services.follow import control
        from kvnode.pb import rpc_pb2
        from kvnode.pb.follow_pb2 import FollowRequest

        # Combines several responses, so it has no header.
        cleared = rpc_pb2.AlarmResponse()
        state = await follow_state(client)
        if fence and state.fenced_by:
            await control.step(
                client, FollowRequest(step=FollowRequest.RESUME_WRITES, switch_id=state.fenced_by)
            )
        active = await client.maintenance.alarms()
        for member_alarm in active.alarms:
            response = await client.maintenance.disarm(member_alarm)
            cleared.alarms.extend(response.alarms)
        session().printer().alarms(cleared)
        if fence and state.fenced_by:
            echo(f"This cluster takes writes again.  It had been switched to {state.replaced_by}.", err=True)

    session().run(disarm)


@click.command("options", cls=KvctlCommand)
def options() -> None:
    """Print the global options.  They work before and after a command's name."""
    ctx = click.get_current_context()
    formatter = ctx.make_formatter()
    records = [param.get_help_record(ctx) for param in global_options(has_environment=True)]
    formatter.write_dl([record for record in records if record is not None])
    echo(formatter.getvalue(), nl=False)


@click.command("help", cls=KvctlCommand)
@click.argument("names", metavar="[COMMAND...]", nargs=-1)
def help_(names: tuple[str, ...]) -> None:
    """Print the help of a command, or of kvctl.

    \b
      kvctl help member add
    """
    ctx = click.get_current_context().find_root()
    for name in names:
        if isinstance(ctx.command, click.Group):
            found, command, _ = ctx.command.resolve_command(ctx, [name])
            if command is not None:
                ctx = click.Context(command, parent=ctx, info_name=found)
    echo(ctx.get_help())


@click.command("version", cls=KvctlCommand)
def version() -> None:
    """Print the versions of kvctl and of the API that it uses."""
    name = session().etcd_name
    echo(f"{name or 'kvctl'} version: {ETCD_VERSION if name else __version__}\nAPI version: 3.6")
