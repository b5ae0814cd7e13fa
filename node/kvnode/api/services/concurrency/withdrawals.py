"""Deletes the keys of failed Lock and Campaign calls, however long the member can't write.

Such a key would later hold the lock for a client that doesn't know it, and that may renew its lease forever.
Only a key that is already the first when a retry gets through stays until its lease ends.
"""

from __future__ import annotations

import asyncio
import logging
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from kvnode.apply.commands import CommandKind
from kvnode.apply.txn import check_comparisons
from kvnode.auth.caller import MEMBER
from kvnode.backoff import Backoff
from kvnode.pb.rpc_pb2 import Compare, DeleteRangeRequest, RequestOp, TxnRequest
from kvnode.server.jobs import supervised
from kvnode.status import KvError
from kvnode.storage.keyspace import prefix_end

if TYPE_CHECKING:
    from kvnode.server.member import Member

__all__ = ["Withdrawal", "Withdrawals", "is_written_at"]

#: How many deletions are repeated at a time.  They use the room that is reserved for the member's commands.
_BATCH: Final = 128
#: The longest pause is short, because others may wait for the lock.
_FIRST_PAUSE_S: Final = 0.05
_LONGEST_PAUSE_S: Final = 0.5

log = logging.getLogger(__name__)


class Withdrawal(NamedTuple):
    """A key to delete, unless another call has written it since, or may hold the lock with it."""

    prefix: bytes
    key: bytes
    lease_id: int
    create_revision: int
    mod_revision: int
    #: Whether another call may use the key too.  That call may hold the lock once the key is the first.
    is_shared: bool

    def request(self) -> TxnRequest:
        step = RequestOp(request_delete_range=DeleteRangeRequest(key=self.key))
        if self.is_shared:
            is_first = Compare(
                key=self.prefix,
                range_end=prefix_end(self.prefix) or b"\0",
                target=Compare.CREATE,
                result=Compare.GREATER,
                create_revision=self.create_revision - 1,
            )
            step = RequestOp(request_txn=TxnRequest(compare=[is_first], failure=[step]))
        return TxnRequest(compare=[is_written_at(self.key, self.mod_revision)], success=[step])


class Withdrawals:
    """The deletions of one member.  It acts as itself, because the caller's token may have expired."""

    def __init__(self, member: Member) -> None:
        self._member = member
        #: The deletions that have failed, next one first.  There is at most one for each key in the store.
        self._failed: dict[bytes, Withdrawal] = {}
        self._repeating: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        """The number of deletions to repeat."""
        return len(self._failed)

    async def withdraw(self, withdrawal: Withdrawal) -> None:
        """Try once.  After a failure, go on in the background until it succeeds or the lease ends."""
        error = await self._attempt(withdrawal)
        if error is None:
            return
        # The client has its error by now, and may take the lock with the same key by its own recipe, which
        # writes nothing.  So the retries spare the first key.
        withdrawal = withdrawal._replace(is_shared=True)
        # Only the deletion of the key's last version can succeed.
        other = self._failed.get(withdrawal.key)
        if other is None or other.mod_revision < withdrawal.mod_revision:
            self._failed[withdrawal.key] = withdrawal
        if self._repeating is None or self._repeating.done():
            log.warning("can't delete the key of a failed Lock or Campaign yet; retrying: %s", error)
            self._repeating = asyncio.create_task(supervised("deleting abandoned lock keys", self._repeat))

    async def _repeat(self) -> None:
        backoff = Backoff(_FIRST_PAUSE_S, _LONGEST_PAUSE_S)
        while self._failed and not self._member.consensus.is_stopping:
            batch = list(islice(self._failed.values(), _BATCH))
            errors = await asyncio.gather(*map(self._attempt, batch))
            for withdrawal, error in zip(batch, errors, strict=True):
                if self._failed[withdrawal.key] is withdrawal:
                    del self._failed[withdrawal.key]
                    if error is not None:
                        self._failed[withdrawal.key] = withdrawal
            if all(errors):
                await asyncio.sleep(backoff.take_s())

    async def _attempt(self, withdrawal: Withdrawal) -> str | None:
        """Return why the deletion must be repeated, or None."""
        member, request = self._member, withdrawal.request()
        try:
            check_comparisons(member.applier.store, request)
            await member.consensus.propose_and_wait(CommandKind.TXN, request.SerializeToString(), MEMBER)
        except KvError as error:
            # While a snapshot replaces the state, the leases are unknown.
            may_exist = member.applier.store.is_unloaded or withdrawal.lease_id in member.applier.lessor
            return error.without_frames().message if may_exist else None
        return None


def is_written_at(key: bytes, mod_revision: int) -> Compare:
    """Return a comparison: the key was last written at this revision."""
    return Compare(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=mod_revision)
