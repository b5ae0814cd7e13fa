"""Fast paths for what probes and scripts run every few seconds: ``etcdctl endpoint health``, and ``get KEY``.

Importing grpc, protobuf, asyncio and click is most of their cost.  This module needs none of them.  It
handles only a healthy endpoint, a health check that times out, and a small value.  In every other case, the
full command runs.

The numbers passed to `fields` are field numbers in etcd's protobuf messages.
"""

import os
import re
import socket
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kvtools.ctl.plain_grpc import PlainGrpc, fields
from kvtools.output.go_text import duration
from kvtools.output.stdout import flush, for_stderr, write_bytes, write_line

__all__ = ["get", "probe"]

_VALUE_OPTIONS = (
    "endpoints",
    "user",
    "password",
    "cacert",
    "cert",
    "key",
    "dial-timeout",
    "command-timeout",
    "write-out",
)
_FLAGS = ("cluster", "insecure-skip-tls-verify")
# Short, because after a timeout the full command still has to run and try the other members.
_GET_TIMEOUTS = {"dial-timeout": "250ms", "command-timeout": "250ms"}

Options = dict[str, str]


def probe(arguments: Sequence[str]) -> int | None:
    """Run ``endpoint health``, and return the exit status.

    Return None, without printing anything, if the full command must run.
    """
    endpoints: list[str] = []
    try:
        words, options = _parsed(arguments, _VALUE_OPTIONS, _FLAGS)
        if words != ["endpoint", "health"]:
            return None
        endpoints = options.get("endpoints", "127.0.0.1:2379").split(",")
        if options.get("cluster") == "true":
            with _connected(endpoints[0], options) as member:
                members = fields(member.call("Cluster/MemberList"), 2)
            endpoints = [url.decode() for message in members for url in fields(message, 4)]
        times = {endpoint: _check_health(endpoint, options) for endpoint in endpoints}
    except TimeoutError:
        if len(endpoints) > 1 or options.get("write-out") == "json":
            return None
        failure = "is unhealthy: failed to commit proposal: context deadline exceeded"
        sys.stderr.write(for_stderr(f"{endpoints[0]} {failure}\nError: unhealthy cluster\n"))
        return 1
    except (OSError, ValueError, LookupError, OverflowError):
        return None
    if options.get("write-out") == "json":
        reports = (f'{{"endpoint":"{name}","health":true,"took":"{took}"}}' for name, took in times.items())
        write_line(f"[{','.join(reports)}]")
    else:
        for name, took in times.items():
            write_line(f"{name} is healthy: successfully committed proposal: took = {took}")
    flush()
    return 0


def get(arguments: Sequence[str]) -> int | None:
    """Run ``get KEY``, and return like `probe`.

    Passwords are not supported, because a fallback to the full command would log in a second time.
    """
    try:
        (command, key), options = _parsed(
            arguments, ("endpoints", "cacert", "cert", "key"), ("print-value-only",)
        )
        endpoints = options.get("endpoints", "127.0.0.1:2379").split(",")
        schemes = {_endpoint(endpoint)[0] for endpoint in endpoints}
        if command != "get" or ("http" in schemes and options.keys() & {"cacert", "cert", "key"}):
            return None
        with _connected(endpoints[0], options | _GET_TIMEOUTS) as member:
            pairs = fields(member.call("KV/Range", key.encode()), 2)
        values = [b"".join(fields(pair, 5)) for pair in pairs]
        # On a terminal, let the full command print "Nothing found."
        if not values and sys.stderr.isatty():
            return None
        for value in values:
            if options.get("print-value-only") != "true":
                write_bytes(key.encode())
            write_bytes(value)
        flush()
    except (OSError, ValueError, LookupError, OverflowError):
        return None
    return 0


def _parsed(
    arguments: Sequence[str], value_options: Sequence[str], flags: Sequence[str]
) -> tuple[list[str], Options]:
    """Return the positional arguments and the options, including those from the environment.

    Raise ValueError for an option that is in neither ``value_options`` nor ``flags``.
    """
    given: Options = {}
    words = []
    rest = list(arguments)
    while rest:
        name, has_value, value = (argument := rest.pop(0)).partition("=")
        name = "write-out" if name == "-w" else name.removeprefix("--")
        if not argument.startswith("-"):
            words.append(argument)
        elif name in given:
            raise ValueError("a repeated option")
        else:
            given[name] = value if has_value else "true" if name in flags else rest.pop(0)
    options = {
        name.removeprefix(start).lower().replace("_", "-"): value
        for start in ("ETCDCTL_", "KVCTL_")
        for name, value in os.environ.items()
        if name.startswith(start)
        and value
        and name != "ETCDCTL_API"
        and not name.endswith("_PRINT_VALUE_ONLY")
    } | given
    if (
        options.keys() - {*value_options, *flags}
        or any(options.get(name, "true") not in ("true", "false") for name in flags)
        or options.get("write-out", "simple") not in ("simple", "json")
        or os.environ.get("KVCLUSTER_CREDENTIALS")
        or os.path.isdir("/etc/kvcluster/client")
    ):
        raise ValueError("not a plain command")
    return words, options


def _check_health(endpoint: str, options: Options) -> str:
    """Return how long the check took, as etcdctl prints it.  Raise if the endpoint is unhealthy."""
    started_s = time.monotonic()
    with _connected(endpoint, options) as member:
        member.call("KV/Range", b"health")
        if fields(member.call("Maintenance/Alarm"), 2):
            raise ValueError("an alarm")
    return duration(time.monotonic() - started_s)


def _endpoint(endpoint: str) -> tuple[str | None, str, str, int]:
    if not (parts := re.fullmatch(r"(?:(https?)://)?(([\w.-]+|\[[\w:]+\]):(\d+))/?", endpoint, re.ASCII)):
        raise ValueError("an unusual endpoint")
    scheme = parts[1]
    authority = parts[2]
    host = parts[3].strip("[]")
    port = int(parts[4])
    if not 0 < port <= 0xFFFF:
        raise ValueError("no port")
    return scheme, authority, host, port


@contextmanager
def _connected(endpoint: str, options: Options) -> Iterator[PlainGrpc]:
    scheme, authority, host, port = _endpoint(endpoint)
    has_tls = options.keys() & {"cacert", "cert", "key"} or options.get("insecure-skip-tls-verify") == "true"
    scheme = scheme or ("https" if has_tls else "http")
    with (
        socket.create_connection((host, port), _seconds(options.get("dial-timeout", "2s"))) as plain,
        _secured(plain, host, options) if scheme == "https" else plain as connection,
    ):
        member = PlainGrpc(connection, scheme, authority, _seconds(options.get("command-timeout", "5s")))
        if user := options.get("user"):
            name, password = (user, options["password"]) if options.get("password") else user.split(":", 1)
            member.token = fields(member.call("Auth/Authenticate", name.encode(), password.encode()), 2)[0]
        yield member


def _secured(plain: socket.socket, host: str, options: Options) -> socket.socket:
    import ssl

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(["h2"])
    if options.get("insecure-skip-tls-verify") == "true":
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context.load_verify_locations(options["cacert"])
    if options.keys() & {"cert", "key"}:
        context.load_cert_chain(options["cert"], options["key"], password=b"")
    return context.wrap_socket(plain, server_hostname=host)


def _seconds(text: str) -> float:
    return int(text[:-2]) / 1000 if text.endswith("ms") else float(text.removesuffix("s"))
