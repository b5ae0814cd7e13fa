"""The parts of a transaction that only read: its comparisons, the check of its branch, and its ranges.

Long work runs in *steps*: generators yield, so that the event loop can do other work.  A *packed* revision,
main and sub-revision in one integer, identifies one version of a key.
"""

import sys
from collections.abc import Callable, Iterator
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias

from kvnode.base.steps import ITEMS_PER_STEP, Steps
from kvnode.mvcc.errors import CompactedError
from kvnode.mvcc.records import parse_record
from kvnode.mvcc.revision import MAIN_SHIFT
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.mvcc.wire import SUCCEEDED, encode_header, range_op_prefix
from kvnode.pb.rpc_pb2 import Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest
from kvnode.read import range_read
from kvnode.read.range_read import RangeRead, encode_key, is_one_key, key_meta_at, versions_at
from kvnode.read.ranges import stop_of
from kvnode.status import KvError, StatusCode

__all__ = [
    "MAX_RESPONSE_BYTES",
    "STEP_VALUES",
    "Branch",
    "Op",
    "RangeReader",
    "RangesTooLargeError",
    "TxnRead",
    "check_branch",
    "choose_branch",
    "comparisons_in",
]

#: A step that reads values handles this many keys, because each value may have more than 1 MiB.
STEP_VALUES: Final = 32
#: A step reads at most this many multi-key ranges.  Each may walk many keys and return none.
SHORT_RANGES: Final = 4
#: Once the ranges of a write transaction have returned this many bytes, its remaining ranges are not read.
MAX_RESPONSE_BYTES: Final = 128 * 2**20
# Looked up once, because getting an enum value from its message takes longer than the comparison.
_VERSION: Final = Compare.CompareTarget.VERSION
_CREATE: Final = Compare.CompareTarget.CREATE
_MOD: Final = Compare.CompareTarget.MOD
_VALUE: Final = Compare.CompareTarget.VALUE
_LEASE: Final = Compare.CompareTarget.LEASE
_EQUAL: Final = Compare.CompareResult.EQUAL
_GREATER: Final = Compare.CompareResult.GREATER
_LESS: Final = Compare.CompareResult.LESS
_NOT_EQUAL: Final = Compare.CompareResult.NOT_EQUAL


class RangesTooLargeError(KvError):
    """The ranges of a txn that has written nothing are larger than one response may be."""

    code = StatusCode.RESOURCE_EXHAUSTED
    text = "response is too large"


class Branch(NamedTuple):
    """The operations that a transaction will run."""

    succeeded: bool
    ops: "list[Op]"


#: One operation.  It is taken out of its ``RequestOp`` only once, as ``WhichOneof`` takes time.
Op: TypeAlias = RangeRequest | PutRequest | DeleteRangeRequest | Branch


def choose_branch(store: Store, request: TxnRequest, revision: int = 0) -> Steps[Branch]:
    """Evaluate all comparisons, and return the operations to run.

    Args:
        store: where to read.
        request: a checked transaction.
        revision: the revision to compare at; 0 for the latest one, which must not change between steps.
    """
    return _choose_branch(store, request, revision, request, {})


def _choose_branch(
    store: Store, request: TxnRequest, revision: int, outermost: TxnRequest, results: dict[bytes, bool]
) -> Steps[Branch]:
    succeeded = True
    for position, compare in enumerate(request.compare):
        if (position or request is not outermost) and (compare.range_end or compare.target == _VALUE):
            yield None
        if compare.range_end and compare.target == _VALUE:
            if not results:
                results.update((yield from _compare_values(store, outermost, revision)))
            succeeded = results[compare.SerializeToString()]
        elif compare.range_end:
            succeeded = yield from _compare_range(store, compare, revision)
        else:
            succeeded = yield from _compare_key(store, compare, revision)
        if not succeeded:
            break
    ops: list[Op] = []
    has_nested = False
    for op in request.success if succeeded else request.failure:
        which = op.WhichOneof("request")
        if which == "request_txn":
            # The limit of operations counts along a chain of nested transactions, but anew for each sibling.
            if has_nested:
                yield None
            has_nested = True
            ops.append((yield from _choose_branch(store, op.request_txn, revision, outermost, results)))
        elif which is not None:
            ops.append(getattr(op, which))
    return Branch(succeeded, ops)


def comparisons_in(request: TxnRequest) -> Iterator[Compare]:
    """Yield the comparisons of all branches."""
    yield from request.compare
    for op in (*request.success, *request.failure):
        if op.HasField("request_txn"):
            yield from comparisons_in(op.request_txn)


