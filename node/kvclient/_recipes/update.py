"""An atomic update in steps.  Between them, each client calls the program's function in its own way."""

import asyncio
from collections.abc import Iterable, Mapping
from enum import Enum
from random import SystemRandom
from typing import Final, TypeAlias

from kvnode.backoff import Backoff
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

from kvclient._base.arguments import check_seconds, check_type
from kvclient._base.mistakes import warn_of_denied_receipts
from kvclient._base.real_time import monotonic
from kvclient._services.client import Client
from kvclient._services.receipts import RECEIPTS, Receipt
from kvclient._transport.repeating import is_temporary
from kvclient.errors import KvClientError, LeaseNotFoundError, PermissionDeniedError, without_frames
from kvclient.keys import as_bytes, as_text, as_value
from kvclient.records import Record
from kvclient.txn import compare_mod, op_delete, op_get, op_put

__all__ = ["DELETE", "UPDATE_TIMEOUT_S", "NewValue", "NewValues", "Records", "Update"]


class Deletion(Enum):
    DELETE = "delete"


DELETE: Final = Deletion.DELETE
UPDATE_TIMEOUT_S: Final = 60.0

NewValue: TypeAlias = str | bytes | Deletion | None
NewValues: TypeAlias = Mapping[str, NewValue] | None
Records: TypeAlias = dict[str, Record | None]

_APPLIED: Final = b"applied"
# Leaves the program's own sequence of random numbers alone.
_RANDOM: Final = SystemRandom()


class Update:
    """Call `read` and `write` in turn, until `write` returns the records."""

    def __init__(
        self, client: Client, keys: Iterable[str | bytes], timeout_s: float, receipts: str | None
    ) -> None:
        if isinstance(keys, str | bytes):
            raise TypeError("keys must be a list of keys; for one key, use update()")
        check_seconds("timeout_s", timeout_s)
        check_type("receipts", receipts, (str, type(None)), "a prefix or None")
        self._client, self._pool, self._timeout_s = client, client._receipts, timeout_s
        self._folder = None if receipts == RECEIPTS and self._pool.is_denied else receipts
        self._was_denied = False
        self._records: Records = dict.fromkeys(as_text(as_bytes(key)) for key in keys)
        self._revision = 0
        self._receipt: Receipt | None = None
        self._deadline_s, self._backoff = monotonic() + timeout_s, Backoff(0.005, 1)

    async def read(self) -> Records:
        # Before the read, whose revision must include the last use of the receipt.
        if self._folder is not None and self._receipt is None:
            try:
                self._receipt = await self._pool.take()
            except KvClientError as error:
                error.is_maybe_applied = False  # That was about the lease.
                raise
        answer = await self._client.txn(success=[op_get(key) for key in self._records])
        self._revision = answer.header.revision
        for key, part in zip(self._records, answer.responses, strict=True):
            self._records[key] = next(map(Record.from_message, part.response_range.kvs), None)
        return self._records.copy()

    async def write(self, values: NewValues) -> Records | None:
        """Return the new records, or None if nothing was written and the update must begin again."""
        writes = self._checked(values)
        try:
            revision = await self._commit(writes) if writes else self._revision
        except LeaseNotFoundError:  # It was revoked, or a restore has undone it.
            if self._receipt is None:
                raise
            self._pool.forget_lease(self._receipt)
            self._receipt = None
            return None
        except PermissionDeniedError:
            if self._folder != RECEIPTS:
                raise
            self._folder, self._receipt, self._was_denied = None, None, True
            return await self.write(values)
        if revision:
            if self._was_denied and not self._pool.is_denied:  # The keys themselves were not the reason.
                self._pool.is_denied = True
                warn_of_denied_receipts(RECEIPTS)
            if self._receipt:
                self._pool.give_back(self._receipt)
            return self._records | {key: self._written(key, value, revision) for key, value in writes.items()}
        if monotonic() >= self._deadline_s:
            text = f"the update was not applied: others kept changing its keys for {self._timeout_s:g} s"
            raise KvClientError(text, code=StatusCode.ABORTED)
        await asyncio.sleep(_RANDOM.uniform(0, self._backoff.take_s()))
        return None

    def _checked(self, values: NewValues) -> dict[str, bytes | None]:
        """Return the value for each key that changes, or None to delete it."""
        check_type("the function's result", values, (Mapping, type(None)), "a dict of keys and new values")
        writes: dict[str, bytes | None] = {}
        for given, value in (values or {}).items():
            if (key := as_text(as_bytes(given))) not in self._records:
                raise ValueError(f"the function returned {key!r}, which is not among the update's keys")
            if isinstance(value, Deletion):
                if self._records[key]:
                    writes[key] = None
            elif value is not None:
                writes[key] = as_value(value)
        return writes

    async def _commit(self, writes: Mapping[str, bytes | None]) -> int:
        """Return the revision of the writes, or 0 if they were not applied and never will be."""
        compare = [
            compare_mod(key, "=", old.mod_revision if old else 0) for key, old in self._records.items()
        ]
        success = [self._operation(key, value) for key, value in writes.items()]
        if receipt := self._receipt:
            receipt_key = f"{self._folder}{receipt.name}"
            is_open = compare_mod(receipt_key, "<", self._revision + 1)
            compare.append(is_open)
            success.append(op_put(receipt_key, _APPLIED, lease_id=receipt.lease_id))
        try:
            answer = await self._client.txn(compare, success)
            return answer.header.revision if answer.succeeded else 0
        except KvClientError as error:
            if not error.is_maybe_applied:
                raise
            lost = without_frames(error)
        if receipt:
            # Whichever writes the receipt first shuts out the other, so the lost request can't arrive later.
            cancel = op_put(receipt_key, "cancelled", lease_id=receipt.lease_id)
            answer = await self._insist([is_open], [cancel], [op_get(receipt_key)])
            found = answer.responses[0].response_range.kvs
            return found[0].mod_revision if found and found[0].value == _APPLIED else 0
        # A key never gets a revision back, so only one copy can succeed.  But it can be missing again.
        if any(self._records[key] for key in writes):
            answer = await self._insist(compare, success, [])
            if answer.succeeded:
                return answer.header.revision
        raise _unknown(lost, ". To let it find out, pass a prefix that you may write as receipts=")

    async def _insist(
        self,
        compare: list[rpc_pb2.Compare],
        success: list[rpc_pb2.RequestOp],
        failure: list[rpc_pb2.RequestOp],
    ) -> rpc_pb2.TxnResponse:
        deadline_s, backoff = monotonic() + self._timeout_s, Backoff(0.02, 0.5)
        while True:
            try:
                return await self._client.txn(compare, success, failure)
            except KvClientError as error:
                if not is_temporary(without_frames(error)) or monotonic() >= deadline_s:
                    raise _unknown(error) from None
            await asyncio.sleep(backoff.take_s())

    def _operation(self, key: str, value: bytes | None) -> rpc_pb2.RequestOp:
        if value is None:
            return op_delete(key)
        put = op_put(key, value)
        put.request_put.ignore_lease = bool((old := self._records[key]) and old.lease_id)
        return put

    def _written(self, key: str, value: bytes | None, revision: int) -> Record | None:
        if value is None:
            return None
        old = self._records[key] or Record(key, b"", 0, revision, 0, 0)
        return Record(key, value, revision, old.create_revision, old.version + 1, old.lease_id)


def _unknown(cause: KvClientError, advice: str = "") -> KvClientError:
    text = f"the client can't tell whether the update was applied: {cause.text}{advice}"
    return KvClientError(text, code=cause.code, endpoint=cause.endpoint, is_maybe_applied=True)
