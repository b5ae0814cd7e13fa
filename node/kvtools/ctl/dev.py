"""dev: a cluster on this machine, with the console."""

import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import click

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.session import CommandFailedError, Session, session
from kvtools.ctl.ui import ui

__all__ = ["dev"]

_USUAL_PORT = 2379


@click.command("dev", cls=KvctlCommand)
@click.option("--members", type=int, help="Number of members.  [default: 1, or as many as --data-dir has]")
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the data and the ports here for the next run.  [default: a temporary folder]",
)
@click.option("--port", type=int, help="Client port of the first member.  [default: 2379 if it is free]")
@click.option(
    "--listen",
    metavar="HOST:PORT",
    default="127.0.0.1:0",
    help="Address of the console.  [default: a free port on 127.0.0.1]",
)
@click.option("--no-open", is_flag=True, help="Don't open a browser.")
def dev(members: int | None, data_dir: Path | None, port: int | None, listen: str, no_open: bool) -> None:
    """Run a cluster on 127.0.0.1, with a console that can write, until you press Ctrl-C.

    kvctl prints the endpoints, and then the console's address.
    """
    from kvtools.local import LocalCluster

    if getattr(sys, "frozen", False):
        raise CommandFailedError("this program contains no member: install kvcluster, and run kvctl dev")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(
                LocalCluster(members, data_dir, port=port, preferred_port=_USUAL_PORT)
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        except (RuntimeError, TimeoutError) as error:
            raise CommandFailedError(str(error)) from None
        for member in cluster:
            click.echo(f"{member.name} is process {member.pid}, and logs to {member.log_path}", err=True)
        if data_dir is None:
            click.echo("The data is deleted at the end.  Use --data-dir to keep it.", err=True)
        if cluster[0].port != _USUAL_PORT:
            click.echo(f"This cluster is not on the port {_USUAL_PORT}, so kvctl needs this line:", err=True)
        click.echo(f"export KVCTL_ENDPOINTS={','.join(cluster.endpoints)}")
        # Endpoints and TLS files in the environment belong to another cluster.
        given = session()
        context = click.get_current_context()
        context.obj = Session(
            endpoints=tuple(cluster.endpoints),
            user=given.user,
            password=given.password,
            dial_timeout_s=given.dial_timeout_s,
            command_timeout_s=given.command_timeout_s,
        )
        context.invoke(ui, listen=listen, can_write=True, no_open=no_open, cluster_name="kvctl dev")
