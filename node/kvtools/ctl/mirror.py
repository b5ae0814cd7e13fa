"""make-mirror: copy keys to another cluster, and keep the copy up to date."""

import asyncio
from typing import Any, Final, get_args

import click
from kvclient._recipes.mirror import ExtraKeys, Mirror
from kvclient._services.client import Client
from kvclient.tokens import Credentials

from kvtools.ctl.commands import KvctlCommand
from kvtools.ctl.session import CommandFailedError, ask_password, session
from kvtools.ctl.unused import warn_of_lone_password
from kvtools.output.stdout import flush, write_line

__all__ = ["make_mirror"]

_REPORT_EVERY_S: Final = 30.0


@click.command("make-mirror", cls=KvctlCommand)
@click.argument("destination")
@click.option("--prefix", "key_prefix", default="", help="Copy only keys with this prefix.")
@click.option("--dest-prefix", default="", help="Replace --prefix with this in the copied keys.")
@click.option("--no-dest-prefix", is_flag=True, help="Remove --prefix from the copied keys.")
@click.option(
    "--rev", type=int, default=0, help="Copy only changes from this revision on.  0 means everything."
)
@click.option(
    "--max-txn-ops",
    type=click.IntRange(min=1),
    default=128,
    help="Maximum number of operations in a transaction.",
)
@click.option(
    "--extra-keys",
    type=click.Choice(get_args(ExtraKeys)),
    help="What to do at the start with keys that only the copy has.  [default: refuse; as etcdctl, keep]",
)
@click.option("--dest-cacert", help="CA certificates (PEM) to verify the destination with.")
@click.option("--dest-cert", help="Client certificate (PEM) for the destination.")
@click.option("--dest-key", help="Private key of --dest-cert (PEM).")
@click.option(
    "--dest-insecure-transport/--no-dest-insecure-transport",
    default=True,
    help="Connect without TLS to a destination without http:// or https://, unless you give TLS files.",
)
@click.option(
    "--dest-user", default="", metavar="NAME[:PASSWORD]", help="User to log in as at the destination."
)
@click.option("--dest-password", default="", metavar="PASSWORD", help="Password of --dest-user.")
def make_mirror(destination: str, **params: Any) -> None:
    """Copy all keys to the cluster at DESTINATION, and keep the copy up to date until you press Ctrl-C.

    kvctl prints the number of copied keys every 30 seconds.  Leases are not copied.
    """
    if params["no_dest_prefix"] and params["dest_prefix"]:
        raise click.UsageError("--dest-prefix and --no-dest-prefix can't be used together")
    warn_of_lone_password(params["dest_user"], params["dest_password"], "--dest-")
    replacement = params["dest_prefix"] or None
    if params["no_dest_prefix"]:
        replacement = ""

    async def copy(source: Client) -> None:
        async with _destination(destination, params) as target:
            try:
                mirror = Mirror(
                    source,
                    target,
                    key_prefix=params["key_prefix"],
                    destination_prefix=replacement,
                    start_revision=params["rev"],
                    max_operations=params["max_txn_ops"],
                    extra_keys=params["extra_keys"] or ("keep" if session().etcd_name else "refuse"),
                )
            except ValueError as error:
                raise click.UsageError(str(error)) from None
            reporting = asyncio.create_task(_report(mirror))
            try:
                await mirror.run()
            except ValueError as error:
                raise CommandFailedError(f"{error} with --extra-keys") from None
            finally:
                reporting.cancel()

    session().run(copy)


def _destination(endpoint: str, params: dict[str, Any]) -> Client:
    options = session()
    credentials = None
    if params["dest_user"]:
        name, separator, password = params["dest_user"].partition(":")
        if params["dest_password"]:
            name, password = params["dest_user"], params["dest_password"]
        elif not separator:
            password = ask_password("Destination Password: ")
        credentials = Credentials(name, password)
    try:
        tls = options.tls(
            params["dest_cacert"],
            params["dest_cert"],
            params["dest_key"],
            is_wanted=not params["dest_insecure_transport"],
        )
        return Client(endpoint, tls=tls, credentials=credentials, connecting=options.connecting())
    except ValueError as error:
        raise click.UsageError(str(error)) from None


async def _report(mirror: Mirror) -> None:
    while True:
        await asyncio.sleep(_REPORT_EVERY_S)
        write_line(str(mirror.copied))
        flush()
