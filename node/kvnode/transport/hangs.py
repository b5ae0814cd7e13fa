"""Tells a hanging main connection from a slow one.  Pure: the caller passes in both sides' counts of bytes.

The main connection to a peer carries log entries; the counts travel on a separate control connection.

A proxy or a firewall may stop forwarding one connection while others work.  If it still acknowledges the
packets, TCP never notices.  Pings can't tell either, because on a slow network they wait behind entries.

So the member periodically compares the bytes that one side has sent with the bytes that the other side has
received.  On a slow connection, the received count keeps growing.  On a hung connection, it stays the same
although bytes are outstanding.
"""

import struct
from typing import Final

__all__ = ["CHECK_S", "COUNTS", "HANG_COUNT", "Direction"]

#: The answer to a ping on the control connection: the bytes received and sent on the main connection.
COUNTS: Final = struct.Struct(">QQ")

#: The pause between two comparisons while a connection is in use.
CHECK_S = 0.5
#: A connection hangs if this many comparisons in a row show no progress.  Even with 10 % packet loss, a false
#: alarm requires the same packet to be lost at least four times in a row.
HANG_COUNT = 4


class Direction:
    """One direction of a connection."""

    def __init__(self) -> None:
        self._sent_bytes = self._received_bytes = 0
        self._stuck_count = 0

    def update(self, sent_bytes: int, received_bytes: int) -> None:
        """Compare how many bytes one side has sent and the other one has received."""
        is_stuck = self._received_bytes == received_bytes < self._sent_bytes
        self._stuck_count = self._stuck_count + 1 if is_stuck else 0
        self._sent_bytes, self._received_bytes = sent_bytes, received_bytes

    @property
    def is_waiting(self) -> bool:
        """Whether bytes were in flight at the last comparison."""
        return self._received_bytes < self._sent_bytes

    @property
    def hangs(self) -> bool:
        return self._stuck_count >= HANG_COUNT