def _compare_key(store: Store, compare: Compare, revision: int) -> Steps[bool]:
    """Evaluate a comparison of one key at ``revision``; 0 for the latest one."""
    key = compare.key
    is_latest = not revision or store.is_latest(revision)
    packed = store.index.latest(key) if is_latest else store.index.at(key, revision)
    if compare.target != _VALUE:
        return _compare_field(store, compare, key, packed)
    # A comparison with the value of a missing key is always false.
    return packed != 0 and _satisfies(
        compare.result, (yield from _first_value(store, [packed])), compare.value
    )


def _first_value(store: Store, versions: list[int]) -> Steps[bytes]:
    """Return the value of ``versions[0]``.  If it must be read from disk, prefetch the other versions too."""
    record = store.scanned_record(versions[0], may_wait=False)
    if not record:
        yield store.prefetch(versions)
    return parse_record(record or store.scanned_record(versions[0])).value


def check_branch(store: Store, branch: Branch, put_refusal: Callable[[PutRequest], KvError | None]) -> None:
    """Raise the first error that running ``branch`` would cause.

    Args:
        store: the state before the transaction.
        branch: from ``choose_branch``.
        put_refusal: returns why a put must be refused, or None.

    Raises:
        KvError: nothing was changed.
    """
    for op in branch.ops:
        if type(op) is PutRequest:
            refusal = put_refusal(op)
            if refusal is not None:
                raise refusal
        elif type(op) is RangeRequest:
            if op.revision:
                _check_revision(StoreView(store, is_writer=True), op.revision)
        elif type(op) is Branch:
            check_branch(store, op, put_refusal)


def _check_revision(view: StoreView, revision: int) -> None:
    # Unlike in a plain range, a negative revision does not mean the current one.
    if revision and revision < view.compact_revision:
        raise CompactedError
    view.choose(revision)


class RangeReader:
    """Reads the ranges of one transaction, in steps.

    Args:
        store: where to read.
        room_bytes: ranges are read until they have returned this much.
    """

    def __init__(self, store: Store, room_bytes: int = sys.maxsize) -> None:
        self._store = store
        #: Bytes that may still be returned.  If negative, the results are incomplete.
        self.room_bytes = room_bytes
        self._step_bytes = 0
        #: The range that is being read.
        self.reading: RangeRead | None = None

    def read(self, request: RangeRequest, view: StoreView | None = None) -> Steps[list[bytes]]:
        """Return the serialized response to a checked request in whole fields, without its header.

        Without a view, the response includes the changes of the open transaction.
        """
        if self.room_bytes < 0:
            return []
        short_bytes = range_read.SHORT_BYTES
        if self._step_bytes >= short_bytes:
            self._step_bytes = 0
            yield None
        view = view or StoreView(self._store, is_writer=True)
        if is_one_key(request) and not view.changes:
            answer = encode_key(view, request.key, request, False)
            while isinstance(answer, int):
                yield view.store.prefetch([answer])
                view.check()
                answer = encode_key(view, request.key, request, True)
            parts = [answer]
        else:
            self.reading = RangeRead(view, request, self.room_bytes)
            yield from self.reading.steps(short_bytes - self._step_bytes)
            parts = self.reading.parts()
            self.reading = None
            self._step_bytes += short_bytes // SHORT_RANGES
        size_bytes = sum(map(len, parts))
        self.room_bytes -= size_bytes
        self._step_bytes += size_bytes
        return parts


class TxnRead:
    """Reads a checked transaction that has only ranges.  It has the methods of ``RangeRead``.

    The caller must keep compactions out between the steps (``StoreView.hold``), and begin again if a snapshot
    replaces the state.
    """

    def __init__(self, view: StoreView, request: TxnRequest) -> None:
        self.view = view
        self.request = request
        # Limit the response to the size of the store plus a margin.  Otherwise each of a transaction's 128
        # ranges could return the whole store.
        self._reader = RangeReader(view.store, view.store.retained_bytes + MAX_RESPONSE_BYTES)
        self._parts: list[bytes] = []
        self.size_bytes = 0

    @property
    def held_bytes(self) -> int:
        reading = self._reader.reading
        return self.size_bytes + (reading.held_bytes if reading else 0)

    @property
    def is_short(self) -> bool:
        reading = self._reader.reading
        ranges = max(len(self.request.success), len(self.request.failure))
        return ranges <= SHORT_RANGES and (reading is None or reading.is_short)

    def parts(self) -> list[bytes]:
        return self._parts

    def steps(self) -> Steps[None]:
        """Read the transaction.

        Raises:
            FutureRevisionError, CompactedError: a range's revision can't be read.
            RangesTooLargeError: the response would be much larger than the store.
        """
        view = self.view
        branch = yield from choose_branch(view.store, self.request, view.revision)
        ranges = [op for op in branch.ops if isinstance(op, RangeRequest)]
        for op in ranges:
            _check_revision(view, op.revision)
        if branch.succeeded:
            self._parts.append(SUCCEEDED)
        # Within a transaction, a header has only the revision.
        header = encode_header(view.revision)
        for op in ranges:
            parts = yield from self._reader.read(op, view)
            if self._reader.room_bytes < 0:
                raise RangesTooLargeError
            size_bytes = len(header) + sum(map(len, parts))
            self._parts += (range_op_prefix(size_bytes) + header, *parts)
            self.size_bytes += size_bytes


