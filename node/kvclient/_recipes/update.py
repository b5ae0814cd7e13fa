"""An atomic read-modify-write, in steps.  Between them, the sync or async client calls the user's function.

An update reads its keys, and writes in a transaction that fails if any of them has changed.  Then it retries.

- The transaction also writes a receipt: an idempotency key, which shows the outcome if the response is lost.
- Updates of one client queue by key (`Turn`), so that they don't conflict with each other.
"""

import asyncio
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from enum import Enum
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary

from kvnode.backoff import Backoff
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

from kvclient import methods
from kvclient._base.arguments import check_seconds, check_ttl, check_type
from kvclient._base.mistakes import warn_of_denied_receipts
from kvclient._base.real_time import monotonic
from kvclient._base.receipt_keys import RECEIPTS
from kvclient._recipes.hosts import Host
from kvclient._recipes.receipts import Receipt, Receipts
from kvclient._recipes.turns import Queues, Turn
from kvclient._services.client import BaseClient
from kvclient._transport.retry import is_temporary
from kvclient.errors import (
    KvClientError,
    LeaseNotFoundError,
    NoSpaceError,
    PermissionDeniedError,
    QuotaExceededError,
    without_frames,
)
from kvclient.keys import as_bytes, as_text, as_value
from kvclient.records import Record, records_of
from kvclient.txn import compare_mod, op_delete, op_get, op_put

__all__ = ["DELETE", "UPDATE_TIMEOUT_S", "NewValue", "NewValues", "Records", "Update"]


class Deletion(Enum):
    DELETE = "delete"


DELETE: Final = Deletion.DELETE
UPDATE_TIMEOUT_S: Final = 60.0

NewValue: TypeAlias = str | bytes | Deletion | None
NewValues: TypeAlias = Mapping[str, NewValue] | None
Records: TypeAlias = dict[str, Record | None]
Writes: TypeAlias = Mapping[str, bytes | None]

# An update loses its turn if the user's function takes longer: it may be waiting for another update of the
# same key.
_MAX_TURN_S: Final = 1.0
# A function counts as slow if it takes more than this fraction of `_MAX_TURN_S`.
_SLOW_FRACTION: Final = 0.01
# The backoff limit includes this many round-trip times.  With fixed pauses, 50 processes on one key flood a
# slow cluster, as the test with Celery shows.
_PAUSE_ROUND_TRIPS: Final = 64

_READING_TXN: Final = replace(methods.TXN, is_read=True)


class _Shared:
    """State that a client's updates share.  It is replaced after a restart, a fork, or a change of loop."""

    def __init__(self, epoch: object) -> None:
        self.epoch = epoch
        self.receipts = Receipts()
        self.queues = Queues()


_shared: Final[WeakKeyDictionary[object, _Shared]] = WeakKeyDictionary()


