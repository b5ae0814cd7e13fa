"""Receipts: idempotency keys that show whether an update was applied after its response is lost.

The updated keys can't show that: two workers that increment 7 both write 8.  So the transaction also writes a
key that only its sender uses.  A client has one receipt for each concurrent update, all on one lease.
"""

import os
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvclient._base.real_time import monotonic
from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._base.single_flight import SingleFlight
from kvclient._services.client import BaseClient
from kvclient.errors import LeaseNotFoundError, PermissionDeniedError
from kvclient.keys import prefix as prefix_range

__all__ = ["Receipt", "Receipts"]

# The TTL of the receipts' lease, which is never renewed.  New updates use the lease only for the first half
# of its TTL, so that a receipt outlasts an outage.
_TTL_S: Final = 600


class Receipt(NamedTuple):
    lease_id: int
    name: str


class Receipts:
    """The pool of receipts of one client in one event loop.  Any thread may call its plain methods."""

    def __init__(self) -> None:
        self._grants = SingleFlight()
        self._lease_id = 0
        self._lease_usable_until_s = 0.0
        self._free: list[Receipt] = []
        #: The default prefix for receipts, once the cluster has denied this user a write there.
        self.denied: str | None = None
        #: The keys that were written with the current lease.
        self.written: set[str] = set()
        self._deletes_on_close = False

    async def take(self, client: BaseClient) -> Receipt:
        await self._grants.run(partial(self._grant_lease, client), self._needs_lease)
        return self._pop_free() or Receipt(self._lease_id, os.urandom(8).hex())

    def take_free(self) -> Receipt | None:
        """Like `take`, if that needs no request and no new receipt."""
        return None if self._needs_lease() else self._pop_free()

    def _pop_free(self) -> Receipt | None:
        try:
            return self._free.pop()
        except IndexError:
            return None

    def _needs_lease(self) -> bool:
        return not self._lease_id or monotonic() > self._lease_usable_until_s

    async def _grant_lease(self, client: BaseClient) -> None:
        lease_id = (await client.lease.grant(_TTL_S)).ID
        # In this order, other threads neither take nor give back a receipt until all is replaced.
        self._lease_id = 0
        self._free = []
        self.written.clear()
        self._lease_usable_until_s = monotonic() + _TTL_S / 2
        self._lease_id = lease_id

    def give_back(self, receipt: Receipt) -> None:
        free = self._free  # The event loop may replace the lease and this list after the comparison.
        if receipt.lease_id == self._lease_id:
            free.append(receipt)

    def forget_lease(self, receipt: Receipt) -> None:
        if receipt.lease_id == self._lease_id:
            self._lease_id = 0

    def note_written(self, client: BaseClient, receipt: Receipt, key: str) -> None:
        if receipt.lease_id == self._lease_id:
            self.written.add(key)
        # Receipts in a user's prefix count against its quota, which short-lived jobs would fill.  So delete
        # them when the client closes.
        if NESTED_RECEIPTS in key and not self._deletes_on_close:
            self._deletes_on_close = True
            client._connections.releases.at_close.add(partial(self.delete_all, client))

    async def delete_all(self, client: BaseClient, folder: str = "") -> None:
        """Delete this client's receipts.  If ``folder`` ends in ``NESTED_RECEIPTS``, delete all in it too.

        This revokes their leases.  If only the keys were deleted, a running update could miss its receipt and
        conclude that it was not applied.
        """
        async with self._grants.lock:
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
