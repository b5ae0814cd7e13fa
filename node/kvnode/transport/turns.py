"""Shares a full uplink evenly among the followers.

If the leader writes a whole batch to one follower before the next, the second one's packets always meet a
queue, and TCP keeps its window smaller.  Commits follow the faster follower, so the other falls ever further
behind.  On a full link, the batches are therefore written in turns.

Each turn costs a system call.  So while the network delivers as fast as the leader writes, there are none.
"""

from collections.abc import Sequence
from typing import Final

from kvnode.transport.connection import PeerConnection

__all__ = ["TURN_BYTES", "write_batches"]

#: With 40 Mbit/s and values of 100 kB, turns of this size gave the followers even shares.
TURN_BYTES: Final = 8 << 10
#: A link counts as full if more than this of earlier batches is still under way.  A delayed acknowledgement
#: covers no more, even on the loopback device.
BACKLOG_BYTES: Final = 64 << 10


def write_batches(batches: Sequence[tuple[PeerConnection, bytes]]) -> None:
    """Write each batch to its connection."""
    if len(batches) < 2 or all(each.undelivered_bytes() <= BACKLOG_BYTES for each, _ in batches):
        for connection, frames in batches:
            connection.write(frames)
        return
    start = 0
    while batches:
        end = start + TURN_BYTES
        unfinished = []
        for connection, frames in batches:
            # Once the kernel takes no more, the order of the writes makes no difference.
            if len(frames) <= end or connection.is_closed or connection.transport.get_write_buffer_size():
                connection.write(frames[start:])
            else:
                connection.write(frames[start:end])
                unfinished.append((connection, frames))
        batches, start = unfinished, end
