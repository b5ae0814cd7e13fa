"""Checks whether a user may send a request.

Reads are checked before they run, writes when they are applied.  A transaction needs permission for both
branches and everything nested in them, although only one branch runs.  Otherwise the response would reveal
the result of comparisons with keys that the caller may not read.
"""

from collections.abc import Container, Iterable

from kvnode.apply.checks import UNLIMITED_OPS
from kvnode.apply.commands import parse
from kvnode.apply.updates import read_put, read_puts
from kvnode.auth.caller import Caller
from kvnode.auth.store import AuthStore
from kvnode.lease.lessor import Lessor
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest

__all__ = ["Permissions"]


class Permissions:
    """Checks whole requests.  All methods raise ``AuthError``, and allow everything while auth is off."""

    __slots__ = ("_auth", "_lessor")

    def __init__(self, auth: AuthStore, lessor: Lessor) -> None:
        self._auth = auth
        self._lessor = lessor

    def check_range(self, caller: Caller, request: RangeRequest) -> None:
        """Reading needs read permission on the whole range."""
        self._auth.check_read(caller, request.key, request.range_end)

    def check_put(self, caller: Caller, request: PutRequest, checked_leases: Container[int] = ()) -> None:
        """Putting needs write permission, and read permission too if the previous pair is requested.

        Attaching the key to a lease needs the permissions for revoking the lease, unless the lease is in
        ``checked_leases``.
        """
        auth = self._auth
        auth.check_write(caller, request.key)
        if request.lease and request.lease not in checked_leases:
            self.check_lease_write(caller, request.lease)
        if request.prev_kv:
            auth.check_read(caller, request.key)

    def check_delete_range(self, caller: Caller, request: DeleteRangeRequest) -> None:
        """Deleting needs write permission, and read permission too if the previous pairs are requested."""
        auth = self._auth
        auth.check_write(caller, request.key, request.range_end)
        if request.prev_kv:
            auth.check_read(caller, request.key, request.range_end)

    def check_txn(self, caller: Caller, request: TxnRequest) -> None:
        """Comparing needs read permission.  Operations need the same permissions as outside a transaction."""
        self._check_txn(caller, request, set())

    def check_encoded_put(self, caller: Caller, payload: bytes) -> None:
        """Like ``check_put``, but doesn't parse a plain put."""
        if key := read_put(payload)[0]:
            self._auth.check_write(caller, key)
        else:
            self.check_put(caller, parse(PutRequest, payload))

    def check_encoded_txn(self, caller: Caller, payload: bytes) -> None:
        """Like ``check_txn``, but doesn't parse a transaction of plain puts."""
        update = read_puts(payload, UNLIMITED_OPS)
        if update is None or update.lease:
            self.check_txn(caller, parse(TxnRequest, payload))
            return
        if update.compared_key:  # the other branch reads at most this key
            self._auth.check_read(caller, update.compared_key)
        self._auth.check_write_keys(caller, update.keys)

    def _check_txn(self, caller: Caller, request: TxnRequest, leases: set[int]) -> None:
        for compare in request.compare:
            self._auth.check_read(caller, compare.key, compare.range_end)
        self._check_ops(caller, request.success, leases)
        self._check_ops(caller, request.failure, leases)

    def _check_ops(self, caller: Caller, ops: Iterable[RequestOp], leases: set[int]) -> None:
        for op in ops:
            which = op.WhichOneof("request")
            if which == "request_range":
                self.check_range(caller, op.request_range)
            elif which == "request_put":
                # Check each lease only once, because the check may scan all of its keys.
                put = op.request_put
                self.check_put(caller, put, leases)
                leases.add(put.lease)
            elif which == "request_delete_range":
                self.check_delete_range(caller, op.request_delete_range)
            elif which == "request_txn":
                self._check_txn(caller, op.request_txn, leases)

    def check_lease_write(self, caller: Caller, lease_id: int) -> None:
        """Renewing or revoking a lease needs write permission on every key attached to it."""
        if self._auth.is_root(caller):
            return
        lease = self._lessor.get(lease_id)
        if lease is None:
            return
        # Checking every key of the lease at each put and each renewal would be slow.  So a lease with many
        # keys caches the last permission predicate that all its keys have passed.  The lessor clears that
        # cache when it attaches a key that fails the predicate.  A lease with few keys stores them in a
        # tuple, and is checked each time.
        check = self._auth.write_check(caller) if isinstance(lease.keys, set) else None
        if check is None or check != lease.passed_check:
            self._auth.check_write_keys(caller, lease.keys, (lease.first_key, lease.last_key))
            lease.passed_check = check

    def check_lease_read(self, caller: Caller, lease_ids: Iterable[int]) -> None:
        """Listing leases, or the keys attached to them, needs read permission on these keys."""
        if self._auth.is_root(caller):
            return
        for lease_id in lease_ids:
            lease = self._lessor.get(lease_id)
            if lease is not None:
                self._auth.check_read_keys(caller, lease.keys, (lease.first_key, lease.last_key))
