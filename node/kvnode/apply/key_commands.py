"""Applies the commands on keys and leases.

Each handler either carries out the whole command, or changes nothing and raises or returns a ``KvError``.  It
builds a response only if ``wants_answer``.

A long command is a generator of *steps*, between which the event loop runs.  ``Written`` is a response
without protobuf objects, for the fast paths.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from google.protobuf.message import Message

from kvnode.apply.checks import (
    UNLIMITED_OPS,
    check_delete_range,
    check_put,
    check_txn,
    txn_cost,
)
from kvnode.apply.cluster_commands import ClusterCommands
from kvnode.apply.commands import (
    CommandKind,
    decode_lease_ids,
    parse,
)
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.errors import (
    CorruptClusterError,
    NoSpaceError,
)
from kvnode.apply.following import Following
from kvnode.apply.history import History
from kvnode.apply.quotas.ledger import Ledger
from kvnode.apply.quotas.limits import Limits
from kvnode.apply.txn import execute_branch, write_branch
from kvnode.apply.updates import Update, read_deletion, read_put, read_puts
from kvnode.apply.writes import KeyWriter
from kvnode.apply.written import Written
from kvnode.base.steps import Steps, finish, sort_in_steps
from kvnode.lease.errors import LeaseNotFoundError
from kvnode.lease.lessor import Lessor
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeRequest,
    DeleteRangeResponse,
    LeaseCheckpointRequest,
    LeaseCheckpointResponse,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    PutRequest,
    PutResponse,
    ResponseHeader,
    TxnRequest,
)
from kvnode.read.txn import MAX_RESPONSE_BYTES, check_branch, choose_branch
from kvnode.status import KvError
from kvnode.storage.engine import WriteBatch
from kvnode.storage.values.files import LARGE_BYTES

__all__ = ["ApplyResult", "KeyCommands"]

ApplyResult: TypeAlias = Message | Written | DeferredRanges | KvError
#: Responses stay in memory until their batch ends.  Once a batch has used up its memory for responses, each
#: further transaction reads only this many bytes while it is applied.  ``DeferredRanges`` reads the rest
#: later.
MIN_RESPONSE_BYTES: Final = 32 * 1024


class KeyCommands:
    """The handlers for keys and leases.

    ``in_steps`` runs the first step of a command that may be long, and leaves the others to the applier.
    """

    def __init__(
        self,
        store: Store,
        lessor: Lessor,
        quotas: Ledger,
        *,
        cluster: ClusterCommands,
        following: Following,
        history: History,
        in_steps: Callable[[Steps[ApplyResult | None]], ApplyResult | None],
    ) -> None:
        self._store = store
        self._lessor = lessor
        self._quotas = quotas
        self._cluster = cluster
        self._following = following
        self._history = history
        self._in_steps = in_steps
        self._writer = KeyWriter(store, lessor, quotas)
        self._limits = Limits(store, quotas)
        self._batch: WriteBatch = store.engine.batch()
        self._response_room_bytes = 0
        #: Where the current command, and so its payload, ends in its entry.
        self.command_end = 0

    def handlers(self) -> dict[int, Callable[[bytes, bool], ApplyResult | None]]:
        return {
            CommandKind.PUT: self._put,
            CommandKind.DELETE_RANGE: self._delete_range,
            CommandKind.TXN: self._txn,
            CommandKind.COMPACT: self._compact,
            CommandKind.LEASE_GRANT: self._lease_grant,
            CommandKind.LEASE_REVOKE: self._lease_revoke,
            CommandKind.LEASE_REVOKE_MANY: self._lease_revoke_many,
            CommandKind.LEASE_CHECKPOINT: self._lease_checkpoint,
        }

    def begin(self, batch: WriteBatch) -> None:
        self._batch = batch
        self._response_room_bytes = min(MAX_RESPONSE_BYTES, self._store.answer_limit_bytes)

    def _put(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes or self._cluster.has_no_space:
            return self._write_refusal()
        # The fast path, without protobuf parsing.  ``key`` is empty unless this is a plain put.
        key, value_at = read_put(payload)
        if len(key) > 0 and (not self._quotas.is_on or self._limits.has_room(key, 1, len(payload))):
            self._set(key, payload, value_at, len(payload), 0)
            revision = self._store.commit()
            return Written(revision, 0) if wants_answer else None
        request = parse(PutRequest, payload)
        check_put(request)
        refusal = self._writer.refusal(request)
        if refusal is None and self._quotas.is_on and not self._is_far_below_quotas([request.key], payload):
            refusal = finish(self._limits.refusal([request]))
        if refusal is not None:
            return refusal
        if request.ignore_value:
            return self._in_steps(self._put_steps(request, wants_answer))
        return self._put_checked(request, wants_answer)

    def _put_steps(self, request: PutRequest, wants_answer: bool) -> Steps[ApplyResult | None]:
        yield from self._writer.fetch_kept_value(request)
        return self._put_checked(request, wants_answer)

    def _put_checked(self, request: PutRequest, wants_answer: bool) -> PutResponse | None:
        response = PutResponse() if wants_answer else None
        self._writer.put(request, response)
        self._store.commit()
        return response

    def _delete_range(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes:
            return self._write_refusal()
        request = parse(DeleteRangeRequest, payload)
        check_delete_range(request)
        return self._in_steps(self._delete_steps(request, wants_answer))

    def _delete_steps(self, request: DeleteRangeRequest, wants_answer: bool) -> Steps[ApplyResult | None]:
        response = DeleteRangeResponse() if wants_answer else None
        yield from self._writer.delete_range(request, response)
        self._store.commit()
        return response

    def _txn(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes:
            return self._write_refusal()
        # Two fast paths, for simple updates and deletions (see ``updates``).  Anything else is parsed.
        update = None if self._cluster.has_no_space else read_puts(payload, UNLIMITED_OPS)
        if (
            update is not None
            and update.holds(self._store.index)
            and (not update.lease or update.lease in self._lessor)
            and self._is_far_below_quotas(update.keys, payload)
        ):
            return self._update(update, payload, wants_answer)
        deletion = read_deletion(payload) if update is None and not self._cluster.has_no_space else None
        if (
            deletion is not None
            and deletion.holds(self._store.index)
            and self._writer.delete_if_live(deletion.compared_key)
        ):
            revision = self._store.commit()
            return Written(revision, 0, is_deletion=True) if wants_answer else None
        request = parse(TxnRequest, payload)
        check_txn(request, UNLIMITED_OPS)
        if self._cluster.has_no_space and txn_cost(request) > 0:
            return self._write_refusal()
        return self._in_steps(self._txn_steps(request, wants_answer))

    def _is_far_below_quotas(self, keys: list[bytes], payload: bytes) -> bool:
        """Whether putting these keys stays so far below all quotas that no exact check is needed."""
        return not self._quotas.is_on or all(
            self._limits.has_room(key, len(keys), len(payload)) for key in keys
        )

    def _update(self, update: Update, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        """Run a transaction that ``read_puts`` has recognized, and whose comparison holds."""
        bounds = update.value_bounds
        for number, key in enumerate(update.keys):
            self._set(key, payload, bounds[2 * number], bounds[2 * number + 1], update.lease)
        if len(update.keys) > 1:
            self._store.operations.txns += 1
        revision = self._store.commit()
        return Written(revision, len(update.keys)) if wants_answer else None

    def _set(self, key: bytes, payload: bytes, start: int, stop: int, lease: int) -> None:
        """Put the value ``payload[start:stop]``."""
        if stop - start >= LARGE_BYTES:
            # Tell the engine where the log entry has the value, so that it can refer to it without a search.
            self._batch.expect_value(self.command_end - len(payload) + start)
        self._writer.set(key, payload[start:stop], lease)

    def _txn_steps(self, request: TxnRequest, wants_answer: bool) -> Steps[ApplyResult | None]:
        store = self._store
        branch = yield from choose_branch(store, request)
        try:
            check_branch(store, branch, self._writer.refusal_in_txn)
        except KvError as refusal:
            return refusal.without_frames()
        if self._quotas.is_on and (exceeded := (yield from self._limits.refusal(branch.ops))):
            return exceeded
        operations = store.operations
        operations_before = operations.total
        if not wants_answer:
            yield from write_branch(branch, self._writer)
            operations.txns += operations.total - operations_before > 1
            store.commit()
            return None
        ranges = DeferredRanges(store, max(self._response_room_bytes, MIN_RESPONSE_BYTES))
        yield from execute_branch(store, branch, ranges, self._writer, ranges.response)
        self._response_room_bytes -= ranges.held_bytes
        operations.txns += operations.total - operations_before + len(ranges.missing) > 1
        ranges.commit()
        return ranges if ranges.missing else ranges.response

    def _compact(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes:
            return self._write_refusal()
        self._store.compact(parse(CompactionRequest, payload).revision)
        self._history.compacted(self._store.writer_compact_revision, self._batch)
        return CompactionResponse(header=self._header()) if wants_answer else None

    def _lease_grant(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes or self._cluster.has_no_space:
            return self._write_refusal()
        request = parse(LeaseGrantRequest, payload)
        lease = self._lessor.grant(request.ID, request.TTL, self._batch)
        operations = self._store.operations
        operations.leases_granted += 1
        operations.lease_ttl_s.observe(lease.ttl_s)
        return (
            LeaseGrantResponse(header=self._header(), ID=lease.id, TTL=lease.ttl_s) if wants_answer else None
        )

    def _lease_revoke(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes:
            return self._write_refusal()
        lease_id = parse(LeaseRevokeRequest, payload).ID
        if lease_id not in self._lessor:
            return LeaseNotFoundError()
        return self._in_steps(self._revoke_steps([lease_id], wants_answer))

    def _lease_revoke_many(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        if self._cluster.refuses_writes:
            return self._write_refusal()
        return self._in_steps(self._revoke_steps(decode_lease_ids(payload), wants_answer))

    def _revoke_steps(self, lease_ids: Sequence[int], wants_answer: bool) -> Steps[ApplyResult | None]:
        store = self._store
        for lease_id in lease_ids:
            if lease_id not in self._lessor:
                continue  # already revoked, by a client or an earlier entry
            # Sorted, so that all members delete the keys in the same order.
            keys = yield from sort_in_steps(self._lessor.revoke(lease_id, self._batch))
            yield from self._writer.delete(keys)
            store.operations.leases_revoked += 1
            store.operations.deletes += len(keys)
            store.commit()
        return LeaseRevokeResponse(header=self._header()) if wants_answer else None

    def _lease_checkpoint(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        request = parse(LeaseCheckpointRequest, payload)
        for checkpoint in request.checkpoints:
            self._lessor.checkpoint(checkpoint.ID, checkpoint.remaining_TTL, self._batch)
        return LeaseCheckpointResponse(header=self._header()) if wants_answer else None

    def _header(self) -> ResponseHeader:
        return ResponseHeader(revision=self._store.writer_revision)

    def _write_refusal(self) -> KvError:
        """Return why writes are refused: an alarm, or replication (see ``following``)."""
        if self._cluster.is_corrupt:
            return CorruptClusterError()
        return self._following.refusal() if self._cluster.is_following_or_fenced else NoSpaceError()
