"""A quick way to run what scripts and probes run most: get, put, del, and ``endpoint health``.

Importing click, asyncio, protobuf and grpc takes nine tenths of such a command's time.  So this module has
its own reader for the simplest command lines, and its own transport.  The requests, the output and the errors
of get, put and del come from the same code as usual.

Each function returns the exit status.  It returns None if the full command must run, but only if it has
printed nothing and used up no input.  Once a write is sent, only the server's own word that it has refused
the write leaves it to the full command, which then finds another member or explains the refusal.

The numbers that are passed to a `PlainMessage` are field numbers in etcd's messages.
"""

from __future__ import annotations

import os
import sys
import time

from kvtools.ctl.key_requests import delete_fields, put_fields, range_fields
from kvtools.ctl.plain_grpc import PlainGrpc, PlainMessage, StatusError, UnsentError
from kvtools.ctl.plain_options import CONNECTION_OPTIONS, Options, connect, login_of, parsed, seconds
from kvtools.output.go_text import duration
from kvtools.output.simple_keys import SimpleKeys
from kvtools.output.stdout import flush, for_stderr, write_line

TYPE_CHECKING = False  # see `key_requests`
if TYPE_CHECKING:
    from typing import Any

__all__ = ["on_keys", "probe"]

_FAILURES = (OSError, ValueError, LookupError, OverflowError)
_DIAL_TIMEOUT_S, _COMMAND_TIMEOUT_S = 2.0, 5.0
#: The patience until a write is sent.  It is short, because the full command then tries the other members.
_QUICK_S = 0.25
#: The same for a login, for which the member may have to compute bcrypt, and for kvctl's probe.
_SLOWER_S = 1.0
#: The longest wait for a write's answer.  After this time, the full command checks the member with a ping.
_UNCHECKED_S = 10.0
#: If a range has more keys, the member shall not read them twice.
_MAX_PAIRS = 100
#: By command: its method, the fields of its request, its arguments and its flags.
_COMMANDS = {
    "get": ("KV/Range", range_fields, ("key",), ("prefix", "print-value-only")),
    "put": ("KV/Put", put_fields, ("key", "value"), ()),
    "del": ("KV/DeleteRange", delete_fields, ("key",), ("prefix",)),
}


class _Pair:
    def __init__(self, data: bytes) -> None:
        message = PlainMessage(data)
        self.key, self.value = (b"".join(message.strings(field)) for field in (1, 5))


class _Written:
    """The response to a put or a deletion that hasn't asked for the previous pairs."""

    prev_kvs = ()

    def __init__(self, message: PlainMessage) -> None:
        self.deleted = message.number(2)

    def HasField(self, _: str) -> bool:  # noqa: N802  protobuf's name
        return False


def on_keys(arguments: list[str]) -> int | None:
    """Run get, put or del."""
    try:
        command = next(argument for argument in arguments if argument in _COMMANDS)
        method, fields_of, names, flags = _COMMANDS[command]
        words, (endpoint, *_), options = parsed(arguments, CONNECTION_OPTIONS, flags)
        if words.pop(0) != command:
            return None
        params: dict[str, Any] = dict(zip(names, words, strict=True))
        if not params["key"]:
            return None
        params |= {flag.replace("-", "_"): options.get(flag) == "true" for flag in flags}
        login = login_of(options)
        dial_timeout_s = min(seconds(options, "dial-timeout", _DIAL_TIMEOUT_S), _QUICK_S)
        timeout_s = seconds(options, "command-timeout", _COMMAND_TIMEOUT_S)
        is_read = command == "get"
        if not is_read and timeout_s > _UNCHECKED_S:
            return None
        member = connect(endpoint, options, dial_timeout_s)
    except (*_FAILURES, StopIteration):
        return None
    try:
        try:
            if login or not is_read:
                member.wait_for_server(dial_timeout_s)
            if login:
                member.log_in(login, min(timeout_s, _SLOWER_S))
        except _FAILURES:
            return None
        if is_read:
            return _read(member, fields_of(params), params["print_value_only"], min(timeout_s, _QUICK_S))
        return _write(member, endpoint, method, fields_of(params), timeout_s)
    except Exception as error:
        from kvtools.ctl.app import exit_code_after

        return exit_code_after(error)
    finally:
        member.close()


