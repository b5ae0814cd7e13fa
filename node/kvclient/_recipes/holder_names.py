"""Tells people which host and process is behind a lock.

Programs and etcd's clients read a lock's own key, so its value stays empty.  The name is a second key on the
same lease.  It is written late, so that a short lock costs no further write.
"""

import asyncio
import os
import socket
from typing import Final
from weakref import WeakSet

from kvclient._base.receipt_keys import NESTED_RECEIPTS
from kvclient._base.tasks import in_background
from kvclient._recipes.session import Session
from kvclient._services.client import Client, asynchronous
from kvclient.errors import KvClientError, PermissionDeniedError, without_frames
from kvclient.txn import compare_value, op_put

__all__ = ["lease_named_by", "name_holder"]

# Lists, watches, views and exports hide every key that contains NESTED_RECEIPTS, also those of earlier
# releases.  But it must not be in the receipts' own folder: `Receipts.delete_all` revokes all leases there.
_STEM: Final = f"~holders{NESTED_RECEIPTS}lease-"
# The console asks once a second, so nobody would see the name of a shorter lock.
_WRITE_AFTER_S: Final = 1.0

# The renewal tasks of the leases whose names are written or due.
_named: Final[WeakSet[asyncio.Task[None]]] = WeakSet()
# Clients that may not write names.  They don't try again, because each refusal fills the audit log.
_denied: Final[WeakSet[Client]] = WeakSet()


def name_holder(session: Session) -> None:
    """Write the session's name in the background, once for each lease.  A failure doesn't affect the lock."""
    client = asynchronous(session.client)
    if (renewal_task := session._task) and renewal_task not in _named and client not in _denied:
        _named.add(renewal_task)
        in_background(_write(client, session.lease_id, renewal_task))


def lease_named_by(key: bytes) -> int:
    """Return the lease whose holder this key names, or 0 for any other key."""
    _, stem, lease = key.rpartition(_STEM.encode())
    try:
        return int(lease, 16) if stem else 0
    except ValueError:
        return 0


async def _write(client: Client, lease_id: int, renewal_task: asyncio.Task[None]) -> None:
    while not (await asyncio.wait([renewal_task], timeout=_WRITE_AFTER_S))[0]:
        key = f"{client._connections.receipts.removesuffix(NESTED_RECEIPTS)}{_STEM}{lease_id:x}"
        name = f"{socket.gethostname()}, process {os.getpid()}"
        try:
            # The comparison keeps a repetition after a lost answer from writing again.
            await client.txn([compare_value(key, "=", name)], [], [op_put(key, name, lease_id=lease_id)])
            return
        except KvClientError as error:
            if isinstance(error, PermissionDeniedError):
                _denied.add(client)
            if not without_frames(error).is_temporary:
                return
