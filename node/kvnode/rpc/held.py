"""Charges the memory of clients' connections to the member's budget, and frees some when it is exceeded.

A connection can't reserve memory before data arrives, so it reports what it holds afterwards.  If the budget
is exceeded, calls or connections of the client host that holds the most are ended.  So a client that fills
the budget doesn't lock out others.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from kvnode.base.poller import Poller
from kvnode.rpc.sockets import address_text, discard_unsent, queued_bytes
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.memory.ledger import Ledger, Owner

__all__ = ["ANSWERS", "MEASURE_BYTES", "REQUESTS", "STREAMS", "ConnectionMemory", "HeldMemory"]

logger = logging.getLogger(__name__)

#: The kinds of memory, each with an account of the budget.
STREAMS: Final = 0
REQUESTS: Final = 1
ANSWERS: Final = 2

#: An idle connection takes 10 KiB and its socket 4 KiB.  The rest covers what is too small to be reported.
#: `pytest -s -m nightly tests/system/integration/test_port_memory.py` prints the peaks that check these
#: numbers.
CONNECTION_BYTES: Final = 32 * 1024
TLS_BYTES: Final = 32 * 1024
#: OpenSSL's buffers grow by this much with the first large message, and never shrink.
TLS_BUFFER_BYTES: Final = 160 * 1024
#: A socket's queues are measured each time this many bytes have been written.  Measuring takes 4 us.
MEASURE_BYTES: Final = 16 * 1024
#: The socket is measured again after this time, by which most clients have received their data.
REMEASURE_S: Final = 0.02
#: How often all connections are checked for progress.
CHECK_INTERVAL_S: Final = 1.0
#: A connection is *slow* if, at its current rate, it would need more than this many check intervals to free
#: its buffered requests and responses.
MAX_DRAIN_CHECKS: Final = 60
#: A connection that is slow in this many checks in a row is evicted if other requests lack memory.
STALLED_CHECKS: Final = 3
#: Closed connections are logged at most this often.
LOG_INTERVAL_S: Final = 10.0


class ConnectionMemory:
    """One connection's share of the budget, whichever protocol serves it at the moment."""

    __slots__ = (
        "_base_bytes",
        "_memory",
        "_queued_bytes",
        "_released_bytes",
        "_reported_bytes",
        "_tls_buffers_charged",
        "_written_bytes",
        "held",
        "key",
        "shed",
        "slow_checks",
        "transport",
    )  # fmt: skip

    def __init__(self, memory: HeldMemory, key: object, transport: Any, is_tls: bool) -> None:
        self._memory = memory
        self.key = key
        #: None once the connection is gone.
        self.transport = transport
        #: The protocol's eviction callback, called with a kind, a number of bytes and a reason.  It frees
        #: memory in a way that tells the client the reason, or else closes the connection at once.
        self.shed: Callable[[int, int, str], None] | None = None
        #: What is charged, by kind.
        self.held = [0, 0, 0]
        self.slow_checks = 0
        self._base_bytes = CONNECTION_BYTES + (TLS_BYTES if is_tls else 0)
        self._tls_buffers_charged = not is_tls
        #: The bytes that the protocol has reported, by kind.
        self._reported_bytes = (0, 0, 0)
        #: The bytes that wait in the socket: unread, and unsent.
        self._queued_bytes = (0, 0)
        self._written_bytes = 0
        self._released_bytes = 0

    def report(self, stream_bytes: int, request_bytes: int, answer_bytes: int) -> None:
        """Charge what the protocol holds now.  This may close any connection, even this one."""
        self._reported_bytes = (stream_bytes, request_bytes, answer_bytes)
        self._charge()

    def received(self, size_bytes: int) -> None:
        """On the first large message of a TLS connection, charge the growth of OpenSSL's buffers."""
        if size_bytes > MEASURE_BYTES and not self._tls_buffers_charged:
            self._tls_buffers_charged = True
            self._base_bytes += TLS_BUFFER_BYTES
            self._charge()

    def wrote(self, size_bytes: int) -> None:
        """Note data that may wait in the transport or in the kernel."""
        self._written_bytes += size_bytes
        if self._written_bytes > MEASURE_BYTES:
            self._written_bytes = 0
            # A large write grows OpenSSL's buffers just as a large read does, so ``received`` charges for
            # both.  Halving the size makes only single writes above twice ``MEASURE_BYTES`` count as large.
            self.received(size_bytes // 2)
            self.measure()
            self._memory.measure_soon(self)

    def measure(self) -> bool:
        """Charge the socket's queues.  Return whether the send queue has shrunk, but isn't empty yet."""
        if self.transport is None:
            return False
        before_bytes = self._queued_bytes[1]
        self._queued_bytes = queued_bytes(self.transport)
        self._charge()
        return 0 < self._queued_bytes[1] < before_bytes

    def refresh(self) -> None:
        """Correct charges that may be outdated."""
        if self.transport is None:
            return
        if self.shed is None and self.transport.is_closing():
            # The connection has closed before a protocol took it over, for example during the TLS handshake.
            # Nothing else would release its charges.
            self.release()
        elif self.held[REQUESTS] or self.held[ANSWERS]:
            self.measure()

    def check_progress(self) -> None:
        """Update ``slow_checks``, the number of consecutive checks in which the connection was slow."""
        held_bytes = self.held[REQUESTS] + self.held[ANSWERS]
        is_slow = held_bytes > max(MEASURE_BYTES, self._released_bytes * MAX_DRAIN_CHECKS)
        self.slow_checks = self.slow_checks + 1 if is_slow else 0
        self._released_bytes = 0

    def release(self) -> None:
        """Release all charges, and stop tracking the connection."""
        if self.transport is not None:
            self.transport = self.shed = None
            del self._memory.shares[self.key]
            self._set_charges((0, 0, 0))

    def abort(self) -> None:
        """Close the connection at once, and free the kernel's buffers too."""
        transport = self.transport
        if transport is not None:
            self.release()
            discard_unsent(transport)
            transport.abort()

    def _charge(self) -> None:
        if self.transport is not None:
            reported, queued = self._reported_bytes, self._queued_bytes
            self._set_charges(
                (self._base_bytes + reported[0], reported[1] + queued[0], reported[2] + queued[1])
            )
            self._memory.enforce()

    def _set_charges(self, sizes: tuple[int, int, int]) -> None:
        memory, held = self._memory, self.held
        for kind, size_bytes in enumerate(sizes):
            if change_bytes := size_bytes - held[kind]:
                held[kind] = size_bytes
                memory.held[kind] += change_bytes
                memory.accounts[kind].add(change_bytes)
                if change_bytes > 0:
                    memory.grown_bytes += change_bytes
                    memory.keep_checking()
                elif kind != STREAMS:
                    self._released_bytes -= change_bytes


class HeldMemory:
    """The memory of all connections of one member."""

    def __init__(self, budget: MemoryBudget | None = None) -> None:
        self.budget = budget = budget or MemoryBudget()
        self.accounts = (budget.streams, budget.requests, budget.answers)
        #: The part of each account that belongs to connections.
        self.held = [0, 0, 0]
        #: The sum of all increases since the memory use of the process was last checked.
        self.grown_bytes = 0
        #: By socket, the oldest first.
        self.shares: dict[object, ConnectionMemory] = {}
        #: An account may exceed its limit by this much before that causes an eviction, which frees the whole
        #: excess.  This hysteresis keeps the search for the largest connections rare.
        self._slack_bytes = 0
        #: For each kind, the memory that connections may keep even if the rest of the member has used up the
        #: budget.  Without this minimum, one large range read could get watches evicted.
        self._guaranteed_bytes = (0, 0, 0)
        #: One connection may open streams until they take this much.
        self.open_bytes = 0
        self._is_evicting = False
        self._refusals = 0
        self._logged_s = -LOG_INTERVAL_S
        self._to_remeasure: set[ConnectionMemory] = set()
        self._checks = Poller()
        budget.register_resizer(self._resize)

    def _resize(self) -> None:
        streams, requests, answers = self.accounts
        self._slack_bytes = answers.reserve_bytes
        self._guaranteed_bytes = (streams.limit_bytes // 2, requests.limit_bytes // 4, self._slack_bytes)
        self.open_bytes = streams.connection_bytes
        if self.shares:
            self.keep_checking()

    @property
    def held_bytes(self) -> int:
        """The memory of requests and answers."""
        return self.held[REQUESTS] + self.held[ANSWERS]

    def share_of(self, transport: Any, *, is_tls: bool = False) -> ConnectionMemory:
        """Return a connection's share; create it on first use.  Nothing is charged until the first report."""
        key = transport.get_extra_info("socket") or transport
        share = self.shares.get(key)
        if share is None:
            is_tls = is_tls or transport.get_extra_info("ssl_object") is not None
            share = self.shares[key] = ConnectionMemory(self, key, transport, is_tls)
            self.keep_checking()
        return share

    def keep_checking(self) -> None:
        """Call ``check`` until all connections are idle."""
        self._checks.start(CHECK_INTERVAL_S, self.check)

    def measure_soon(self, share: ConnectionMemory) -> None:
        """Measure a socket every ``REMEASURE_S``, for as long as its send queue keeps shrinking."""
        if not self._to_remeasure:
            asyncio.get_running_loop().call_later(REMEASURE_S, self._remeasure)
        self._to_remeasure.add(share)

    def _remeasure(self) -> None:
        due, self._to_remeasure = self._to_remeasure, set()
        for share in due:
            if share.measure():
                self.measure_soon(share)

    def check(self) -> None:
        """Find the stalled connections, and close them if a request was refused memory or waits for it."""
        self._checks.stop()
        if self.held_bytes or any(share.shed is None for share in self.shares.values()):
            self.keep_checking()
        for share in list(self.shares.values()):
            share.refresh()
            share.check_progress()
        before, self._refusals = self._refusals, sum(account.refusals for account in self.budget.accounts)
        if self._refusals > before or self.budget.answers.waiters:
            for kind in (ANSWERS, REQUESTS):
                self._evict(kind, self.held[kind] - self._slack_bytes, STALLED_CHECKS)
        self.enforce()

    def enforce(self) -> None:
        """Free memory if the connections hold more than the budget allows."""
        held, floors = self.held, self._guaranteed_bytes
        if self._is_evicting or (held[0] <= floors[0] and held[1] <= floors[1] and held[2] <= floors[2]):
            return
        if self.grown_bytes > self._slack_bytes:
            self.grown_bytes = 0
            # The process may be near its memory limit although every account is within its own, for example
            # because of a large key index or a fragmented heap.
            if not self.budget.process_has_room(self._slack_bytes):
                for kind in range(3):
                    size_bytes = min(held[kind] - floors[kind], 2 * self._slack_bytes)
                    self._evict(kind, size_bytes, 2 if kind == ANSWERS else 0)
        if all(self._excess_bytes(kind) <= self._slack_bytes for kind in range(3)):
            return
        self._is_evicting = True
        for share in list(self.shares.values()):
            share.refresh()
        self._is_evicting = False
        # Evict the kind that holds the most first.  The accounts share one budget, so the other kinds may
        # then need no eviction.
        for kind in sorted(range(3), key=held.__getitem__, reverse=True):
            self._evict(kind, self._excess_bytes(kind))

    def _excess_bytes(self, kind: int) -> int:
        # Streams are checked only against their own limit, not against the shared budget.  Otherwise a
        # growing store would get idle connections closed while the process still has free memory.
        if kind == STREAMS:
            return self.held[kind] - self.accounts[kind].limit_bytes
        return min(self.accounts[kind].excess_bytes, self.held[kind] - self._guaranteed_bytes[kind])

    def _evict(self, kind: int, size_bytes: int, slow_checks: int = 0) -> None:
        """Free ``size_bytes`` of one kind, from connections with at least this many ``slow_checks``."""
        if size_bytes <= 0:
            return
        target_bytes = self.held[kind] - size_bytes
        reason = self.accounts[kind].refusal().message
        self._is_evicting = True
        try:
            for share in self._in_eviction_order(kind, slow_checks):
                self._log(share, kind)
                if share.shed is None:
                    share.abort()
                else:
                    share.shed(kind, self.held[kind] - target_bytes, reason)
                if self.held[kind] <= target_bytes:
                    return
        finally:
            self._is_evicting = False

    def _in_eviction_order(self, kind: int, slow_checks: int) -> Iterator[ConnectionMemory]:
        """Yield connections of the host that holds the most: slow ones first, then large, then old ones."""
        ledger = Ledger()
        by_host: defaultdict[Owner, deque[tuple[ConnectionMemory, int]]] = defaultdict(deque)
        shares = [
            share for share in self.shares.values() if share.held[kind] and share.slow_checks >= slow_checks
        ]
        for share in sorted(shares, key=partial(_eviction_rank, kind), reverse=True):
            address = share.transport.get_extra_info("peername")
            host: Owner = (address[0] if isinstance(address, tuple) else None,)
            by_host[host].append((share, share.held[kind]))
            ledger.add(host, share.held[kind])
        while host := ledger.heaviest():
            share, before_bytes = by_host[host].popleft()
            if share.transport is not None:
                yield share
            # Subtract what was freed.  After a host's last connection, take the host out of the ranking.
            ledger.add(host, share.held[kind] - before_bytes if by_host[host] else -ledger.of(host))

    def _log(self, share: ConnectionMemory, kind: int) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s - self._logged_s >= LOG_INTERVAL_S:
            self._logged_s = now_s
            logger.warning(
                "not enough memory for clients' %s: ending calls of the clients that hold the most",
                self.accounts[kind].name,
                extra={
                    "peer": address_text(share.transport.get_extra_info("peername")),
                    "held_bytes": share.held[kind],
                    "limit_bytes": self.accounts[kind].limit_bytes,
                },
            )


def _eviction_rank(kind: int, share: ConnectionMemory) -> tuple[bool, int]:
    # Compare sizes in units of 128 KiB, so that small connections tie and the oldest is evicted first.
    # Otherwise a health probe would be evicted before an idle connection, because it is slightly larger.
    return kind != STREAMS and share.slow_checks > 1, share.held[kind] >> 17
