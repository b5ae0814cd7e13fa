"""The options that every command takes."""

from typing import Any

import click
from kvclient._transport.endpoints import DEFAULT_ENDPOINT

from kvtools.ctl.session import Session
from kvtools.ctl.values import DURATION
from kvtools.output.formats import FORMATS

__all__ = ["global_options"]


def global_options(*, has_environment: bool) -> list[click.Option]:
    """Return the options that can be given before or after the command's name.

    Options after the name take precedence.  So only the options before it read the environment: otherwise a
    variable could override an option that was given before the name.
    """

    def option(*names: str, variable: str, **settings: Any) -> click.Option:
        environment = [f"KVCTL_{variable}", f"ETCDCTL_{variable}"] if has_environment else None
        return click.Option(
            list(names), envvar=environment, expose_value=False, callback=_remember, **settings
        )

    def text(*names: str, variable: str, metavar: str, help: str) -> click.Option:  # noqa: A002
        return option(*names, variable=variable, metavar=metavar, help=help)

    def flag(*names: str, variable: str, help: str) -> click.Option:  # noqa: A002
        # The default is None, so that a flag before the command's name isn't reset by its absence after it.
        return option(*names, variable=variable, is_flag=True, default=None, help=help)

    def duration(*names: str, variable: str, help: str) -> click.Option:  # noqa: A002
        return option(*names, variable=variable, type=DURATION, help=help)

    return [
        option(
            "--endpoints",
            variable="ENDPOINTS",
            multiple=True,
            metavar="URL[,URL...]",
            help=f"Members to connect to.  [default: {DEFAULT_ENDPOINT}]",
        ),
        text(
            "--user",
            variable="USER",
            metavar="NAME[:PASSWORD]",
            help="User to log in as.  kvctl asks for the password if you don't give one.",
        ),
        text("--password", variable="PASSWORD", metavar="PASSWORD", help="Password of --user."),
        text(
            "--cacert",
            "ca_file",
            variable="CACERT",
            metavar="FILE",
            help="CA certificates (PEM) to verify servers with.",
        ),
        text(
            "--cert",
            "cert_file",
            variable="CERT",
            metavar="FILE",
            help="Client certificate (PEM).",
        ),
        text("--key", "key_file", variable="KEY", metavar="FILE", help="Private key of --cert (PEM)."),
        flag(
            "--insecure-transport/--no-insecure-transport",
            variable="INSECURE_TRANSPORT",
            help="Use no TLS for endpoints without https://.  [default: yes, if there are no TLS files]",
        ),
        flag(
            "--insecure-skip-tls-verify/--no-insecure-skip-tls-verify",
            "skips_verification",
            variable="INSECURE_SKIP_TLS_VERIFY",
            help="Accept server certificates of any CA and for any host, but not expired ones."
            "  Use this only for tests.",
        ),
        duration(
            "--dial-timeout",
            "dial_timeout_s",
            variable="DIAL_TIMEOUT",
            help="Time limit for connecting to an endpoint.  [default: 2s]",
        ),
        duration(
            "--command-timeout",
            "command_timeout_s",
            variable="COMMAND_TIMEOUT",
            help="Time limit for a request to the cluster.  [default: 5s]",
        ),
        option(
            "--keepalive-time",
            "keepalive_s",
            variable="KEEPALIVE_TIME",
            type=DURATION,
            help="Time between pings on a connection that is in use.  [default: 10s]",
        ),
        option(
            "--keepalive-timeout",
            "keepalive_timeout_s",
            variable="KEEPALIVE_TIMEOUT",
            type=DURATION,
            help="Close the connection if a ping gets no answer in this time.  [default: 5s]",
        ),
        option(
            "--max-request-bytes",
            variable="MAX_REQUEST_BYTES",
            type=click.INT,
            help="Maximum size of a request in bytes.  0 means that only the servers limit it.",
        ),
        option(
            "--max-recv-bytes",
            variable="MAX_RECV_BYTES",
            type=click.INT,
            help="Maximum size of an answer in bytes.  0 means 2 GiB.",
        ),
        option(
            "-w",
            "--write-out",
            "-o",
            "--output",
            "write_out",
            variable="WRITE_OUT",
            type=click.Choice(FORMATS),
            help="Output format.  [default: simple; some commands print tables on a terminal]",
        ),
        flag("--hex/--no-hex", "is_hex", variable="HEX", help="Print keys, values and IDs in hexadecimal."),
        flag(
            "--debug/--no-debug",
            "is_debug",
            variable="DEBUG",
            help="Log what the client does to standard error.",
        ),
        text(
            "-d",
            "--discovery-srv",
            variable="DISCOVERY_SRV",
            metavar="DOMAIN",
            help="Not supported. Use --endpoints.",
        ),
        text(
            "--discovery-srv-name",
            variable="DISCOVERY_SRV_NAME",
            metavar="NAME",
            help="Not supported. Use --endpoints.",
        ),
        flag(
            "--insecure-discovery/--no-insecure-discovery",
            variable="INSECURE_DISCOVERY",
            help="No effect.",
        ),
    ]


def _remember(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    session = ctx.ensure_object(Session)
    if value not in (None, ()):
        setattr(session, param.name or "", value)
