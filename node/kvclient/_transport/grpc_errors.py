"""Translates grpc's errors.  It has no codes for why a connection fails, so this parses its messages."""

import re
from collections.abc import Sequence
from typing import Final

from grpc import RpcError
from kvnode.status import StatusCode

from kvclient._transport.endpoints import Endpoint
from kvclient.errors import ConnectionFailedError, KvClientError, error_from_status, was_refused
from kvclient.tls import TlsConfig

__all__ = [
    "blames_endpoint",
    "connect_reason",
    "error_from_rpc",
    "error_of_call",
    "is_dial_timeout",
    "may_be_starting",
    "missed_ping",
    "tls_advice",
    "was_late",
    "was_sent_away",
    "went_silent",
]

# grpc's reason if nobody listens at an endpoint.
_REFUSED: Final = "Connection refused"

# grpc's reasons if its own timer has ended an attempt to connect, in TCP, TLS or HTTP/2.
_TIMED_OUT: Final = re.compile(r"timed out|Timeout occurred|Deadline Exceeded|\(Endpoint closing\)")

# Our own reasons for that.
_LATE: Final = re.compile(r"no (answer|connection) within")

_CLOSED: Final = re.compile(r"Socket closed|reset by peer|Broken pipe|End of TCP stream")

# The kernel's reasons if TCP has got no acknowledgement in time.
_SILENT: Final = re.compile(r"(Connection|Operation) timed out|No route to host|Host is unreachable")

# grpc's reasons, by version, if a ping has got no answer in time.
_MISSED_PING: Final = re.compile(r"(ping|keepalive|keepalive watchdog)[ _]timeout")

_SLOW_LINK_ADVICE: Final = (
    "If the link is only slow or the member busy, raise keepalive_timeout_s in ConnectionOptions,"
    " or kvctl's --keepalive-timeout"
)

# After these codes it is unknown whether a request that was sent has been applied.
_UNKNOWN_OUTCOME_CODES: Final = frozenset(
    {
        StatusCode.UNAVAILABLE,
        StatusCode.DEADLINE_EXCEEDED,
        StatusCode.CANCELLED,
        StatusCode.UNKNOWN,
        StatusCode.INTERNAL,
    }
)


def error_from_rpc(error: RpcError, endpoint: str, *, is_write: bool = False) -> KvClientError:
    """Return the typed error for an error of grpc."""
    return error_of_call(StatusCode(error.code().value[0]), error.details(), endpoint, is_write=is_write)


def error_of_call(code: StatusCode, details: str | None, endpoint: str, *, is_write: bool) -> KvClientError:
    text = details or code.name.lower().replace("_", " ")
    if code is StatusCode.UNAVAILABLE and text.startswith("failed to connect"):
        return ConnectionFailedError([(endpoint, connect_reason(text))])
    if code is StatusCode.DEADLINE_EXCEEDED and text == "Deadline Exceeded":
        text = "no answer within the timeout"
    is_maybe_applied = is_write and code in _UNKNOWN_OUTCOME_CODES and not was_refused(text)
    typed = error_from_status(code, text, endpoint=endpoint, is_maybe_applied=is_maybe_applied)
    if missed_ping(typed) or (went_silent(typed) and "timed out" in text):
        typed.advice = _SLOW_LINK_ADVICE
    return typed


def may_be_starting(failures: Sequence[KvClientError]) -> bool:
    """Whether all endpoints have refused the connection, as they do while a member is about to start."""
    return all(
        isinstance(failure, ConnectionFailedError)
        and all(reason == _REFUSED for _, reason in failure.failures)
        for failure in failures
    )


def blames_endpoint(error: KvClientError) -> bool:
    return error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED) or was_refused(error.text)


def was_late(failure: KvClientError) -> bool:
    """Whether a dial has run out of time, in contrast to one that was refused."""
    return isinstance(failure, ConnectionFailedError) and any(
        _LATE.match(reason) for _, reason in failure.failures
    )


def was_sent_away(failure: KvClientError) -> bool:
    """Whether a server closed the new connection, as a member does while others serve in its place."""
    return isinstance(failure, ConnectionFailedError) and any(
        _CLOSED.search(reason) for _, reason in failure.failures
    )


def went_silent(error: KvClientError) -> bool:
    """Whether the member's machine has stopped answering, as it does without power."""
    return error.code is StatusCode.UNAVAILABLE and _SILENT.search(error.text) is not None


def missed_ping(error: KvClientError) -> bool:
    """Whether grpc has closed the connection for a late ping.  The member is frozen, or the link is full."""
    return error.code is StatusCode.UNAVAILABLE and _MISSED_PING.search(error.text) is not None


def is_dial_timeout(details: str) -> bool:
    return _TIMED_OUT.search(details) is not None


def connect_reason(details: str) -> str:
    """Return the reason from grpc's message, without the texts that grpc adds around it."""
    reason = details.rpartition("last error: ")[2]
    if "address lookup failed" in reason:
        return f"unknown host name ({reason.rpartition(': ')[2].rstrip(']')})"
    if is_dial_timeout(reason):
        return "no answer within the dial timeout"
    if "CERTIFICATE_VERIFY_FAILED: " in reason:
        cause = reason.partition("CERTIFICATE_VERIFY_FAILED: ")[2].removesuffix(": OK")
        return f"the server's certificate can't be verified ({cause})"
    reason = re.sub(r"^[A-Z_]+: ((ipv[46]|unix):\S+: )?", "", reason)
    return reason.removeprefix("Failed to connect to remote host: ")


def tls_advice(details: str, endpoint: Endpoint, tls: TlsConfig | None) -> str:
    """Return what to try if the two sides seem to disagree about TLS or a certificate."""
    if endpoint.is_secure and ("Handshake read failed" in details or "WRONG_VERSION" in details):
        return "; if this endpoint doesn't use TLS, write http:// instead of https://"
    aside = "; or the member is sick, and its /readyz says why" if "Socket closed" in details else ""
    if not endpoint.is_secure and aside:
        return f"; if this endpoint uses TLS, write https:// before it{aside}"
    if endpoint.is_secure and ("Unwrap failed" in details or aside):
        # In TLS 1.3 the refusal comes after the handshake, and grpc doesn't pass its reason on.
        if tls is None or tls.cert_file is None:
            return f"; the server may require a client certificate{aside}"
        return f"; the server may have refused the client certificate, and its log says why{aside}"
    if "Hostname Verification" in details or "Peer name" in details:
        return "; the server's certificate is not valid for this host"
    if "certificate signature failure" in details:
        return "; the server's certificate is from another CA that has the same name as the trusted one"
    return ""
