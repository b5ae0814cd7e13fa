"""Runs transactions: choose the branch, check all of it, then execute it.

All comparisons, even those of nested transactions, see the state before the transaction.  Everything that can
fail is checked before the first write, so a transaction is applied as a whole or not at all, and all members
decide alike.

Comparisons of many keys and long deletions run in steps.  Long ranges are left to ``deferred_ranges``.
"""

from typing import Final

from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.errors import TooManyOpsError
from kvnode.apply.writes import KeyWriter
from kvnode.base.steps import Steps
from kvnode.mvcc.store import Store
from kvnode.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, TxnResponse
from kvnode.read.ranges import stop_of
from kvnode.read.txn import Branch, comparisons_in

__all__ = ["check_comparisons", "execute_branch", "write_branch"]

#: A transaction may compare this many keys, all its comparisons together: about 0.1 s of work on each member.
MAX_COMPARED_KEYS: Final = 100_000


def check_comparisons(store: Store, request: TxnRequest) -> None:
    """Raise TooManyOpsError if the comparisons of a request cover too many keys.

    The check runs before the transaction is proposed.  Once it is in the log, every member has to evaluate
    all its comparisons, however long that takes.
    """
    compared = sum(
        store.index.count(compare.key, stop_of(compare.range_end))
        for compare in comparisons_in(request)
        if compare.range_end
    )
    if compared > MAX_COMPARED_KEYS:
        raise TooManyOpsError


def execute_branch(
    store: Store, branch: Branch, ranges: DeferredRanges, writer: KeyWriter, response: TxnResponse
) -> Steps[None]:
    """Run a checked branch in the open transaction and fill in ``response``, except for its own header.

    Args:
        store: where to read.
        branch: from ``choose_branch``, checked.
        ranges: reads the short ranges, and defers the others.
        writer: runs the puts and deletions.
        response: an empty message.
    """
    response.succeeded = branch.succeeded
    for position, op in enumerate(branch.ops):
        if position and _needs_own_step(branch, position):
            yield None
        answer = response.responses.add()
        if isinstance(op, RangeRequest):
            answer.response_range.header.revision = store.read_revision
            yield from ranges.read_or_defer(op, answer.response_range)
        elif isinstance(op, Branch):
            # Present but empty: only the outer transaction has a full header.
            answer.response_txn.header.SetInParent()
            yield from execute_branch(store, op, ranges, writer, answer.response_txn)
        elif isinstance(op, PutRequest):
            if op.ignore_value:
                yield from writer.fetch_kept_value(op)
            writer.put(op, answer.response_put)
        else:
            yield from writer.delete_range(op, answer.response_delete_range)


def write_branch(branch: Branch, writer: KeyWriter) -> Steps[None]:
    """Run only the writes of a checked branch, for members where no client waits for the response."""
    for position, op in enumerate(branch.ops):
        if position and _needs_own_step(branch, position):
            yield None
        if isinstance(op, PutRequest):
            if op.ignore_value:
                yield from writer.fetch_kept_value(op)
            writer.put(op, None)
        elif isinstance(op, DeleteRangeRequest):
            yield from writer.delete_range(op, None)
        elif isinstance(op, Branch):
            yield from write_branch(op, writer)


def _needs_own_step(branch: Branch, position: int) -> bool:
    """Whether a write may take a millisecond or more, however small its request is."""
    op = branch.ops[position]
    if isinstance(op, PutRequest):
        return op.prev_kv or op.ignore_value
    if isinstance(op, DeleteRangeRequest):
        return op.prev_kv or bool(op.range_end)
    if not isinstance(op, Branch):
        return False
    # The limit of operations counts along a chain of nested transactions, but anew for each sibling.
    has_sibling = any(isinstance(earlier, Branch) for earlier in branch.ops[:position])
    return has_sibling or (bool(op.ops) and _needs_own_step(op, 0))
