"""Puts and deletes keys in the store's open transaction, and keeps their leases up to date.

Single commands, transactions and revoked leases all use this module, so that the lessor and the stored
records always agree on a key's lease.
"""

from collections.abc import Sequence

from kvnode.apply.errors import KeyNotFoundError
from kvnode.apply.quotas.ledger import Ledger
from kvnode.base.steps import RECORDS_PER_STEP, Steps, slices_of
from kvnode.lease.errors import LeaseNotFoundError
from kvnode.lease.lessor import Lessor
from kvnode.mvcc.records import parse_record
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse
from kvnode.read.ranges import stop_of
from kvnode.read.txn import STEP_VALUES
from kvnode.status import KvError

__all__ = ["KeyWriter"]


class KeyWriter:
    """Writes keys, attaches them to leases or detaches them, and counts them for quotas."""

    __slots__ = ("_ledger", "_lessor", "_store")

    def __init__(self, store: Store, lessor: Lessor, ledger: Ledger) -> None:
        self._ledger = ledger
        self._store = store
        self._lessor = lessor

    def refusal(self, request: PutRequest) -> KvError | None:
        """Return why a put must be refused, or None.  Changes nothing."""
        return self._lease_refusal(request) or self._key_refusal(request)

    def refusal_in_txn(self, request: PutRequest) -> KvError | None:
        """``refusal`` for a put in a transaction.  As in etcd, it checks the key before the lease."""
        return self._key_refusal(request) or self._lease_refusal(request)

    def _lease_refusal(self, request: PutRequest) -> KvError | None:
        lease = request.lease
        return LeaseNotFoundError() if lease and lease not in self._lessor else None

    def _key_refusal(self, request: PutRequest) -> KvError | None:
        needs_key = request.ignore_value or request.ignore_lease
        return KeyNotFoundError() if needs_key and not self._store.index.latest(request.key) else None

    def fetch_kept_value(self, request: PutRequest) -> Steps[None]:
        """Prefetch the value that a put with ``ignore_value`` keeps, so that ``put`` needs no disk read."""
        latest = self._store.index.latest(request.key)
        if latest and not self._store.record(latest, may_wait=False):
            yield self._store.prefetch([latest])

    def put(self, request: PutRequest, response: PutResponse | None) -> None:
        """Run a put that ``refusal`` has allowed; fills in ``response`` unless it is None."""
        store = self._store
        key, value, lease = request.key, request.value, request.lease
        if request.ignore_value:
            # The same transaction may have deleted the key after ``refusal``: then there is no value to keep.
            latest = store.index.latest(key)
            value = parse_record(store.record(latest)).value if latest else b""
        if request.ignore_lease:
            lease = store.leases.get(key, 0)
        if response is not None:
            if request.prev_kv:
                previous = store.index.latest(key)
                if previous:
                    response.prev_kv.CopyFrom(store.previous_pair(previous))
            response.header.revision = store.writer_revision + 1
        self.set(key, value, lease)

    def set(self, key: bytes, value: bytes, lease: int) -> None:
        """Set a key's value and lease.  The lease must exist, or be 0."""
        store = self._store
        leases = store.leases
        old_lease = leases.get(key, 0) if leases else 0
        if old_lease and lease != old_lease:
            # Assigning to an existing dict entry keeps the old key object.  Delete the entry first, so that
            # the store and the new lease share one ``bytes`` object instead of holding two copies.
            del leases[key]
        previous = store.put(key, value, lease)
        if self._ledger.is_on:
            self._ledger.record(key, len(key) + len(value), previous)
        operations = store.operations
        operations.puts += 1
        operations.put_bytes += len(key) + len(value)
        if lease != old_lease:
            if old_lease:
                self._lessor.detach(key, old_lease)
            if lease:
                self._lessor.attach(key, lease)

    def delete_range(self, request: DeleteRangeRequest, response: DeleteRangeResponse | None) -> Steps[None]:
        """Delete the keys of a range, in steps; fills in ``response`` unless it is None."""
        store = self._store
        index = store.index
        start, range_end = request.key, request.range_end
        stop = stop_of(range_end)
        deleted = 0
        has_stub = False
        step_keys = STEP_VALUES if response is not None and request.prev_kv else RECORDS_PER_STEP
        while not range_end or stop is None or start < stop:
            last: bytes | None = None
            if range_end:
                versions, last = index.slice(start, stop, step_keys)
            else:
                packed = index.latest(start)
                versions = [(start, packed)] if packed else []
            if response is not None and request.prev_kv:
                for _, packed in versions:
                    # If memory is short or the record isn't cached, the pair is a placeholder without a key,
                    # which is filled in when the response is sent.  All pairs after a placeholder must be
                    # placeholders too.
                    pair = store.previous_pair(packed, has_stub)
                    has_stub = not pair.key
                    response.prev_kvs.append(pair)
            if versions:
                self._delete([key for key, _ in versions])
            deleted += len(versions)
            if last is None:
                break
            yield None
        store.operations.deletes += 1
        if response is not None:
            response.deleted = deleted
            response.header.revision = store.read_revision

    def delete_if_live(self, key: bytes) -> bool:
        """Like ``delete_range`` for one key.  If there is no such key, do nothing and return False."""
        if not self._store.index.latest(key):
            return False
        self._delete([key])
        self._store.operations.deletes += 1
        return True

    def delete(self, keys: Sequence[bytes]) -> Steps[None]:
        """Delete keys, in steps.  They must exist and be sorted."""
        for step, step_slice in enumerate(slices_of(keys, RECORDS_PER_STEP)):
            if step:
                yield None
            self._delete(step_slice)

    def _delete(self, keys: list[bytes]) -> None:
        leases = self._store.leases
        if leases:
            for key in keys:
                if lease := leases.get(key, 0):
                    self._lessor.detach(key, lease)
        versions = self._store.delete_many(keys)
        if self._ledger.is_on:
            for at, key in enumerate(keys):
                self._ledger.record(key, 0, versions[at])