class Update:
    """Call `read` and `write` in turn, until `write` returns the records.  After any error, call `close`."""

    def __init__(
        self,
        client: BaseClient,
        host: Host,
        keys: Iterable[str | bytes],
        timeout_s: float,
        receipts: str | None,
        ttl_s: int | None,
    ) -> None:
        if isinstance(keys, str | bytes):
            raise TypeError("keys must be a list of keys; for one key, use update()")
        check_seconds("timeout_s", timeout_s)
        check_type("receipts", receipts, (str, type(None)), "a prefix or None")
        if ttl_s is not None:
            check_ttl(ttl_s)
        self._client = client
        self._host = host
        self._timeout_s = timeout_s
        self._receipt_prefix = receipts
        self._ttl_s = ttl_s
        self._records: Records = dict.fromkeys(as_text(as_bytes(key)) for key in keys)
        self._gets = [op_get(key) for key in self._records]
        self._uses_default_prefix = receipts == RECEIPTS
        self._revision = 0
        #: The records as the last transaction found them, if it failed.
        self._conflict_response: rpc_pb2.TxnResponse | None = None
        self._attempts = 0
        self._pauses = 0
        self._attempts_until_pause = 1
        self._read_at_s = self._round_trip_s = 0.0
        self._receipt: Receipt | None = None
        #: The lease for the keys that this attempt creates.
        self._lease_id = 0
        self._deadline_s = monotonic() + timeout_s
        self._backoff = Backoff(0.005, 1)

    async def read(self) -> Records:
        if not self._attempts:
            shared = self._find_shared()
            self._attach(await self._host.on_loop(self._new_shared()) if shared is None else shared)
        self._attempts += 1
        self._turn.limit(None)
        answer, self._conflict_response = self._conflict_response, None
        if not self._attempts_until_pause:
            await self._pause()
            answer = None
        self._attempts_until_pause -= 1
        if answer is None or not self._turn.is_held:
            await self._turn.wait(self._deadline_s - monotonic())
            with self._before_commit():
                # Take the receipt before reading: the commit requires that it was last written at or before
                # the read's revision.
                await self._take_receipt()
                sent_s = monotonic()
                answer = await self._host.call(_READING_TXN, rpc_pb2.TxnRequest(success=self._gets))
                self._round_trip_s = monotonic() - sent_s
        self._revision = answer.header.revision
        for key, part in zip(self._records, answer.responses, strict=True):
            self._records[key] = found[0] if (found := records_of(part.response_range.kvs)) else None
        self._read_at_s = monotonic()
        self._turn.limit(_MAX_TURN_S)
        return self._records.copy()

    async def write(self, values: NewValues) -> Records | None:
        """Return the new records, or None if nothing was written and the update must begin again."""
        writes = self._checked_writes(values)
        if writes:
            self._turn.limit(None)
        try:
            revision = await self._commit_with_lease(writes) if writes else self._revision
        except LeaseNotFoundError:  # The lease was revoked, or lost in a restore from backup.
            if self._receipt is None or (self._attempts > 1 and monotonic() >= self._deadline_s):
                raise
            self._receipt_pool.forget_lease(self._receipt)
            self._receipt = None
            self._turn.limit(_MAX_TURN_S)
            return None
        if revision:
            self.close()
            return self._records | {
                key: self._new_record(key, value, revision) for key, value in writes.items()
            }
        if monotonic() >= self._deadline_s:
            raise _contended(self._timeout_s)
        self._turn.limit(_MAX_TURN_S)  # A signal handler may run before the next step.
        return None

    def close(self) -> None:
        if not self._attempts:
            return
        # The next update in the queue shall find the receipt.
        if receipt := self._receipt:
            self._receipt = None
            self._receipt_pool.give_back(receipt)
        # If the limit is still set, nothing was written.  Slow functions that only read can't conflict, so
        # let the waiting updates run concurrently.
        if self._turn.is_limited and monotonic() - self._read_at_s > _MAX_TURN_S * _SLOW_FRACTION:
            self._turn.wake_all()
        self._turn.leave()

    async def _pause(self) -> None:
        """Back off after conflicts.  The slower the cluster answers, the longer the pause.

        After the n-th pause, the update makes n + 1 attempts in a row.  These retries need no read, because a
        failed transaction returns the current records.  So the longer an update has waited, the better its
        chance against newer updates.
        """
        self._pauses += 1
        self._attempts_until_pause = self._pauses + 1
        # Use the faster of the read and the write, because one may have waited for an election.
        round_trip_s = min(self._round_trip_s, monotonic() - self._read_at_s)
        limit_s = min(self._backoff.take_s() + _PAUSE_ROUND_TRIPS * round_trip_s, self._timeout_s / 8)
        jitter = os.urandom(1)[0] / 255  # The module random would disturb the program's own sequence.
        await self._host.on_loop(asyncio.sleep(min(limit_s * jitter, self._deadline_s - monotonic())))

    def _epoch(self) -> object:
        return self._host.loop, self._client._connections.restarts

    def _find_shared(self) -> _Shared | None:
        shared = _shared.get(self._client._connections)
        return shared if shared is not None and shared.epoch == self._epoch() else None

    async def _new_shared(self) -> _Shared:
        shared = _shared[self._client._connections] = self._find_shared() or _Shared(self._epoch())
        return shared

    def _attach(self, shared: _Shared) -> None:
        self._receipt_pool = shared.receipts
        if self._uses_default_prefix:
            receipt_prefix = self._client._connections.receipts or RECEIPTS
            self._receipt_prefix = None if receipt_prefix == self._receipt_pool.denied else receipt_prefix
        queues = Queues() if self._host.interrupts_another else shared.queues
        self._turn = Turn(queues, list(self._records), self._host)

    @contextmanager
    def _before_commit(self) -> Iterator[None]:
        """Wrap requests that can't apply the update, so that their errors say "not applied"."""
        try:
            yield
        except KvClientError as error:
            # Wake the queued updates, or they would time out one after the other.
            if is_temporary(error):
                self._turn.wake_all()
            error.is_maybe_applied = False
            raise

    async def _take_receipt(self) -> None:
        if self._receipt_prefix is not None and self._receipt is None:
            try:
                pool = self._receipt_pool
                self._receipt = pool.take_free() or await self._host.on_loop(pool.take(self._client))
            except KvClientError as error:
                # After other errors, continue without a receipt: a full store grants no lease, but allows
                # deletions.
                if is_temporary(error):
                    raise

    def _checked_writes(self, values: NewValues) -> dict[str, bytes | None]:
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

    async def _commit_with_lease(self, writes: Writes) -> int:
        if self._ttl_s is None or all(self._records[key] for key in writes):
            return await self._commit_with_receipt(writes)
        with self._before_commit():
            self._lease_id = (await self._host.on_loop(self._client.lease.grant(self._ttl_s))).ID
        is_unused = False
        try:
            revision = await self._commit_with_receipt(writes)
            is_unused = not revision
            return revision
        except KvClientError as error:
            is_unused = not without_frames(error).is_maybe_applied
            raise
        finally:
            if is_unused:
                with suppress(KvClientError):  # Then it expires by itself.
                    await self._host.on_loop(self._client.lease.revoke(self._lease_id))

    async def _commit_with_receipt(self, writes: Writes) -> int:
        """Commit.  If a quota, a limit or a permission refuses the receipt, commit without it."""
        receipt_prefix = self._receipt_prefix
        was_denied = False
        if self._receipt:
            try:
                return await self._commit(writes, receipt_prefix)
            except PermissionDeniedError:
                if not self._uses_default_prefix:
                    raise
                was_denied = True
            except KvClientError as error:
                if is_temporary(error) or isinstance(error, LeaseNotFoundError):
                    raise
        try:
            revision = await self._commit(writes, None)
        except QuotaExceededError as error:
            # Receipts in the user's own prefix count against its quota, so deleting them may make room.
            has_own_receipts = receipt_prefix != RECEIPTS and not was_denied
            if receipt_prefix is None or not has_own_receipts or without_frames(error).retry_s is not None:
                raise
            with self._before_commit():
                await self._host.on_loop(self._receipt_pool.delete_all(self._client, receipt_prefix))
            revision = await self._commit(writes, None)
        # The commit was permitted without the receipt, so the receipt was the reason for the denial.
        if was_denied and receipt_prefix and receipt_prefix != self._receipt_pool.denied:
            self._receipt_pool.denied = receipt_prefix
            warn_of_denied_receipts(receipt_prefix)
        return revision

    async def _commit(self, writes: Writes, receipt_prefix: str | None) -> int:
        """Return the revision of the writes, or 0 if they were not applied and never will be."""
        compare = [
            compare_mod(key, "=", old.mod_revision if old else 0) for key, old in self._records.items()
        ]
        success = [self._operation(key, value) for key, value in writes.items()]
        failure = []  # Without a receipt, the request is as small as it can be.
        if receipt := (None if receipt_prefix is None else self._receipt):
            # Receipt keys are reused, so a delayed request of an earlier, cancelled update may write this key
            # too.  A random nonce as the value identifies our own write.
            receipt_key = f"{receipt_prefix}{receipt.name}"
            nonce = os.urandom(8).hex().encode()
            is_receipt_unused = compare_mod(receipt_key, "<", self._revision + 1)
            compare.append(is_receipt_unused)
            success.append(op_put(receipt_key, nonce, lease_id=receipt.lease_id))
            failure = self._gets
        try:
            request = rpc_pb2.TxnRequest(compare=compare, success=success, failure=failure)
            answer = await self._host.call(methods.TXN, request)
            if receipt and answer.succeeded:
                self._receipt_pool.note_written(self._client, receipt, receipt_key)
            elif receipt:
                self._conflict_response = answer
            return answer.header.revision if answer.succeeded else 0
        except KvClientError as error:
            txn_error = without_frames(error)
        # etcd may apply the write that fills its quota, and still return this error.
        if receipt and isinstance(txn_error, NoSpaceError):
            look_up = self._txn_with_retries([], [op_get(receipt_key)], [])
            if revision := _revision_of(nonce, await self._host.on_loop(look_up)):
                return revision
            raise txn_error
        if not txn_error.is_maybe_applied:
            raise txn_error
        self._turn.leave()
        if receipt:
            # The transaction got no response, and may still be in flight.  It requires an unused receipt, so
            # writing the receipt now cancels it.  If the receipt has been written already, its nonce shows
            # whether the transaction was applied.
            cancel = op_put(receipt_key, "cancelled", lease_id=receipt.lease_id, prev_kv=True)
            answer = await self._host.on_loop(
                self._txn_with_retries([is_receipt_unused], [cancel], [op_get(receipt_key)])
            )
            was_missing = answer.succeeded and not answer.responses[0].response_put.HasField("prev_kv")
            if was_missing and receipt_key in self._receipt_pool.written:
                raise _unknown_outcome(txn_error, ", and somebody has deleted its receipt")
            return _revision_of(nonce, answer)
        # Without a receipt, send the transaction again.  A key's mod revision never repeats, so only one copy
        # can succeed.  That doesn't hold for a missing key, which can be created and deleted again.
        if any(self._records[key] for key in writes):
            answer = await self._host.on_loop(self._txn_with_retries(compare, success, []))
            if answer.succeeded:
                return answer.header.revision
        raise _unknown_outcome(
            txn_error, ". To let it find out, pass a prefix that you may write as receipts="
        )

    async def _txn_with_retries(
        self,
        compare: list[rpc_pb2.Compare],
        success: list[rpc_pb2.RequestOp],
        failure: list[rpc_pb2.RequestOp],
    ) -> rpc_pb2.TxnResponse:
        deadline_s = monotonic() + self._timeout_s
        backoff = Backoff(0.02, 0.5)
        while True:
            try:
                return await self._client._txn(compare, success, failure)
            except KvClientError as error:
                if not is_temporary(without_frames(error)) or monotonic() >= deadline_s:
                    raise _unknown_outcome(error) from None
            await asyncio.sleep(backoff.take_s())

    def _operation(self, key: str, value: bytes | None) -> rpc_pb2.RequestOp:
        if value is None:
            return op_delete(key)
        old = self._records[key]
        put = op_put(key, value, lease_id=0 if old else self._lease_id)
        put.request_put.ignore_lease = bool(old and old.lease_id)
        return put

    def _new_record(self, key: str, value: bytes | None, revision: int) -> Record | None:
        if value is None:
            return None
        old = self._records[key] or Record(key, b"", 0, revision, 0, self._lease_id)
        return Record(key, value, revision, old.create_revision, old.version + 1, old.lease_id)


def _revision_of(nonce: bytes, answer: rpc_pb2.TxnResponse) -> int:
    found = answer.responses[0].response_range.kvs
    return found[0].mod_revision if found and found[0].value == nonce else 0


def _contended(timeout_s: float) -> KvClientError:
    text = f"the update was not applied: others kept changing its keys for {timeout_s:g} s"
    error = KvClientError(text, code=StatusCode.ABORTED)
    error.is_temporary = True
    return error


def _unknown_outcome(cause: KvClientError, advice: str = "") -> KvClientError:
    text = f"the client can't tell whether the update was applied: {cause.text}{advice}"
    return KvClientError(text, code=cause.code, endpoint=cause.endpoint, is_maybe_applied=True)
