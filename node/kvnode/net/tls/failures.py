"""Logs TLS failures with the peer and the reason, rate-limited so that clients can't flood the log."""

import logging
import ssl
import time
from collections import defaultdict
from typing import Any

__all__ = ["explain", "log_dial_failure", "log_rejected", "warn"]

#: The same failure from the same host is logged at most once per interval.
INTERVAL_S = 30.0
#: How many different failures are logged in one interval, for each message.
LINES_PER_INTERVAL = 20

_NO_TLS = "the other side doesn't use TLS: one side has an http:// URL, and the other an https:// URL"
_REFUSED = "the other side refused this member's certificate"
_NO_VERSION = "the two sides have no TLS version in common (--tls-min-version, --tls-max-version)"
#: Explanations, keyed by OpenSSL's name for the error.
_REASONS = {
    "HTTP_REQUEST": _NO_TLS,
    "WRONG_VERSION_NUMBER": _NO_TLS,
    "PACKET_LENGTH_TOO_LONG": _NO_TLS,
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client didn't provide a certificate",
    "TLSV1_ALERT_UNKNOWN_CA": f"{_REFUSED}: it doesn't trust the CA (unknown ca)",
    "SSLV3_ALERT_BAD_CERTIFICATE": f"{_REFUSED} (bad certificate); its own log or error says why",
    "SSLV3_ALERT_CERTIFICATE_UNKNOWN": f"{_REFUSED}; its own log or error says why",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": f"{_REFUSED}: it has expired",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": f"{_REFUSED}: its extended key usage or key type doesn't fit",
    "UNSUPPORTED_PROTOCOL": _NO_VERSION,
    "TLSV1_ALERT_PROTOCOL_VERSION": _NO_VERSION,
    "NO_SHARED_CIPHER": "the two sides have no cipher suite in common that fits the key (--cipher-suites)",
    "NO_SHARED_SIGNATURE_ALGORITHMS": "the other side doesn't support the type of this member's key",
}
_UNTRUSTED = "its CA is not in the trusted CA file, or it came without its intermediate CA"
#: Advice, keyed by OpenSSL's verification result (X509_V_ERR_...).
_ADVICE = {
    2: _UNTRUSTED,
    9: "compare the clocks",
    18: "it is not in the trusted CA file",
    19: _UNTRUSTED,
    20: _UNTRUSTED,
    26: "its extended key usage must have clientAuth to connect, and serverAuth to accept connections",
    66: "RSA keys need at least 2048 bits",
    67: "RSA keys need at least 2048 bits",
    68: "SHA-1 and MD5 can be forged",
}

log = logging.getLogger("kvnode.tls")


class _Interval:
    """The failures that were logged with one message in the current interval."""

    def __init__(self) -> None:
        self.ends_s = 0.0
        self.logged: set[object] = set()
        self.omitted = 0


_intervals: defaultdict[str, _Interval] = defaultdict(_Interval)


def warn(message: str, error: str, source: object = None, fields: dict[str, object] | None = None) -> None:
    """Log a warning, at most once per interval for each ``source`` and ``error``.

    Beyond ``LINES_PER_INTERVAL``, warnings with this ``message`` are only counted.
    """
    interval = _intervals[message]
    now_s = time.monotonic()
    if now_s >= interval.ends_s:
        interval.ends_s = now_s + INTERVAL_S
        interval.logged.clear()
    if (source, error) in interval.logged or len(interval.logged) >= LINES_PER_INTERVAL:
        interval.omitted += 1
        return
    interval.logged.add((source, error))
    omitted = {"similar-lines-omitted": interval.omitted} if interval.omitted else {}
    interval.omitted = 0
    log.warning(message, extra={**(fields or {}), "error": error, **omitted}, stacklevel=2)


def log_rejected(endpoint: str, peer: Any, error: str) -> None:
    """Log that a caller was refused on the ``client`` or ``peer`` endpoint.

    ``peer`` is its address, as a socket gives it or as ``host:port``.
    """
    if isinstance(peer, tuple):
        peer = f"[{peer[0]}]:{peer[1]}" if ":" in peer[0] else f"{peer[0]}:{peer[1]}"
    address = str(peer or "unix socket")
    # etcd's message and field, which people's alerts search for.
    warn(
        f"rejected connection on {endpoint} endpoint",
        error,
        address.rpartition(":")[0],
        {"remote-addr": address},
    )


def log_dial_failure(address: str, error: str) -> None:
    """Log that this member reached the peer at ``address``, but can't talk to it."""
    warn("failed handshake with peer", error, address, {"remote-addr": address})


def explain(error: Exception, certificate: str = "") -> str:
    """Return the reason for a failure in plain words; ``certificate`` names the refused certificate."""
    if isinstance(error, ssl.SSLCertVerificationError) and hasattr(error, "verify_code"):
        advice = _ADVICE.get(error.verify_code)
        text = f"certificate verify failed: {error.verify_message}" + (f"; {advice}" if advice else "")
        return f"{text} ({certificate})" if certificate else text
    reason = getattr(error, "reason", None)
    if isinstance(error, ssl.SSLError) and reason:
        return _REASONS.get(reason) or f"TLS failed: {reason.lower().replace('_', ' ')}"
    return getattr(error, "strerror", None) or str(error)
