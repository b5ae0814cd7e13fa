"""Shares a full uplink evenly among the followers.

TCP often gives two connections in one queue 60 and 40 % for minutes.  Commits follow the faster follower, so
the other falls ever further behind.  The kernel therefore limits the followers that are ahead to a little
less than an even share, until the other has caught up.

That needs evidence of a shared queue: round trips that are equally long, and much longer than without load.
So a follower with a thin link of its own slows nobody, and neither does a much more distant one.
"""

import asyncio
import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvnode.transport.connection import PeerConnection

__all__ = ["LARGE_BYTES", "Flow", "Uplink", "rate_limits"]

#: Only a batch above this size makes the leader look at its uplink, so small writes pay nothing.
LARGE_BYTES: Final = 32 << 10
#: A follower is ahead if it has this many fewer bytes under way than another.
_LEAD_BYTES: Final = 256 << 10
#: A queue counts if it adds this much to the round trip, and at least doubles it.
_QUEUE_S: Final = 0.01
#: Round trips through one queue differ by less than this factor.
_SAME_QUEUE: Final = 1.25
#: The part of an even share that is left to a follower that is ahead.
_SHARE: Final = 0.9
#: A limit must not outlast the load, because the link may be much faster afterwards.
LIMIT_S = 1.0
#: From ``tcp_info`` of Linux 4.6 and later: snd_mss, unacked, sacked, rtt, min_rtt.
_INFO: Final = struct.Struct("=16xI4xII36xI76xI")
_SO_MAX_PACING_RATE: Final = 47
_NO_LIMIT: Final = 2**32 - 1


class Flow(NamedTuple):
    """One connection at one moment."""

    undelivered_bytes: int
    bytes_per_s: float
    round_trip_s: float
    idle_round_trip_s: float


def rate_limits(flows: Sequence[Flow]) -> list[float | None]:
    """Return the bytes per second to which each flow should be limited, or None."""
    last = max(flows, key=lambda flow: flow.undelivered_bytes)
    shares = [
        flow.round_trip_s - flow.idle_round_trip_s >= max(_QUEUE_S, flow.idle_round_trip_s)
        and 1 / _SAME_QUEUE < flow.round_trip_s / last.round_trip_s < _SAME_QUEUE
        for flow in flows
    ]
    rates = [flow.bytes_per_s for flow, is_shared in zip(flows, shares, strict=True) if is_shared]
    return [
        _SHARE * sum(rates) / len(rates)
        if is_shared and len(rates) > 1 and flow.undelivered_bytes + _LEAD_BYTES < last.undelivered_bytes
        else None
        for flow, is_shared in zip(flows, shares, strict=True)
    ]


class Uplink:
    """Sets and lifts the limits.  Each lasts until the next large batch, but at most ``LIMIT_S``."""

    def __init__(self) -> None:
        self._limited: list[PeerConnection] = []
        self._timer: asyncio.TimerHandle | None = None

    def _lift_limits(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for connection in self._limited:
            _limit(connection, _NO_LIMIT)
        self._limited, self._timer = [], None

    def balance(self, connections: Sequence[PeerConnection]) -> None:
        """Call this with the main connections, after a large batch is written."""
        self._lift_limits()
        if sys.platform != "linux":
            return
        sizes = {each: size for each in connections if (size := each.undelivered_bytes()) > LARGE_BYTES}
        if len(sizes) < 2 or max(sizes.values()) - min(sizes.values()) <= _LEAD_BYTES:
            return
        try:
            flows = [_flow(connection, size_bytes) for connection, size_bytes in sizes.items()]
        except (OSError, struct.error):  # not TCP, or an old kernel
            return
        for connection, bytes_per_s in zip(sizes, rate_limits(flows), strict=True):
            if bytes_per_s:
                _limit(connection, min(int(bytes_per_s), _NO_LIMIT))
                self._limited.append(connection)
        self._timer = asyncio.get_running_loop().call_later(LIMIT_S, self._lift_limits)


def _flow(connection: PeerConnection, undelivered_bytes: int) -> Flow:
    sock = connection.transport.get_extra_info("socket")
    segment_bytes, unacked, sacked, rtt_us, min_rtt_us = _INFO.unpack(
        sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    )
    round_trip_s = max(rtt_us, 1) / 1e6
    bytes_per_s = (unacked - sacked) * segment_bytes / round_trip_s
    return Flow(undelivered_bytes, bytes_per_s, round_trip_s, min_rtt_us / 1e6)


def _limit(connection: PeerConnection, bytes_per_s: int) -> None:
    if not connection.is_closed:
        sock = connection.transport.get_extra_info("socket")
        with suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, struct.pack("I", bytes_per_s))
