"""The keys by which updates find out whether an unanswered transaction was applied.

The updated keys can't tell: two workers that count from 7 both write 8.  So the transaction also writes a key
that only its sender uses.  A client has one for each update that runs at a time, and they expire together.
"""

import asyncio
import os
from typing import Final, NamedTuple

from kvclient._base.real_time import monotonic
from kvclient._services.lease import LeaseCalls

__all__ = ["RECEIPTS", "Receipt", "Receipts"]

RECEIPTS: Final = "kvclient-receipts/"
# Nobody renews the lease.  It is handed out for half of this time, which leaves the rest for an outage.
_TTL_S: Final = 600


class Receipt(NamedTuple):
    lease_id: int
    name: str


class Receipts:
    """The receipts of one client."""

    def __init__(self, leases: LeaseCalls) -> None:
        self._leases = leases
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lease_id, self._until_s = 0, 0.0
        self._free: list[Receipt] = []
        #: Whether the user may not write under the default prefix.
        self.is_denied = False

    async def take(self) -> Receipt:
        if self._loop is not (loop := asyncio.get_running_loop()):  # A forked child must not share receipts.
            self._loop, self._granting, self._lease_id = loop, asyncio.Lock(), 0
        async with self._granting:
            if not self._lease_id or monotonic() > self._until_s:
                self._lease_id = (await self._leases.grant(_TTL_S)).ID
                self._until_s, self._free = monotonic() + _TTL_S / 2, []
        return self._free.pop() if self._free else Receipt(self._lease_id, os.urandom(8).hex())

    def give_back(self, receipt: Receipt) -> None:
        """Call this only when no request can write the receipt any more."""
        if receipt.lease_id == self._lease_id:
            self._free.append(receipt)

    def forget_lease(self, receipt: Receipt) -> None:
        if receipt.lease_id == self._lease_id:
            self._lease_id = 0
