"""The keys by which updates find out whether an unanswered transaction was applied.

The updated keys can't tell: two workers that count from 7 both write 8.  So the transaction also writes a key
that only its sender uses.  A client has one for each update that runs at a time, and they expire together.
"""

import asyncio
import os
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvclient._base.mistakes import warn_of_denied_receipts
from kvclient._base.real_time import monotonic
from kvclient._base.receipt_keys import NESTED_RECEIPTS, RECEIPTS
from kvclient._services.client import Client
from kvclient._transport.repeating import Repeater
from kvclient.errors import LeaseNotFoundError, PermissionDeniedError
from kvclient.keys import prefix as prefix_range
from kvclient.txn import compare_mod, op_delete

__all__ = ["RECEIPTS", "Receipt", "Receipts"]

# Nobody renews the lease.  It is handed out for half of this time, which leaves the rest for an outage.
_TTL_S: Final = 600


class Receipt(NamedTuple):
    lease_id: int
    name: str


class Receipts:
    """The receipts of one client in one event loop."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._lease_id, self._until_s = 0, 0.0
        self._free: list[Receipt] = []
        #: The prefixes that the user may write.  The empty one stands for `RECEIPTS`.
        self._writable = {""}
        #: Keys that the user may write without any prefix.  They are forgotten with the lease.
        self._lone_keys: set[str] = set()
        self._has_warned = False
        #: The keys that were written with the present lease.
        self.written: set[str] = set()
        self._ends_with_client = False

    async def take(self, client: Client) -> Receipt:
        async with self._lock:
            if not self._lease_id or monotonic() > self._until_s:
                self._lease_id = (await client.lease.grant(_TTL_S)).ID
                self._until_s, self._free = monotonic() + _TTL_S / 2, []
                self._lone_keys.clear()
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
        if NESTED_RECEIPTS in key and not self._ends_with_client:  # Short jobs would fill their user's quota.
            self._ends_with_client = True
            client._connections.releases.at_close.add(partial(self.delete_all, client))

    async def delete_all(self, client: Client, folder: str = "") -> None:
        """Delete this client's receipts, and everybody's if ``folder`` is the default one in a user's prefix.

        This revokes their leases.  After a plain deletion, an update could take itself for not applied.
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

    async def folder_for(self, client: Client, key: str, *, was_denied: bool = False) -> str | None:
        """Return the default folder for the receipts of ``key``, or None if the user may write none."""
        known = self._known_prefix(key)
        if known is None or was_denied:
            async with self._lock:
                if known in self._writable and not await _may_write(client, known):
                    self._writable.discard(known)
                if (known := self._known_prefix(key)) is None and key not in self._lone_keys:
                    known = await self._find_prefix(client, key)
        return None if known is None else _folder(known)

    def warn_once(self, key: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            warn_of_denied_receipts(key)

    def _known_prefix(self, key: str) -> str | None:
        return min(filter(key.startswith, self._writable), default=None)

    async def _find_prefix(self, client: Client, key: str) -> str | None:
        """Bisect for the shortest one.  Further down, a receipt might land in a queue or a lock."""
        if not await _may_write(client, key):
            self._lone_keys.add(key)
            return None
        denied, allowed = -1, len(key)
        while allowed - denied > 1:
            middle = (denied + allowed) // 2
            if await _may_write(client, key[:middle]):
                allowed = middle
            else:
                denied = middle
        self._writable.add(key[:allowed])
        return key[:allowed]


def _folder(prefix: str) -> str:
    return prefix + NESTED_RECEIPTS if prefix else RECEIPTS


async def _may_write(client: Client, prefix: str) -> bool:
    """Servers also check the permissions for the branch of a transaction that doesn't run."""
    never, write = compare_mod(_folder(prefix), "<", 0), op_delete(_folder(prefix))
    try:
        await Repeater(client._connections).send(lambda: client.txn([never], [write]))
    except PermissionDeniedError:
        return False
    return True