def _compare_values(store: Store, request: TxnRequest, revision: int) -> Steps[dict[bytes, bool]]:
    """Evaluate all value comparisons over key ranges together, so that no value is read twice.

    Returns the results, keyed by serialized comparison.  A comparison over an empty range is false.
    """
    compares = [
        compare for compare in comparisons_in(request) if compare.range_end and compare.target == _VALUE
    ]
    spans = {
        compare.SerializeToString(): (compare.key, stop_of(compare.range_end), compare)
        for compare in compares
    }
    bounds = sorted({bound for span in spans.values() for bound in span[:2] if bound is not None})
    results: dict[bytes, bool] = {}
    # The ranges may overlap.  Split the key space at every range's start and end, so that the same
    # comparisons apply to all keys of a segment, and read each segment once.
    for start, stop in zip(bounds, [*bounds[1:], None], strict=True):
        undecided = [
            (name, compare.result, compare.value)
            for name, (first, end, compare) in spans.items()
            if first <= start and (end is None or start < end) and results.get(name, True)
        ]
        after: bytes | None = start
        while undecided and after is not None:
            versions, last = versions_at(store, after, stop, revision, STEP_VALUES)
            revisions = [packed for _, packed in versions]
            for at in range(len(revisions)):
                value = yield from _first_value(store, revisions[at:])
                for name, result, expected in undecided:
                    results[name] = _satisfies(result, value, expected)
                if not (undecided := [check for check in undecided if results[check[0]]]):
                    break
            after = None if last is None else last + b"\0"
            if after is not None or len(spans) > 1:
                yield None
    return dict.fromkeys(spans, False) | results


def _compare_range(store: Store, compare: Compare, revision: int) -> Steps[bool]:
    """Compare all keys of a range; an empty range is compared like a missing key."""
    start, stop = compare.key, stop_of(compare.range_end)
    has_key = False
    while stop is None or start < stop:
        versions, last = _deciding_versions(store, compare, start, stop, revision, ITEMS_PER_STEP)
        for key, packed in versions:
            has_key = True
            if not _compare_field(store, compare, key, packed):
                return False
        if last is None:
            break
        start = last + b"\0"
        yield None
    return has_key or _compare_field(store, compare, start, 0)


def _deciding_versions(
    store: Store, compare: Compare, start: bytes, stop: bytes | None, revision: int, keys: int
) -> tuple[list[tuple[bytes, int]], bytes | None]:
    """Like ``versions_at``, but return only the minimum and maximum if these decide the comparison.

    If ``<``, ``>`` or ``==`` holds for the lowest and the highest value of a field, it holds for all keys.
    """
    target = compare.target
    is_ordered = compare.result != _NOT_EQUAL
    if is_ordered and target in (_CREATE, _VERSION) and (not revision or store.is_latest(revision)):
        rows, last = store.index.slice_with_meta(start, stop, keys)
        number_of = itemgetter(2 if target == _CREATE else 3)
        return [min(rows, key=number_of)[:2], max(rows, key=number_of)[:2]] if rows else [], last
    versions, last = versions_at(store, start, stop, revision, keys)
    if is_ordered and target == _MOD and versions:
        return [min(versions, key=itemgetter(1)), max(versions, key=itemgetter(1))], last
    return versions, last


def _compare_field(store: Store, compare: Compare, key: bytes, packed: int) -> bool:
    """Compare a numeric field of one key.  For a missing key, ``packed`` and all fields are 0."""
    target = compare.target
    if target == _MOD:
        actual, expected = packed >> MAIN_SHIFT, compare.mod_revision
    elif target == _LEASE:
        actual, expected = (key_meta_at(store, key, packed)[2] if packed else 0), compare.lease
    elif target == _VERSION:
        actual, expected = (key_meta_at(store, key, packed)[1] if packed else 0), compare.version
    elif target == _CREATE:
        actual, expected = (key_meta_at(store, key, packed)[0] if packed else 0), compare.create_revision
    else:
        actual = expected = 0
    return _satisfies(compare.result, actual, expected)


def _satisfies(result: int, actual: int | bytes, expected: int | bytes) -> bool:
    if result == _EQUAL:
        return actual == expected
    if result == _NOT_EQUAL:
        return actual != expected
    # Both are numbers or both are bytes.
    order = (actual > expected) - (actual < expected)  # type: ignore[operator]
    if result == _GREATER:
        return order > 0
    return order < 0 if result == _LESS else True
