"""Charges watches to the memory budget.  Once it is full, the client that holds the most loses watches."""

from collections.abc import Callable
from typing import Final

from kvnode.api.load.flow import Flow
from kvnode.mvcc.watch import WatchSpec
from kvnode.server.memory.client_budget import Account
from kvnode.server.memory.ledger import Owner
from kvnode.status import KvError

__all__ = ["STREAM_BYTES", "WatchBudget", "watch_bytes"]

#: Memory of the only watch on a key, and of a stream's queue and writer.  To check both numbers, run
#: tests/system/integration/test_memory_loads.py, which prints the peak with as many watches as fit.
WATCH_BYTES: Final = 1200
STREAM_BYTES: Final = 6000
_ADVICE: Final = "watch a prefix instead of many keys"


def watch_bytes(spec: WatchSpec) -> int:
    return WATCH_BYTES + len(spec.key) + len(spec.range_end)


class WatchBudget:
    """The memory of watches, by client and connection.  A ``Flow`` is one connection of a client."""

    def __init__(self, account: Account) -> None:
        self._account = account
        #: By connection, the eviction callback of each stream, oldest stream first.
        self._streams: dict[Owner, dict[object, Callable[[KvError], int]]] = {}

    def add_stream(self, flow: Flow, stream: object, evict: Callable[[KvError], int]) -> None:
        """Register a stream.

        ``evict`` cancels the stream's newest watch, or ends the stream if it has none.  It returns the number
        of bytes freed.
        """
        self._streams.setdefault((flow.client, flow.peer), {})[stream] = evict

    def remove_stream(self, flow: Flow, stream: object) -> None:
        streams = self._streams.get((flow.client, flow.peer), {})
        if streams.pop(stream, None) is not None and not streams:
            del self._streams[flow.client, flow.peer]

    def take(self, flow: Flow, size_bytes: int, *, may_displace: bool = True) -> None:
        """Charge memory to a connection, or raise ``MemoryBudgetError``.

        With ``may_displace``, a much heavier client or connection may lose watches to make room.
        """
        account = self._account
        owner = (flow.client, flow.peer)
        if account.ledger.of(owner) + size_bytes > account.connection_bytes:
            account.refusals += 1
            raise account.refusal(_ADVICE)
        # ``eventual_room_bytes`` ignores short-lived memory: a large range response that fills the budget for
        # a moment must not end watches.
        if may_displace and size_bytes > account.eventual_room_bytes and self._evict_for(owner, size_bytes):
            account.add_for(owner, size_bytes)
        else:
            account.take_for(owner, size_bytes, _ADVICE)

    def release(self, flow: Flow, size_bytes: int) -> None:
        self._account.add_for((flow.client, flow.peer), -size_bytes)

    def _evict_for(self, owner: Owner, size_bytes: int) -> bool:
        """End watches of a much heavier client or connection.  Return whether that made enough room."""
        heaviest = self._account.ledger.heaviest(owner, size_bytes)
        while size_bytes > 0 and heaviest != owner and (streams := self._streams.get(heaviest)):
            self._account.refusals += 1
            size_bytes -= next(reversed(streams.values()))(self._account.refusal(_ADVICE))
        return size_bytes <= 0
