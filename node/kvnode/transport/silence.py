"""Tells a silent machine from a paused process: the kernel of the latter still acknowledges TCP segments.

A machine that can send but not receive keeps retransmitting, so duplicates of its data are no sign of life.

Only the kernel's counters are compared, so a pause of this process proves nothing either.  In every unclear
case the answer is "not silent", and the election timeout decides.  A proxy that acknowledges for the peer is
such a case.  ``make bench NAME=steady-leader`` checks the constants against pauses, limits and losses.
"""

import asyncio
import socket
import struct
import sys
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

__all__ = ["acknowledges_nothing", "received_segments"]

#: From ``tcp_info`` since Linux 4.6: retransmits, unacked, sacked, rtt, rttvar, segs_in, data_segs_out.
_INFO: Final = struct.Struct("=2xB21xII36xII64xI12xI")
#: Since Linux 5.4: bytes_received, data_segs_in, delivered, rcv_ooopack.
_NEWER_INFO: Final = struct.Struct("=128xQ16xI36xI28xI")
#: This many segments must really leave, including retransmissions.  Bytes that wait for a closed window or
#: for a retransmission timeout don't count, so a lossy network delays the answer instead of falsifying it.
_SEGMENTS: Final = 6
#: Under load, unanswered segments have filled the congestion window before the first ping.  This many count
#: for each connection; no more, because a single lost acknowledgement may cover them all.  Their
#: retransmissions count too, because each asks for its own.  The answers to a deaf leader are such segments.
_EARLIER_SEGMENTS: Final = 2
#: The pause after each ping.  A verdict needs several pings, so that one burst of loss is not enough.
_PAUSE_S: Final = 0.02
_MIN_PINGS: Final = 3
_MAX_PINGS: Final = 50
#: Linux delays an acknowledgement for this long.
_DELAYED_ACK_S: Final = 0.04
#: A socket is not TCP or is closed, or the kernel is old.
_UNCLEAR: Final = (OSError, ValueError, struct.error)


class _Counts(NamedTuple):
    """The segments of all connections to one peer, and their longest plausible round trip."""

    #: Changes with each segment that arrives, unless it only repeats data.
    received: int
    sent: int
    unanswered: int
    round_trip_s: float


async def acknowledges_nothing(sockets: Sequence[socket.socket | None], ping: Callable[[], None]) -> bool:
    """Return whether nothing new arrives on any of the sockets, although ``ping`` keeps writing to them."""
    try:
        before = _read(sockets)
        for pings in range(1, _MAX_PINGS + 1):
            ping()
            await asyncio.sleep(_PAUSE_S)
            counts = _read(sockets)
            if counts.received != before.received:
                return False
            if pings >= _MIN_PINGS and before.unanswered + counts.sent - before.sent >= _SEGMENTS:
                await asyncio.sleep(_DELAYED_ACK_S + before.round_trip_s)
                return _read(sockets).received == before.received
    except _UNCLEAR:
        pass
    return False


def received_segments(sockets: Sequence[socket.socket | None]) -> int:
    """Return a count that changes when anything new arrives, even out of order; 0 if that is unknown."""
    try:
        return _read(sockets).received
    except _UNCLEAR:
        return 0


def _read(sockets: Sequence[socket.socket | None]) -> _Counts:
    received = sent = unanswered = round_trip_us = 0
    for sock in sockets:
        if sock is None or sys.platform != "linux":
            raise ConnectionError("no TCP counters")
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _NEWER_INFO.size)
        repeats, unacked, sacked, rtt_us, rttvar_us, segments_in, segments_out = _INFO.unpack_from(info)
        received += segments_in
        if len(info) == _NEWER_INFO.size:
            new_bytes, data_segments, acknowledged, out_of_order = _NEWER_INFO.unpack(info)
            received += new_bytes + acknowledged + out_of_order - data_segments
        sent += segments_out
        unanswered += min(unacked - sacked, _EARLIER_SEGMENTS) + repeats
        round_trip_us = max(round_trip_us, rtt_us + 2 * rttvar_us)
    return _Counts(received, sent, unanswered, round_trip_us / 1e6)
