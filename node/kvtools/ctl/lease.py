"""lease grant, revoke, timetolive, list, keep-alive."""

from collections.abc import Iterator
from contextlib import aclosing, contextmanager
from typing import Final

import click
from kvclient._services.client import Client
from kvclient.errors import KvClientError, LeaseNotFoundError

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.session import CommandFailedError, describe, session
from kvtools.ctl.values import LEASE_ID
from kvtools.output.printer import AnswerView
from kvtools.output.stdout import flush, write_line

__all__ = ["lease"]

_EXIT_BAD_CONNECTION: Final = 2

lease = LazyGroup("lease", help="Grant, renew, list and revoke leases.")


@lease.command("grant")
@click.argument("ttl", type=click.INT)
@click.option(
    "--id", "lease_id", type=LEASE_ID, default=0, help="ID for the lease.  [default: the server chooses one]"
)
def grant(ttl: int, lease_id: int) -> None:
    """Create a lease that expires after TTL seconds unless it is renewed."""
    with _failing("failed to grant lease"):
        response = session().run(lambda client: client.lease.grant(ttl, lease_id=lease_id))
    session().printer().lease_granted(response)


@lease.command("revoke")
@click.argument("lease_id", type=LEASE_ID)
def revoke(lease_id: int) -> None:
    """Revoke a lease and delete its keys."""
    with _failing("failed to revoke lease"):
        response = session().run(lambda client: client.lease.revoke(lease_id))
    session().printer().answer(response, AnswerView(text=f"lease {lease_id:016x} revoked"))


@lease.command("timetolive")
@click.argument("lease_id", type=LEASE_ID)
@click.option("--keys", is_flag=True, help="Also show the lease's keys.")
def timetolive(lease_id: int, keys: bool) -> None:
    """Show how long a lease has left."""
    with _failing(exit_code=_EXIT_BAD_CONNECTION):
        response = session().run(lambda client: client.lease.time_to_live(lease_id, keys=keys))
    session().printer().lease_time_to_live(response, with_keys=keys)


@lease.command("list")
def list_leases() -> None:
    """List all leases."""
    with _failing(exit_code=_EXIT_BAD_CONNECTION):
        response = session().run(lambda client: client.lease.list())
    session().printer().leases(response)


@lease.command("keep-alive")
@click.argument("lease_id", type=LEASE_ID)
@click.option("--once", is_flag=True, help="Renew the lease once, then exit.")
def keep_alive(lease_id: int, once: bool) -> None:
    """Keep renewing a lease until you press Ctrl-C."""

    async def renew(client: Client) -> None:
        printer = session().printer()
        async with aclosing(client.lease.keep_alive(lease_id)) as renewals:
            async for response in renewals:
                printer.lease_renewed(response)
                flush()
                if once:
                    return

    with _failing(exit_code=_EXIT_BAD_CONNECTION):
        try:
            session().run(renew)
        except LeaseNotFoundError:
            if once:
                raise
            # The command runs until the lease ends, so this isn't an error.
            if session().is_plain:
                write_line(f"lease {lease_id:016x} expired or revoked.")


@contextmanager
def _failing(what: str = "", *, exit_code: int = 1) -> Iterator[None]:
    """Turn a client error into a command error with etcdctl's prefix and exit code."""
    try:
        yield
    except KvClientError as error:
        text = f"{what} ({describe(error)})" if what else describe(error)
        raise CommandFailedError(text, exit_code=exit_code) from None
