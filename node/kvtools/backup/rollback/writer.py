"""Writes a rollback's plan.  Each transaction writes its keys only if they are still as the plan saw them."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterable
from typing import Final, NamedTuple

from kvclient._services.client import Client
from kvclient.errors import (
    AuthenticationFailedError,
    KvClientError,
    LeaseNotFoundError,
    NoSpaceError,
    PermissionDeniedError,
    QuotaExceededError,
    was_refused,
)
from kvclient.methods import TXN
from kvclient.txn import compare_lease, compare_mod, compare_value, op_get
from kvnode.pb.rpc_pb2 import Compare, TxnRequest, TxnResponse
from kvnode.status import StatusCode

from kvtools.backup.rollback.plan import WRITES, Outcome, Step

__all__ = ["BatchResult", "refusal_of", "write", "write_batch"]

#: The number of concurrent transactions.  A member answers several at once, and needs more to work on while
#: this program builds the next ones.
_IN_FLIGHT: Final = 8
#: How often to retry a transaction whose outcome is unknown, as during an election.
_RETRIES: Final = 3
#: No more is in flight than the link has carried in this time, so that other calls don't time out behind it.
_PACE_S: Final = 2.0
#: This much may always be in flight.  It takes 2 s at 2 Mbit/s.
_BURST_BYTES: Final = 500_000
#: A transaction gets more time than other calls, enough to send it at 1 Mbit/s.
_SLOWEST_BYTES_PER_S: Final = 125_000


class BatchResult(NamedTuple):
    """A batch with the outcomes that its steps actually had."""

    steps: list[Step]
    #: The revision of each key whose write the cluster has confirmed.
    written: dict[bytes, int]


class _Pace:
    """Limits the bytes in flight to those that were answered in the last `_PACE_S`."""

    def __init__(self) -> None:
        self.in_flight_bytes = 0
        self._now = asyncio.get_running_loop().time
        #: The time and size of each recent answer, and the sum of the sizes.
        self._recent = deque[tuple[float, int]]()
        self._recent_bytes = 0

    def finish(self, size_bytes: int) -> None:
        self.in_flight_bytes -= size_bytes
        self._recent.append((self._now(), size_bytes))
        self._recent_bytes += size_bytes

    def allows(self, size_bytes: int) -> bool:
        while self._recent and self._recent[0][0] < self._now() - _PACE_S:
            self._recent_bytes -= self._recent.popleft()[1]
        return self.in_flight_bytes + size_bytes <= max(self._recent_bytes, _BURST_BYTES)


async def write(client: Client, batches: Iterable[list[Step]]) -> AsyncGenerator[BatchResult, None]:
    """Write the batches, and yield them in order.  On a fast link, several are in flight at once."""
    pace = _Pace()

    async def send(batch: list[Step], size_bytes: int) -> BatchResult:
        written: dict[bytes, int] = {}
        try:
            return BatchResult(await write_batch(client, batch, written), written)
        finally:
            pace.finish(size_bytes)

    running: deque[asyncio.Task[BatchResult]] = deque()
    is_making_room = False
    try:
        for batch in batches:
            # Transactions can overtake each other, and this one may need the quota that earlier ones free.
            while running and is_making_room and not batch[-1].makes_room:
                yield await running.popleft()
            is_making_room = batch[0].makes_room
            size_bytes = _sent_bytes(batch)
            while running and not pace.allows(size_bytes):
                yield await running.popleft()
            pace.in_flight_bytes += size_bytes
            running.append(asyncio.create_task(send(batch, size_bytes)))
            await asyncio.sleep(0)  # send this request before building the next
            if len(running) == _IN_FLIGHT:
                yield await running.popleft()
        while running:
            yield await running.popleft()
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def write_batch(
    client: Client, steps: list[Step], written: dict[bytes, int] | None = None
) -> list[Step]:
    """Write the steps in one transaction.  If a changed key or a limit fails it, retry each half.

    ``written`` gets the revision of each key whose write the cluster has confirmed.
    """
    writes = [step for step in steps if step.outcome in WRITES]
    try:
        revision = await _commit(client, _request(writes)) if writes else 0
        if revision and written is not None:
            written |= {step.key: revision for step in writes}
        if not writes or revision or await _are_applied(client, writes):
            return steps
        outcome = Outcome.CHANGED
        reason = ""
    except LeaseNotFoundError:
        outcome = Outcome.LEASE_ENDED
        reason = ""
    except KvClientError as error:
        if not _depends_on_batch(error, writes):
            raise
        outcome = Outcome.REFUSED
        reason = error.text
    if len(writes) == 1:
        return [
            step._replace(outcome=outcome, reason=reason) if step is writes[0] else step for step in steps
        ]
    half = len(steps) // 2
    return await write_batch(client, steps[:half], written) + await write_batch(client, steps[half:], written)


async def refusal_of(client: Client, step: Step) -> str:
    """Return why the step is beyond the cluster's limits, if it is.  This changes no key."""
    # No key has the mod revision -1, so the comparison fails and nothing is written.
    failing_step = step._replace(seen_revision=-1, lease_id=0)
    try:
        await _commit(client, _request([failing_step]))
    except KvClientError as error:
        if not _depends_on_batch(error, [failing_step]):
            raise
        return error.text
    return ""


