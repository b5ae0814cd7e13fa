"""auth enable, disable, status."""

from kvclient._services.client import Client
from kvclient.errors import KvClientError

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.session import session
from kvtools.output.printer import AnswerView
from kvtools.output.stdout import write_line

__all__ = ["auth"]

auth = LazyGroup("auth", help="Turn authentication on or off.")

_NO_ROOT_ROLE = "etcdserver: root user does not have root role"
_ROOT = "root"


@auth.command("enable")
def enable() -> None:
    """Turn authentication on.

    The user root must exist.  If it lacks the role root, this command grants it.
    """

    async def turn_on(client: Client) -> None:
        try:
            await client.auth.enable()
        except KvClientError as error:
            if error.text != _NO_ROOT_ROLE:
                raise
            if _ROOT not in (await client.auth.roles()).roles:
                await client.auth.add_role(_ROOT)
            await client.auth.grant_role(_ROOT, _ROOT)
            await client.auth.enable()

    session().run(turn_on)
    write_line("Authentication Enabled")


@auth.command("disable")
def disable() -> None:
    """Turn authentication off.  Users and roles are kept."""
    session().run(lambda client: client.auth.disable())
    write_line("Authentication Disabled")


@auth.command("status")
def status() -> None:
    """Show whether authentication is on."""
    response = session().run(lambda client: client.auth.status())
    enabled = "true" if response.enabled else "false"
    revision = str(response.authRevision)
    view = AnswerView(
        text=f"Authentication Status: {enabled}\nAuthRevision: {revision}",
        fields=[("Enabled", f" {enabled}"), ("AuthRevision", f" {revision}")],
    )
    session().printer().answer(response, view)
