"""Receipts: idempotency keys that show whether an update was applied after its response is lost.

The updated keys can't show that: two workers that increment 7 both write 8.  So the transaction also writes a
key that only its sender uses.  A client has one receipt for each concurrent update, all on one lease.
"""

import asyncio
import os
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Final, NamedTuple

from kvclient._base.real_time import monotonic
from kvclient._base.receipt_keys import NESTED_RECEIPTS, RECEIPTS
from kvclient._services.client import Client
from kvclient.errors import KvClientError, LeaseNotFoundError, PermissionDeniedError
from kvclient.keys import prefix as prefix_range

__all__ = ["RECEIPTS", "Receipt", "Receipts"]

# The TTL of the receipts' lease, which is never renewed.  New updates use the lease only for the first half
# of its TTL, so that a receipt outlasts an outage.
_TTL_S: Final = 600


class Receipt(NamedTuple):
    lease_id: int
    name: str


class Receipts:
    """The pool of receipts of one client in one event loop."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._lease_id = 0
        self._lease_usable_until_s = 0.0
        self._grant_error: KvClientError | None = None
        self._free: list[Receipt] = []
        #: The default prefix for receipts, once the cluster has denied this user a write there.
        self.denied: str | None = None
        #: The keys that were written with the current lease.
        self.written: set[str] = set()
        self._deletes_on_close = False

    async def take(self, client: Client) -> Receipt:
        earlier_error = self._grant_error
        async with self._lock:
            if not self._lease_id or monotonic() > self._lease_usable_until_s:
                # Share the failure of a grant that this caller has waited for.  In an outage, the callers
                # would otherwise time out one after another.
                if self._grant_error and self._grant_error is not earlier_error:
                    raise copy(self._grant_error)
                try:
                    self._lease_id = (await client.lease.grant(_TTL_S)).ID
                except KvClientError as error:
                    self._grant_error = copy(error)  # without its traceback
                    raise
                self._lease_usable_until_s = monotonic() + _TTL_S / 2
                self._free = []
                self.written.clear()
        return self._free.pop() if self._free else Receipt(self._lease_id, os.urandom(8).hex())

    def give_back(self, receipt: Receipt) -> None:
        if receipt.lease_id == self._lease_id:
            self._free.append(receipt)

    def forget_lease(self, receipt: Receipt) -> None:
        if receipt.lease_id == self._lease_id:
            self._lease_id = 0

    def note_written(self, client: Client, receipt: Receipt, key: str) -> None:
        if receipt.lease_id == self._lease_id:
            self.written.add(key)
        # Receipts in a user's prefix count against its quota, which short-lived jobs would fill.  So delete
        # them when the client closes.
        if NESTED_RECEIPTS in key and not self._deletes_on_close:
            self._deletes_on_close = True
            client._connections.releases.at_close.add(partial(self.delete_all, client))

    async def delete_all(self, client: Client, folder: str = "") -> None:
        """Delete this client's receipts.  If ``folder`` ends in ``NESTED_RECEIPTS``, delete all in it too.

        This revokes their leases.  If only the keys were deleted, a running update could miss its receipt and
        conclude that it was not applied.
        """
        async with self._lock:
            lease_ids = set()
            if self.written:
                lease_ids.add(self._lease_id)
                self._lease_id = 0
                self.written.clear()
            if folder.endswith(NESTED_RECEIPTS):
                lease_ids |= {pair.lease for pair in (await client.range(prefix_range(folder))).kvs}
            for lease_id in lease_ids - {0}:
                with suppress(LeaseNotFoundError, PermissionDeniedError):
                    await client.lease.revoke(lease_id)
