"""The timeouts and limits of connections, and their names in grpc."""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kvclient._transport.endpoints import Tunnel

__all__ = ["ConnectionOptions", "Traffic", "grpc_options", "tcp_timeout_s"]


class _Default(float):
    """A number that the program hasn't chosen itself."""


# Servers allow one ping every 5 s (etcd --grpc-keepalive-min-time), so 10 s is safe.  Pings are only sent
# while a call is open.
_KEEPALIVE_S: Final = 10.0
_KEEPALIVE_TIMEOUT_S: Final = _Default(5.0)
# TCP's acknowledgements come from the member's kernel, so they need less patience than pings.  In a local
# network, Linux resends a packet as often within 3 s as within 5 s.  See `make bench NAME=timeouts`.
_UNACKNOWLEDGED_S: Final = 3.0
# This only ends an upload whose call has no shorter timeout.
_UPLOAD_PATIENCE_S: Final = 600.0
# An idle channel for uploads disconnects after this time, before a firewall may drop it silently.
_UPLOAD_IDLE_S: Final = 30.0
# The flow-control window and frame size that grpc chooses when it measures a local network.
_WINDOW_BYTES: Final = 4 << 20


class Traffic(Enum):
    """What a channel is made for."""

    CALLS = auto()
    DOWNLOAD = auto()
    """While data arrives, grpc sends pings to measure the link, and their answers wait behind that data.
    This channel has a fixed window instead.  It pings only a silent member, and still finds a dead one."""
    UPLOAD = auto()
    """Pings wait behind a large request, and Linux counts a busy member's closed window against TCP's
    timeout.  This channel leaves it to each call's timeout to find a dead member."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionOptions:
    """Timeouts and limits of connections."""

    dial_timeout_s: float = 2.0
    """Timeout for connecting to one endpoint."""
    waits_for_start: bool = False
    """If all endpoints refuse connections, try again for ``dial_timeout_s``: a member may be starting.

    The pauses don't count towards the timeout of a call.
    """
    keepalive_s: float = _KEEPALIVE_S
    """The interval between pings on a connection with an open call."""
    keepalive_timeout_s: float = _KEEPALIVE_TIMEOUT_S
    """The connection is closed if a ping gets no answer within this time, or a longer dial timeout.

    On Linux, it is also closed if TCP gets no acknowledgement for this long.  With the default, that limit
    is 3 s.  A request of 60 kB or more gets its call's timeout instead.
    """
    max_send_bytes: int = 0
    """Maximum size of a request.  0 means that only the servers limit it."""
    max_receive_bytes: int = 0
    """Maximum size of a response.  0 means no limit."""
    tunnel: Tunnel | None = None
    """Reaches members through local addresses.  Certificates are still checked for the endpoint's host."""


def grpc_options(
    settings: ConnectionOptions, traffic: Traffic = Traffic.CALLS
) -> list[tuple[str, str | int]]:
    tcp_s, ping_s = tcp_timeout_s(settings), max(settings.keepalive_timeout_s, settings.dial_timeout_s)
    bulk: list[tuple[str, str | int]] = []
    if traffic is not Traffic.CALLS:
        bulk += [
            ("grpc.http2.bdp_probe", 0),
            ("grpc.http2.lookahead_bytes", _WINDOW_BYTES),
            ("grpc.http2.max_frame_size", _WINDOW_BYTES),
        ]
    if traffic is Traffic.UPLOAD:
        tcp_s = ping_s = max(ping_s, _UPLOAD_PATIENCE_S)
        bulk.append(("grpc.client_idle_timeout_ms", _option_ms(_UPLOAD_IDLE_S)))
    return [
        *bulk,
        ("grpc.max_receive_message_length", settings.max_receive_bytes or -1),
        # No server compresses unasked, and a small compressed answer could fill the memory.
        ("grpc.compression_enabled_algorithms_bitset", 1),
        ("grpc.max_send_message_length", settings.max_send_bytes or -1),
        ("grpc.keepalive_time_ms", _option_ms(settings.keepalive_s)),
        ("grpc.keepalive_timeout_ms", _option_ms(tcp_s)),
        # Newer versions of grpc apply that only to TCP, and this to pings, by default a minute.
        ("grpc.http2.ping_timeout_ms", _option_ms(ping_s)),
        # By default, grpc sends only one ping a minute after two pings without data, as on a quiet watch.
        # 0 lifts that limit.  Keep it for intervals so short that the server would close the connection.
        ("grpc.http2.max_pings_without_data", 0 if settings.keepalive_s >= _KEEPALIVE_S else 2),
        # grpc's minimum time for a connection attempt, by default 20 s.
        ("grpc.min_reconnect_backoff_ms", _option_ms(settings.dial_timeout_s)),
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.max_reconnect_backoff_ms", 1000),
        # Otherwise a new channel to the same address would inherit the old one's backoff.
        ("grpc.use_local_subchannel_pool", 1),
        # Members are reached directly, never through an HTTP proxy from the environment.
        ("grpc.enable_http_proxy", 0),
    ]


def tcp_timeout_s(settings: ConnectionOptions) -> float:
    """Return TCP's timeout.  A program that has asked for more patience keeps it."""
    if not isinstance(settings.keepalive_timeout_s, _Default):
        return settings.keepalive_timeout_s
    return min(max(_UNACKNOWLEDGED_S, settings.dial_timeout_s), _KEEPALIVE_TIMEOUT_S)


def _option_ms(seconds: float) -> int:
    """Convert to milliseconds, capped to fit grpc's 32-bit options."""
    return int(min(seconds * 1000, 2**31 - 1))