def _read(member: PlainGrpc, fields: dict[str, Any], values_only: bool, timeout_s: float) -> int | None:
    try:
        answer = member.call("KV/Range", timeout_s, **fields | {"limit": _MAX_PAIRS})
        pairs: list[Any] = list(map(_Pair, answer.strings(2)))
    except _FAILURES:
        return None
    # On a terminal, let the full command print "Nothing found."
    if answer.number(3) or (not pairs and sys.stderr.isatty()):
        return None
    SimpleKeys().pairs(pairs, values_only=values_only)
    flush()
    return 0


def _write(
    member: PlainGrpc, endpoint: str, method: str, fields: dict[str, Any], timeout_s: float
) -> int | None:
    try:
        response: Any = _Written(member.call(method, timeout_s, **fields))
    except UnsentError:
        return None
    except _FAILURES as failure:
        _raise_unless_refused(failure, endpoint)
        return None
    printer = SimpleKeys()
    (printer.put if method == "KV/Put" else printer.delete)(response)
    flush()
    return 0


def _raise_unless_refused(failure: Exception, endpoint: str) -> None:
    from kvclient._transport.connection import error_of_call
    from kvclient.errors import was_refused
    from kvnode.status import StatusCode

    if isinstance(failure, StatusError):
        code, text = StatusCode(failure.code), failure.text
    elif isinstance(failure, TimeoutError):
        code, text = StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"
    else:
        code, text = StatusCode.UNAVAILABLE, str(failure)
    error = error_of_call(code, text, endpoint, is_write=True)
    if error.is_maybe_applied or not (text.startswith("etcdserver: ") or was_refused(text)):
        raise error


def probe(arguments: list[str], *, is_etcdctl: bool = True) -> int | None:
    """Run ``endpoint health``, if the endpoints are healthy or etcdctl's only one doesn't answer in time."""
    endpoints: list[str] = []
    options: Options = {}
    try:
        # Unlike grpc, OpenSSL without verification accepts an expired certificate, as etcdctl does.
        flags = ("cluster", "insecure-skip-tls-verify") if is_etcdctl else ("cluster",)
        words, endpoints, options = parsed(arguments, (*CONNECTION_OPTIONS, "write-out"), flags)
        # On a terminal, kvctl prints a table and a hint.
        if words != ["endpoint", "health"] or (not is_etcdctl and (os.isatty(1) or os.isatty(2))):
            return None
        limit_s = float("inf") if is_etcdctl else _SLOWER_S
        if options.get("cluster") == "true":
            members = _ask(endpoints[0], options, limit_s, "Cluster/MemberList").strings(2)
            endpoints = [url.decode() for member in members for url in PlainMessage(member).strings(4)]
        times = {endpoint: _check_health(endpoint, options, limit_s) for endpoint in endpoints}
    except TimeoutError:
        if not is_etcdctl or len(endpoints) != 1 or options.get("write-out") == "json":
            return None
        failure = "is unhealthy: failed to commit proposal: context deadline exceeded"
        sys.stderr.write(for_stderr(f"{endpoints[0]} {failure}\nError: unhealthy cluster\n"))
        return 1
    except _FAILURES:
        return None
    if options.get("write-out") == "json":
        reports = (f'{{"endpoint":"{name}","health":true,"took":"{took}"}}' for name, took in times.items())
        write_line(f"[{','.join(reports)}]")
    else:
        for name, took in times.items():
            write_line(f"{name} is healthy: successfully committed proposal: took = {took}")
    flush()
    return 0


def _check_health(endpoint: str, options: Options, limit_s: float) -> str:
    """Return how long the check took, as etcdctl prints it.  Raise if the endpoint is unhealthy."""
    started_s = time.monotonic()
    if _ask(endpoint, options, limit_s, "Maintenance/Alarm", needs_quorum=True).strings(2):
        raise ValueError("an alarm")
    return duration(time.monotonic() - started_s)


def _ask(
    endpoint: str, options: Options, limit_s: float, method: str, *, needs_quorum: bool = False
) -> PlainMessage:
    """Log in if there is a user, and make a call with an empty request."""
    login = login_of(options)
    timeout_s = min(seconds(options, "command-timeout", _COMMAND_TIMEOUT_S), limit_s)
    member = connect(endpoint, options, min(seconds(options, "dial-timeout", _DIAL_TIMEOUT_S), limit_s))
    try:
        if login:
            member.log_in(login, timeout_s)
        try:
            if needs_quorum:
                member.call("KV/Range", timeout_s, key=b"health")
        except StatusError as error:
            if error.text != "etcdserver: permission denied":  # see `endpoint.check_quorum`
                raise
        return member.call(method, timeout_s)
    finally:
        member.close()
