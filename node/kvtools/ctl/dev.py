"""dev: a cluster on this machine, with the console."""

import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.session import CommandFailedError, Session, session
from kvtools.ctl.ui import ui
from kvtools.output.stdout import echo

if TYPE_CHECKING:
    from kvtools.local import LocalCluster, Member

__all__ = ["dev"]

_USUAL_PORT = 2379
_POLL_S = 0.2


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

    kvctl prints the endpoints, and then the console's address.  If a member ends, kvctl says why, and the
    others go on.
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
            echo(f"{member.name} is process {member.pid}, and logs to {member.log_path}", err=True)
        if data_dir is None:
            echo("The data is deleted at the end.  Use --data-dir to keep it.", err=True)
        if cluster[0].port != _USUAL_PORT:
            echo(f"This cluster is not on the port {_USUAL_PORT}, so kvctl needs this line:", err=True)
        echo(f"export KVCTL_ENDPOINTS={','.join(cluster.endpoints)}")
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
        with _reporting_ends(cluster):
            context.invoke(ui, listen=listen, can_write=True, no_open=no_open, cluster_name="kvctl dev")


@contextmanager
def _reporting_ends(cluster: "LocalCluster") -> Iterator[None]:
    """Report each member that ends during the block."""
    stopped = threading.Event()

    def report() -> None:
        running = list(cluster)
        while running and not stopped.wait(_POLL_S):
            for member in [member for member in running if not member.is_running]:
                running.remove(member)
                echo(f"{_why_ended(member)}\n{_what_is_left(len(running), len(cluster))}", err=True)

    thread = threading.Thread(target=report, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


def _why_ended(member: "Member") -> str:
    code = member.returncode or 0
    if code < 0:
        name = {number.value: number.name for number in signal.Signals}.get(-code, f"signal {-code}")
        return f"{member.name} was killed by {name}.  Its log is {member.log_path}"
    if code == 0:
        return f"{member.name} was stopped by a signal, and has shut down.  Its log is {member.log_path}"
    last_line = member.log_tail.rstrip().rpartition("\n")[2]
    return f"{member.name} exited with status {code}.  Its log {member.log_path} ends with:\n  {last_line}"


def _what_is_left(running: int, size: int) -> str:
    count = f"Members that still run: {running} of {size}."
    purpose = "To bring it back" if 2 * running > size else "To get a working cluster"
    return f"{count}  {purpose}, start kvctl dev again.  Only --data-dir keeps the keys."
