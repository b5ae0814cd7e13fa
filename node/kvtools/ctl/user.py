"""user add, delete, get, list, passwd, grant-role, revoke-role."""

from typing import Final

import click
from kvclient._services.client import Client

from kvtools.ctl.commands import LazyGroup
from kvtools.ctl.role import role_view
from kvtools.ctl.session import CommandFailedError, ask_password, session, warn
from kvtools.ctl.stdin import read_line, remaining_lines
from kvtools.output.go_text import quoted
from kvtools.output.printer import AnswerView
from kvtools.output.stdout import write_line

__all__ = ["user"]

_EXIT_BAD_ARGUMENTS: Final = 128

user = LazyGroup("user", help="Manage users, their passwords and roles.")

_interactive_option = click.option(
    "--interactive/--no-interactive",
    default=True,
    help="Ask for the password at the terminal, or read it from standard input.",
)


@user.command("add")
@click.argument("name")
@_interactive_option
@click.option("--new-user-password", default="", metavar="PASSWORD", help="Password of the new user.")
@click.option("--no-password", is_flag=True, help="Create a user who can log in only with a certificate.")
def add(name: str, interactive: bool, new_user_password: str, no_password: bool) -> None:
    """Create the user NAME.  You can give the password as NAME:PASSWORD."""
    password: str | None = None
    if new_user_password and no_password:
        warn("--new-user-password is ignored: it can't be used with --no-password")
    elif new_user_password:
        password = new_user_password
    elif not no_password:
        first, separator, rest = name.partition(":")
        if separator:
            if not first:
                raise click.UsageError("empty user name is not allowed")
            if not rest:
                raise click.UsageError("empty password; a user without one needs --no-password")
            name, password = first, rest
        else:
            password = _new_password(name, is_interactive=interactive)
    response = session().run(lambda client: client.auth.add_user(name, password))
    session().printer().answer(response, AnswerView(text=f"User {name} created"))


@user.command("delete")
@click.argument("name")
def delete(name: str) -> None:
    """Delete a user."""
    response = session().run(lambda client: client.auth.delete_user(name))
    session().printer().answer(response, AnswerView(text=f"User {name} deleted"))


@user.command("get")
@click.argument("name")
@click.option("--detail", is_flag=True, help="Also show the permissions of each role.")
def get(name: str, detail: bool) -> None:
    """Show a user's roles."""

    async def show(client: Client) -> None:
        response = await client.auth.user(name)
        printer = session().printer()
        if not detail:
            roles = "".join(f" {role}" for role in response.roles)
            fields = [("Roles", "".join(f" {quoted(role)}" for role in response.roles))]
            printer.answer(response, AnswerView(text=f"User: {name}\nRoles:{roles}", fields=fields))
            return
        write_line(f"User: {name}")
        for role_name in response.roles:
            write_line("")
            role = await client.auth.role(role_name)
            printer.answer(role, role_view(role_name, role))

    session().run(show)


@user.command("list")
def list_users() -> None:
    """List all users."""
    response = session().run(lambda client: client.auth.users())
    view = AnswerView(
        text="\n".join(response.users),
        fields=[("Users", "".join(f" {quoted(name)}" for name in response.users))],
    )
    session().printer().answer(response, view)


@user.command("passwd")
@click.argument("name")
@_interactive_option
def passwd(name: str, interactive: bool) -> None:
    """Change a user's password."""
    password = _new_password(name, is_interactive=interactive)
    response = session().run(lambda client: client.auth.change_password(name, password))
    session().printer().answer(response, AnswerView(text="Password updated"))


@user.command("grant-role")
@click.argument("name")
@click.argument("role")
def grant_role(name: str, role: str) -> None:
    """Grant a role to a user."""
    response = session().run(lambda client: client.auth.grant_role(name, role))
    session().printer().answer(response, AnswerView(text=f"Role {role} is granted to user {name}"))


@user.command("revoke-role")
@click.argument("name")
@click.argument("role")
def revoke_role(name: str, role: str) -> None:
    """Revoke a role from a user."""
    response = session().run(lambda client: client.auth.revoke_role(name, role))
    session().printer().answer(response, AnswerView(text=f"Role {role} is revoked from user {name}"))


def _password_from_stdin() -> str:
    password = read_line()
    if not password:
        raise ValueError("empty password on standard input")
    if password.encode(errors="replace").decode() != password:
        raise ValueError("the password on standard input is not UTF-8")
    # Scripts often send the password twice, as the terminal asks for it.
    if any(line != password for line in remaining_lines()):
        warn("standard input has several lines, and only the first is the password")
    return password


def _new_password(name: str, *, is_interactive: bool) -> str:
    """Read a password: a line of standard input, or two matching entries at the terminal."""
    if not is_interactive:
        try:
            return _password_from_stdin()
        except ValueError as error:
            raise CommandFailedError(str(error), exit_code=_EXIT_BAD_ARGUMENTS) from None
    password = ask_password(f"Password of {name}: ", exit_code=_EXIT_BAD_ARGUMENTS)
    if not password:
        raise CommandFailedError("empty password", exit_code=_EXIT_BAD_ARGUMENTS)
    again = ask_password(f"Type password of {name} again for confirmation: ", exit_code=_EXIT_BAD_ARGUMENTS)
    if password != again:
        raise CommandFailedError("given passwords are different", exit_code=_EXIT_BAD_ARGUMENTS)
    return password