def _sent_bytes(steps: list[Step]) -> int:
    return sum(2 * len(step.key) + len(step.value) for step in steps if step.outcome in WRITES)


def _timeout_s(client: Client, size_bytes: int) -> float:
    return client._connections.timeout_s + size_bytes / _SLOWEST_BYTES_PER_S


def _request(writes: list[Step]) -> TxnRequest:
    # Built in place, because the functions of kvclient.txn would copy each value twice more.
    request = TxnRequest()
    by_mod = Compare.MOD
    removed = Outcome.REMOVED
    add_compare, add_op = request.compare.add, request.success.add
    for step in writes:
        # One comparison of the whole range would miss a deleted key.
        add_compare(key=step.key, target=by_mod, mod_revision=step.seen_revision)
        if step.outcome is removed:
            add_op().request_delete_range.key = step.key
        else:
            put = add_op().request_put
            put.key = step.key
            put.value = step.value
            put.lease = step.lease_id
    return request


async def _commit(client: Client, request: TxnRequest, retries: int = _RETRIES) -> int:
    """Return the transaction's revision, or 0 if a comparison has failed."""
    try:
        response = await _send_rate_limited(client, request)
        return response.header.revision if response.succeeded else 0
    except KvClientError as error:
        if not (error.is_maybe_applied and retries):
            raise
    # Retrying is safe: if the first attempt was applied, the retry's comparisons fail.
    return await _commit(client, request, retries - 1)


async def _send_rate_limited(client: Client, request: TxnRequest) -> TxnResponse:
    while True:
        try:
            return await client.call(TXN, request, timeout_s=_timeout_s(client, request.ByteSize()))
        except QuotaExceededError as error:
            if error.retry_s is None:
                raise
            await asyncio.sleep(error.retry_s)


async def _are_applied(client: Client, writes: list[Step]) -> bool:
    """Return whether the keys are as they should be, after a lost answer or an interrupted run."""
    puts = [step for step in writes if step.outcome is not Outcome.REMOVED]
    gone = [compare_mod(step.key, "=", 0) for step in writes if step.outcome is Outcome.REMOVED]
    values = [compare_value(step.key, "=", step.value) for step in puts]
    leases = [compare_lease(step.key, "=", step.lease_id) for step in puts]
    read = [op_get(writes[0].key, keys_only=True)]  # Without a read, the comparisons are not linearizable.
    same = await client.txn(gone + values, read, timeout_s=_timeout_s(client, _sent_bytes(writes)))
    return same.succeeded and (await client.txn(leases, read)).succeeded


def _depends_on_batch(error: KvClientError, writes: list[Step]) -> bool:
    """Return whether the error may be specific to these keys or their number, so that splitting helps."""
    if isinstance(error, PermissionDeniedError):
        # Using a lease needs write permission for all its keys, even outside the prefix.
        return any(step.lease_id and step.outcome is not Outcome.REMOVED for step in writes)
    is_limit = error.code in (StatusCode.INVALID_ARGUMENT, StatusCode.RESOURCE_EXHAUSTED)
    return (
        is_limit
        and not isinstance(error, NoSpaceError | AuthenticationFailedError)
        and not was_refused(error.text)
    )
