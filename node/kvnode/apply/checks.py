"""Checks of requests that need nothing but the request.

A request is checked before it is proposed, so that an invalid one costs no log entry.  It is checked again
when it is applied, because the log may contain anything.  All members must then decide alike, which takes two
rules.  First, limits that come from a member's own flags (``max_ops``) are not enforced at apply time.
Second, no check may become stricter than in versions that still run, or whose entries are still in a log.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from google.protobuf.message import DecodeError

from kvnode.apply.errors import (
    DuplicateKeyError,
    InvalidSortOptionError,
    KeyNotFoundError,
    KeyNotProvidedError,
    LeaseProvidedError,
    TooManyOpsError,
    UnknownAlarmError,
    ValueProvidedError,
)
from kvnode.pb.rpc_pb2 import (
    AlarmRequest,
    AlarmType,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvnode.read.ranges import FROM_KEY

__all__ = [
    "PUT_OVERHEAD_BYTES",
    "UNLIMITED_OPS",
    "check_alarm",
    "check_delete_range",
    "check_put",
    "check_range",
    "check_txn",
    "check_txn_size",
    "is_read_only",
    "txn_cost",
]

#: For the quota: the bytes that a put adds besides key and value.
PUT_OVERHEAD_BYTES = 256

#: A ``max_ops`` for ``check_txn`` that no entry reaches.
UNLIMITED_OPS: Final = 2**32
#: A transaction may have this many times ``max_ops`` comparisons and operations, in all levels and branches
#: together.  etcd limits only each level, so 57 KB can contain thousands of operations there.
NESTED_FACTOR: Final = 16
#: Transactions up to this size parse within 6 ms, so their fields need not be counted first.
_LARGE_BYTES: Final = 64 * 1024

_TXN: Final = 0
_OP: Final = 1
#: For TxnRequest (``_TXN``) and RequestOp (``_OP``): maps the tag of each field that nests one of these two
#: messages to the nested message's type.
_NESTED_TYPES: Final[tuple[dict[int, int], ...]] = ({0x12: _OP, 0x1A: _OP}, {0x22: _TXN})


def check_put(request: PutRequest) -> None:
    """Raise KeyNotProvidedError, ValueProvidedError or LeaseProvidedError."""
    if not request.key:
        raise KeyNotProvidedError
    if request.ignore_value and request.value:
        raise ValueProvidedError
    if request.ignore_lease and request.lease:
        raise LeaseProvidedError


def check_range(request: RangeRequest) -> None:
    """Raise KeyNotProvidedError or InvalidSortOptionError."""
    if not request.key:
        raise KeyNotProvidedError
    if not (0 <= request.sort_order <= 2 and 0 <= request.sort_target <= 4):
        raise InvalidSortOptionError


def check_delete_range(request: DeleteRangeRequest) -> None:
    """Raise KeyNotProvidedError."""
    if not request.key:
        raise KeyNotProvidedError


def check_alarm(request: AlarmRequest) -> None:
    """Raise UnknownAlarmError if the request activates an alarm of an unknown type."""
    if request.action == AlarmRequest.ACTIVATE and request.alarm not in AlarmType.values():
        raise UnknownAlarmError


def check_txn(request: TxnRequest, max_ops: int) -> None:
    """Check a transaction and everything nested in it, in both branches.

    Raises:
        TooManyOpsError: the largest of compares, success and failure exceeds ``max_ops``; or a nested
            transaction exceeds what its parent left of ``max_ops``; or all levels together exceed
            ``NESTED_FACTOR`` times ``max_ops``.
        KeyNotProvidedError, KeyNotFoundError (an empty operation), ...: an operation is wrong.
        DuplicateKeyError: one path of execution would put a key twice, or put and delete it.
    """
    _check_parts(request, max_ops, NESTED_FACTOR * max_ops)
    for branch in (request.success, request.failure):
        # A single operation can't write a key twice, unless it is a transaction.
        if len(branch) > 1 or (branch and branch[0].HasField("request_txn")):
            _write_set_of(branch)


def check_txn_size(payload: bytes, max_ops: int) -> None:
    """Check the number of fields of a large transaction before it is parsed.

    2 MB may contain a million operations and take 0.1 s to parse.

    Raises:
        TooManyOpsError: ``check_txn`` would refuse so many.
        DecodeError: A field has a type that etcd's messages don't use.
    """
    if len(payload) <= _LARGE_BYTES:
        return
    # Each operation counts as two fields: one in the TxnRequest, and one in its RequestOp.
    remaining_count = 2 * NESTED_FACTOR * max_ops
    # The messages that contain the current position, the innermost last: where they end, and what they are.
    ends, message_types = [len(payload)], [_TXN]
    position = 0
    try:
        while ends:
            if position >= ends[-1]:
                ends.pop()
                message_types.pop()
                continue
            remaining_count -= 1
            if remaining_count < 0:
                raise TooManyOpsError
            tag, position = _varint(payload, position)
            wire_type = tag & 7
            if wire_type == 2:  # length-delimited
                size, position = _varint(payload, position)
                nested = _NESTED_TYPES[message_types[-1]].get(tag)
                if nested is None:
                    position += size
                else:
                    ends.append(position + size)
                    message_types.append(nested)
            elif wire_type == 0:  # varint
                _, position = _varint(payload, position)
            elif wire_type in (1, 5):  # fixed 64 or 32 bits
                position += 8 if wire_type == 1 else 4
            else:
                # A protobuf group has no length prefix, so the fields after it could not be counted.
                raise DecodeError(f"a field has the wire type {wire_type}")
    except IndexError:
        # The payload is truncated, and parsing it will fail.
        return


def _varint(data: bytes, position: int) -> tuple[int, int]:
    value = shift = 0
    while (octet := data[position]) >= 0x80 and shift < 63:
        value |= (octet & 0x7F) << shift
        shift += 7
        position += 1
    return value | octet << shift, position + 1


def is_read_only(request: TxnRequest) -> bool:
    """Whether both branches have only ranges, so that the transaction needs no log entry."""
    return all(op.HasField("request_range") for branch in (request.success, request.failure) for op in branch)


def txn_cost(request: TxnRequest) -> int:
    """Return how many bytes a transaction may add to the data, in its larger branch."""
    return max(_branch_cost(request.success), _branch_cost(request.failure))


def _branch_cost(ops: Sequence[RequestOp]) -> int:
    cost = 0
    for op in ops:
        which = op.WhichOneof("request")
        if which == "request_put":
            put = op.request_put
            cost += len(put.key) + len(put.value) + PUT_OVERHEAD_BYTES
        elif which == "request_txn":
            cost += txn_cost(op.request_txn)
    return cost


def _check_parts(request: TxnRequest, max_ops: int, remaining_count: int) -> int:
    """Check each comparison and operation.  Return how many more of them are allowed."""
    success, failure = request.success, request.failure
    ops = max(len(request.compare), len(success), len(failure))
    remaining_count -= len(request.compare) + len(success) + len(failure)
    if ops > max_ops or remaining_count < 0:
        raise TooManyOpsError
    for compare in request.compare:
        if not compare.key:
            raise KeyNotProvidedError
    for branch in (success, failure):
        for op in branch:
            which = op.WhichOneof("request")
            if which == "request_put":
                check_put(op.request_put)
            elif which == "request_range":
                check_range(op.request_range)
            elif which == "request_delete_range":
                check_delete_range(op.request_delete_range)
            elif which == "request_txn":
                remaining_count = _check_parts(op.request_txn, max_ops - ops, remaining_count)
            else:
                raise KeyNotFoundError
    return remaining_count


class _WriteSet:
    """The keys that one execution path may put, and the ranges that it may delete.

    The ranges are disjoint and sorted, so that looking up a key takes O(log n).
    """

    __slots__ = ("_starts", "_stops", "puts")

    def __init__(self) -> None:
        self.puts: set[bytes] = set()
        self._starts: list[bytes] = []
        self._stops: list[bytes] = []

    def delete(self, start: bytes, stop: bytes) -> None:
        """Add a range; ``stop`` is exclusive and above ``start``."""
        starts, stops = self._starts, self._stops
        first, last = bisect_left(stops, start), bisect_right(starts, stop)
        if first < last:
            start, stop = min(start, starts[first]), max(stop, stops[last - 1])
        starts[first:last], stops[first:last] = [start], [stop]

    def add(self, other: "_WriteSet") -> None:
        """Add what a nested branch writes."""
        self.puts |= other.puts
        for start, stop in zip(other._starts, other._stops, strict=True):
            self.delete(start, stop)

    def has(self, key: bytes) -> bool:
        """Whether the key is put or deleted."""
        place = bisect_right(self._starts, key)
        return key in self.puts or (place > 0 and key < self._stops[place - 1])


def _write_set_of(ops: Sequence[RequestOp]) -> _WriteSet:
    """Collect the writes of a branch; raises DuplicateKeyError.

    Only one branch of a nested transaction runs, so both may write the same keys.  But neither may put a key
    that this level or an earlier nested transaction writes.  As in etcd, deletions may overlap each other,
    and a nested transaction may delete keys that an earlier nested one put.
    """
    written = _WriteSet()
    for op in ops:
        if op.HasField("request_delete_range"):
            request = op.request_delete_range
            stop = request.range_end or request.key + b"\0"
            # As in etcd, a deletion without an upper bound doesn't count, so that one transaction can clear
            # all keys from some key on and then put new ones.
            if request.range_end != FROM_KEY and request.key < stop:
                written.delete(request.key, stop)
    for op in ops:
        if op.HasField("request_txn"):
            branches = (_write_set_of(op.request_txn.success), _write_set_of(op.request_txn.failure))
            for branch in branches:
                if any(map(written.has, branch.puts)):
                    raise DuplicateKeyError
            for branch in branches:
                written.add(branch)
    for op in ops:
        if op.HasField("request_put"):
            key = op.request_put.key
            if written.has(key):
                raise DuplicateKeyError
            written.puts.add(key)
    return written
