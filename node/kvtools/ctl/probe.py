"""``etcdctl endpoint health`` for the probes of containers, which run it every few seconds.

Importing grpc, protobuf, asyncio and click is most of that command's cost.  This module needs none of them.
It only confirms health and reports timeouts.  For all else, the full command runs and finds the reason.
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

__all__ = ["probe"]

_TEXTS = (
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
_SWITCHES = ("cluster", "insecure-skip-tls-verify")

Options = dict[str, str]


def probe(arguments: Sequence[str]) -> int | None:
    """Return the exit status, or None if the full command must run.  Then nothing was printed."""
    endpoints: list[str] = []
    try:
        options = _options(arguments)
        endpoints = options.get("endpoints", "127.0.0.1:2379").split(",")
        if options.get("cluster") == "true":
            with _connected(endpoints[0], options) as member:
                members = fields(member.call("Cluster/MemberList"), 2)
            endpoints = [url.decode() for each in members for url in fields(each, 4)]
        times = {endpoint: _time_to_confirm(endpoint, options) for endpoint in endpoints}
    except TimeoutError:
        if len(endpoints) > 1 or options.get("write-out") == "json":
            return None
        failure = "is unhealthy: failed to commit proposal: context deadline exceeded"
        print(endpoints[0], f"{failure}\nError: unhealthy cluster", file=sys.stderr, flush=True)
        return 1
    except (OSError, ValueError, LookupError, OverflowError):
        return None
    if options.get("write-out") == "json":
        reports = (f'{{"endpoint":"{name}","health":true,"took":"{took}"}}' for name, took in times.items())
        print(f"[{','.join(reports)}]", flush=True)
    else:
        for name, took in times.items():
            print(f"{name} is healthy: successfully committed proposal: took = {took}", flush=True)
    return 0


def _options(arguments: Sequence[str]) -> Options:
    """Raise ValueError unless this is a health check, and all its options are known here."""
    given: Options = {}
    words, rest = [], list(arguments)
    while rest:
        name, has_value, value = (argument := rest.pop(0)).partition("=")
        name = "write-out" if name == "-w" else name.removeprefix("--")
        if not argument.startswith("-"):
            words.append(argument)
        elif name in given:
            raise ValueError("a repeated option")
        else:
            given[name] = value if has_value else "true" if name in _SWITCHES else rest.pop(0)
    options = {
        name.removeprefix(start).lower().replace("_", "-"): value
        for start in ("ETCDCTL_", "KVCTL_")
        for name, value in os.environ.items()
        if name.startswith(start) and value and name != "ETCDCTL_API"
    } | given
    if (
        words != ["endpoint", "health"]
        or options.keys() - {*_TEXTS, *_SWITCHES}
        or any(options.get(name, "true") not in ("true", "false") for name in _SWITCHES)
        or options.get("write-out", "simple") not in ("simple", "json")
        or os.environ.get("KVCLUSTER_CREDENTIALS")
        or os.path.isdir("/etc/kvcluster/client")
    ):
        raise ValueError("not a plain health check")
    return options


def _time_to_confirm(endpoint: str, options: Options) -> str:
    started_s = time.monotonic()
    with _connected(endpoint, options) as member:
        member.call("KV/Range", b"health")
        if fields(member.call("Maintenance/Alarm"), 2):
            raise ValueError("an alarm")
    return duration(time.monotonic() - started_s)


@contextmanager
def _connected(endpoint: str, options: Options) -> Iterator[PlainGrpc]:
    if not (parts := re.fullmatch(r"(?:(https?)://)?(([\w.-]+|\[[\w:]+\]):(\d+))/?", endpoint, re.ASCII)):
        raise ValueError("an unusual endpoint")
    scheme, authority, host, port = parts[1], parts[2], parts[3].strip("[]"), int(parts[4])
    if port > 0xFFFF:
        raise ValueError("no port")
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
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    else:
        context.load_verify_locations(options["cacert"])
    if options.keys() & {"cert", "key"}:
        context.load_cert_chain(options["cert"], options["key"], password=b"")
    return context.wrap_socket(plain, server_hostname=host)


def _seconds(text: str) -> float:
    return int(text[:-2]) / 1000 if text.endswith("ms") else float(text.removesuffix("s"))
