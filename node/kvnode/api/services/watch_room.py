"""Charges watches to the memory budget.  Once it is full, whoever holds the most makes room for others."""

from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Final

from kvnode.api.load.client_memory import ClientMemory
from kvnode.api.load.flow import Flow
from kvnode.mvcc.watch import WatchSpec
from kvnode.server.memory import Account
from kvnode.status import KvError

__all__ = ["STREAM_BYTES", "WatchRoom", "watch_bytes"]

#: Memory of a watch on a key of its own, and of a stream's queue and writer.  To check them, run
#: tests/integration/test_memory_loads.py, which prints the peak with as many watches as fit.
WATCH_BYTES: Final = 1200
STREAM_BYTES: Final = 6000
#: One connection may use this part of the account.
CONNECTION_PART: Final = 3 / 4
#: Watches are ended only for somebody who holds less than this part of their owner's.  Otherwise two heavy
#: clients would end each other's watches forever.
LIGHTER_PART: Final = 1 / 2
_ADVICE: Final = "watch a prefix instead of many keys"


def watch_bytes(spec: WatchSpec) -> int:
    return WATCH_BYTES + len(spec.key) + len(spec.range_end)


class WatchRoom:
    """The memory of watches, by client and connection."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._memory = ClientMemory(account)
        self._by_peer: defaultdict[bytes, Counter[str]] = defaultdict(Counter)
        self._streams: dict[tuple[bytes, str], dict[object, Callable[[KvError], int]]] = {}

    def add_stream(self, flow: Flow, stream: object, shed: Callable[[KvError], int]) -> None:
        """``shed`` ends the stream's newest watch, or else the stream.  It returns the freed bytes."""
        self._streams.setdefault((flow.client, flow.peer), {})[stream] = shed

    def remove_stream(self, flow: Flow, stream: object) -> None:
        streams = self._streams.get((flow.client, flow.peer), {})
        if streams.pop(stream, None) is not None and not streams:
            del self._streams[flow.client, flow.peer]

    def take(self, flow: Flow, size_bytes: int, *, may_displace: bool = True) -> None:
        """Count memory, or raise ``MemoryBudgetError``."""
        account = self._account
        if self._connection_bytes(flow) + size_bytes > account.limit_bytes * CONNECTION_PART:
            account.refusals += 1
            raise account.refusal(_ADVICE)
        # Only the account's own limit counts: a large list that fills the budget must not end watches.
        if (
            may_displace
            and account.held_bytes + size_bytes > account.limit_bytes
            and self._displace(flow, size_bytes)
        ):
            self._memory.add(flow.client, size_bytes)
        else:
            self._memory.take(flow.client, size_bytes, _ADVICE)
        self._by_peer[flow.client][flow.peer] += size_bytes

    def release(self, flow: Flow, size_bytes: int) -> None:
        self._memory.add(flow.client, -size_bytes)
        peers = self._by_peer[flow.client]
        peers[flow.peer] -= size_bytes
        if not peers[flow.peer]:
            del peers[flow.peer]
        if not peers:
            del self._by_peer[flow.client]

    def _connection_bytes(self, flow: Flow) -> int:
        return self._by_peer[flow.client][flow.peer] if flow.client in self._by_peer else 0

    def _displace(self, flow: Flow, size_bytes: int) -> bool:
        """End watches of a much heavier client or connection.  Return whether that made enough room."""
        heavier = self._heavier(flow, size_bytes)
        while size_bytes > 0 and heavier is not None and (streams := self._streams.get(heavier)):
            self._account.refusals += 1
            size_bytes -= next(reversed(streams.values()))(self._account.refusal(_ADVICE))
        return size_bytes <= 0

    def _heavier(self, flow: Flow, size_bytes: int) -> tuple[bytes, str] | None:
        by_client = self._memory.held_bytes
        for client, held_bytes in by_client.most_common(1):
            if by_client[flow.client] + size_bytes < held_bytes * LIGHTER_PART:
                return client, self._by_peer[client].most_common(1)[0][0]
        for peer, held_bytes in self._by_peer.get(flow.client, Counter()).most_common(1):
            if self._connection_bytes(flow) + size_bytes < held_bytes * LIGHTER_PART:
                return flow.client, peer
        return None
