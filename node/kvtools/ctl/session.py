"""The values of the global options, and the client and printer created from them."""

import os
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, TypeVar

import click
from kvclient._transport.endpoints import DEFAULT_ENDPOINT, parse_endpoint, refuse_logins

from kvtools.output.stdout import echo

if TYPE_CHECKING:
    from kvclient._services.client import Client
    from kvclient._transport.connection import ConnectionOptions
    from kvclient._transport.environment import Access
    from kvclient.errors import KvClientError
    from kvclient.tls import TlsConfig
    from kvclient.tokens import Credentials

    from kvtools.backup.archive import Archive
    from kvtools.output.printer import Printer

__all__ = [
    "EXIT_BAD_FEATURE",
    "CommandFailedError",
    "Session",
    "ask_password",
    "describe",
    "say",
    "session",
    "warn",
]

T = TypeVar("T")

#: etcdctl's exit code for something that it doesn't support.
EXIT_BAD_FEATURE: Final = 4
_DEFAULT_TIMEOUT_S = 5.0


class CommandFailedError(Exception):
    """The command failed; ``text`` is the whole error line."""

    def __init__(self, text: str, *, exit_code: int = 1) -> None:
        super().__init__(text)
        self.exit_code = exit_code


@dataclass(slots=True, kw_only=True)
class Session:
    """The global options.  Options after the command's name override those before it."""

    endpoints: tuple[str, ...] = ()
    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None
    user: str | None = None
    password: str | None = None
    insecure_transport: bool | None = None
    skips_verification: bool = False
    dial_timeout_s: float = 2.0
    command_timeout_s: float | None = None
    keepalive_s: float = 10.0
    keepalive_timeout_s: float = 5.0
    max_request_bytes: int = 0
    max_recv_bytes: int = 0
    write_out: str | None = None
    is_hex: bool = False
    is_debug: bool = False
    discovery_srv: str | None = None
    discovery_srv_name: str | None = None
    insecure_discovery: bool | None = None
    #: "etcdctl" or "etcdutl" if kvctl was called by that name.  It then mimics their output and files.
    etcd_name: str = ""
    #: If set, commands use this archive, whatever their URL is.
    archive: "Archive | None" = None
    #: The options as they were before the mounted Secret filled them in.
    _given: "Access | None" = None

    @property
    def endpoint_list(self) -> list[str]:
        """All endpoints, whether they were separated by commas or given in repeated options."""
        texts = self.endpoints or (DEFAULT_ENDPOINT,)
        return [part.strip() for text in texts for part in text.split(",") if part.strip()]

    @property
    def cluster_name(self) -> str:
        """What people call the cluster.  Empty if only its endpoints are known."""
        return ""

    @property
    def is_plain(self) -> bool:
        """Whether the output format is simple, which allows extra lines for people."""
        return (self.write_out or "simple") == "simple"

    def require_format(self, command: str, formats: tuple[str, ...]) -> None:
        """Fail if ``--write-out`` names a format that is not in ``formats``."""
        if self.write_out not in (None, *formats):
            text = f"kvctl {command} has only the output formats {', '.join(formats[:-1])} and {formats[-1]}"
            raise CommandFailedError(text, exit_code=EXIT_BAD_FEATURE)

    def refuse_login_in_endpoints(self) -> None:
        """Call this before showing endpoints that no client has parsed yet."""
        try:
            refuse_logins(part for text in self.endpoints for part in text.split(","))
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def client(self) -> "Client":
        """Return a client for the endpoints in the options.

        Missing options are filled in from the mounted Secret, and the client then picks up changes to it.

        Raises:
            click.UsageError: An endpoint or a TLS option is wrong.
        """
        from kvclient._transport.environment import FollowedSecret, refuse_empty_variables

        from kvtools.ctl.member_pod import leaves_own_cluster

        given = self._given = self._given or self._access()
        try:
            if not self.etcd_name:
                refuse_empty_variables()
            access = given if leaves_own_cluster(list(given.endpoints)) else given.with_secret()
            self.endpoints = tuple(access.endpoints)
            self.user = access.user
            self.password = access.password or self.password
            self.ca_file = access.ca_file
            self.cert_file = access.cert_file
            self.key_file = access.key_file
            client = self.client_of(*self.endpoint_list)
            if access != given:
                # A password that was typed at the prompt counts like one in the options.
                typed = None if access.password else self.password
                FollowedSecret(replace(given, password=given.password or typed)).attach(client)
        except ValueError as error:
            raise click.UsageError(str(error)) from None
        return client

    def default_to(self, credentials: "Credentials") -> None:
        """Log in with these credentials, unless the options or the mounted Secret name a user."""
        self.client()
        if not self.user and self._given is not None:
            self._given = replace(self._given, user=credentials.user, password=credentials.password)

    def _access(self) -> "Access":
        from kvclient._transport.environment import Access

        return Access(
            endpoints=self.endpoint_list if self.endpoints else (),
            user=self.user,
            password=self.password,
            ca_file=self.ca_file,
            cert_file=self.cert_file,
            key_file=self.key_file,
            skips_verification=self.skips_verification,
            wants_tls=self.insecure_transport is False,
        )

    def client_of(self, *endpoints: str) -> "Client":
        """Return a client for these endpoints, with the other options applied.

        Raises:
            click.UsageError: An endpoint or a TLS option is wrong.
        """
        from kvclient._services.client import Client

        if self.discovery_srv:
            raise click.UsageError("--discovery-srv is not supported: use --endpoints")
        if self.user and not self.password and ":" not in self.user:
            self.password = ask_password("Password: ")
        access = self._access()
        try:
            return Client(
                endpoints,
                tls=access.tls(),
                credentials=access.credentials(),
                timeout_s=_DEFAULT_TIMEOUT_S if self.command_timeout_s is None else self.command_timeout_s,
                connecting=self.connecting_to_members(),
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from None

    def tls(
        self,
        ca_file: str | None,
        cert_file: str | None,
        key_file: str | None,
        *,
        is_wanted: bool = False,
    ) -> "TlsConfig | None":
        """Return the TLS configuration, or None for no TLS; ``is_wanted`` turns TLS on even without files.

        Raises:
            ValueError: Only one of certificate and key is given.
        """
        files = replace(
            self._access(), ca_file=ca_file or None, cert_file=cert_file or None, key_file=key_file or None
        )
        return replace(files, wants_tls=is_wanted).tls()

    def credentials(self) -> "Credentials | None":
        """Return the user and password that clients log in with."""
        return self._access().credentials()

    def connecting(self) -> "ConnectionOptions":
        """Return the connection options."""
        from kvclient._transport.connection import ConnectionOptions

        return ConnectionOptions(
            dial_timeout_s=self.dial_timeout_s,
            waits_for_start=True,
            keepalive_s=self.keepalive_s,
            keepalive_timeout_s=self.keepalive_timeout_s,
            max_send_bytes=self.max_request_bytes,
            max_receive_bytes=self.max_recv_bytes,
        )

    def connecting_to_members(self) -> "ConnectionOptions":
        """Return the options for this cluster's endpoints, which include those that its members advertise."""
        return self.connecting()

    def fetch(self, endpoint: str, path: str) -> bytes:
        """Return a page of an endpoint, such as ``/metrics``.  This blocks.

        Raises:
            OSError: The endpoint can't be reached, or doesn't have the page.
            ValueError: The endpoint or a TLS option is wrong.
        """
        from kvtools.ctl.pages import fetch

        tls = self._access().tls()
        return fetch(
            parse_endpoint(endpoint, has_tls=tls is not None), path, tls, self.connecting_to_members().tunnel
        )

    def run(self, work: "Callable[[Client], Awaitable[T]]") -> T:
        """Run ``work`` with a client, and close the client afterwards."""
        from kvtools.ctl.event_loop import runner

        if self.is_debug:
            self._log_everything()
        else:
            # kvctl reports errors itself, so grpc must not log them as well.
            os.environ.setdefault("GRPC_VERBOSITY", "NONE")

        # Not the task's result: before Python 3.11.8 and 3.12.2, the runner calls `repr` on that.
        results: list[T] = []

        async def with_client() -> None:
            async with self.client() as client:
                results.append(await work(client))

        with runner() as loop:
            loop.run(with_client())
        return results[0]

    def _log_everything(self) -> None:
        import logging

        logging.basicConfig(level=logging.DEBUG, stream=sys.stderr)
        # Like etcdctl's --debug, print the effective options, but never the password.  --user may contain it.
        self.refuse_login_in_endpoints()
        redacted = replace(self, user=self.user and self.user.partition(":")[0])
        for name in self.__slots__:
            if name not in ("password", "_given"):
                echo(f"{name}={getattr(redacted, name)}", err=True)

    def printer(self, *, for_people: str = "simple") -> "Printer":
        """Return the printer for ``--write-out``.

        Without that option, the format is ``for_people`` on a terminal, and simple elsewhere.
        """
        from kvtools.output.formats import printer_for
        from kvtools.output.stdout import is_terminal

        # Under etcdctl's name, never switch to tables: scripts also get a terminal, with `docker exec -t`.
        may_choose = self.write_out is None and not self.etcd_name
        if may_choose and for_people == "table" and is_terminal() and not self.is_hex:
            from kvtools.output.table import TablePrinter

            return TablePrinter(fits_window=True)
        return printer_for(self.write_out or "simple", is_hex=self.is_hex)


def say(text: str) -> None:
    """Print a hint on standard error, but only if that is a terminal."""
    if sys.stderr.isatty():
        echo(text, err=True)


def warn(text: str) -> None:
    echo(f"Warning: {text}.", err=True)


def ask_password(prompt: str, *, exit_code: int = 1) -> str:
    """Prompt for a password at the terminal, without echo.

    Raises:
        CommandFailedError: Standard input is not a terminal, or has ended.
    """
    import getpass

    if not sys.stdin.isatty():
        raise CommandFailedError(
            "failed to ask password: standard input is not a terminal", exit_code=exit_code
        )
    try:
        return getpass.getpass(prompt)
    except EOFError:
        raise CommandFailedError("failed to ask password: end of input", exit_code=exit_code) from None


def describe(error: "KvClientError") -> str:
    """Return the error line for a failed call."""
    unclear = "; the request may still have been applied" if error.is_maybe_applied else ""
    return f"{error}{unclear}"


def session() -> Session:
    """Return the session of the running command."""
    found = click.get_current_context().find_object(Session)
    if found is None:
        raise RuntimeError("no command runs")
    return found
