"""Reads ranges from a view of the store.

A long range would block the event loop, so ``RangeRead`` reads in *steps*, and yields between them.  A short
range needs only one step.  Writes between the steps can't change the result, because the versions at a
revision stay the same until they are compacted.  ``encode_key`` is the fast path for a single key.

A response is joined from the bytes of the stored records.  A record is parsed only if the request needs a
field of it: to sort by value, or to filter by create revision at an old revision.

A *pair* is a ``KeyValue``.  Its *packed* revision, main and sub-revision in one integer, identifies its
record.
"""

import sys
from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Final, TypeAlias

from kvnode.base.steps import Steps, finish
from kvnode.mvcc.records import encode_record, parse_record, value_of
from kvnode.mvcc.revision import MAIN_SHIFT, extended, pack, versions_bytes
from kvnode.mvcc.store import Store
from kvnode.mvcc.stored import BatchReader, StoredPairs
from kvnode.mvcc.view import StoreView
from kvnode.mvcc.wire import KVS, encode_more_and_count, encode_repeated
from kvnode.pb.rpc_pb2 import RangeRequest, RangeResponse
from kvnode.read.ranges import stop_of
from kvnode.status import KvError
from kvnode.storage.values.references import Record, joined

__all__ = [
    "SHORT_BYTES",
    "STEP_BYTES",
    "STEP_KEYS",
    "RangeRead",
    "encode_key",
    "execute_range",
    "has_filter",
    "is_one_key",
    "key_meta_at",
    "keys_to_walk",
    "versions_at",
]

#: A step walks at most this many keys, and reads about this many bytes.  Each takes about a millisecond.  Not
#: ``Final``, so that tests can make the steps shorter.
STEP_KEYS = 1000
STEP_BYTES = 512 * 1024
#: A response of up to this size may be read in a single step.
SHORT_BYTES = 4 * 2**20
#: Memory for each pair that waits to be read or sorted, besides its key and value.
_ROW_BYTES: Final = 128

_NONE: Final = RangeRequest.SortOrder.NONE
_DESCEND: Final = RangeRequest.SortOrder.DESCEND
_BY_KEY: Final = RangeRequest.SortTarget.KEY
_BY_VERSION: Final = RangeRequest.SortTarget.VERSION
_BY_CREATE: Final = RangeRequest.SortTarget.CREATE
_BY_VALUE: Final = RangeRequest.SortTarget.VALUE

#: A key and its packed revision.
KeyVersion: TypeAlias = tuple[bytes, int]
#: A sort key and its pair.
_Row: TypeAlias = tuple[bytes | int, KeyVersion]
#: A key, its packed revision, its create revision and its version.
_KeyAndMeta: TypeAlias = tuple[bytes, int, int, int]


def is_one_key(request: RangeRequest) -> bool:
    """Whether ``encode_key`` can answer the request."""
    return not request.range_end and not has_filter(request)


def encode_key(
    view: StoreView, key: bytes, request: RangeRequest | None = None, may_wait: bool = True
) -> bytes | int:
    """Return the serialized response for one key, without its header.  Raises as ``RangeRead``.

    ``request`` has the options; without it, the response has the latest pair.  If ``may_wait`` is false and
    the value must be read from disk, return the pair's packed revision instead, for the caller to prefetch.
    """
    store = view.store
    begun_s = store.operations.clock()
    revision = view.revision if request is None else _choose_revision(view, request)
    packed = store.index.latest(key) if store.is_latest(revision) else store.index.at(key, revision)
    answer = encode_more_and_count(False, 1 if packed else 0)
    if packed and (request is None or not request.count_only):
        has_value = request is None or not request.keys_only
        record = store.record(packed, may_wait) if has_value else _without_value(store, key, packed)
        if not record:
            return packed
        answer = encode_repeated(KVS, [record]) + answer
    _record_metrics(store, begun_s)
    return answer


def execute_range(store: Store, request: RangeRequest) -> RangeResponse:
    """Read a range without a pause.  The header has only the revision.  Raises as ``RangeRead``."""
    read = RangeRead(StoreView(store), request)
    finish(read.steps())
    response = RangeResponse.FromString(b"".join(read.parts()))
    response.header.revision = read.view.revision
    return response


class RangeRead:
    """Reads one range.  Run ``steps``, then take ``parts``.

    Args:
        view: where to read.
        request: a checked request.
        room_bytes: stop after the pair that takes the response above this size.
        count: how many keys the range has, if the caller knows that.

    Raises:
        FutureRevisionError, CompactedError: the requested revision can't be read.
    """

    def __init__(
        self, view: StoreView, request: RangeRequest, room_bytes: int = sys.maxsize, count: int | None = None
    ) -> None:
        self.view = view
        self.request = request
        self.revision = _choose_revision(view, request)
        self._room_bytes = room_bytes
        self._count = count
        #: The response's ``count`` and ``more``, after the last step.
        self.count = 0
        self.has_more = False
        #: The pairs that were read so far: their serialized fields, size, versions, and the last key.
        self.fields: list[bytes] = []
        self.size_bytes = 0
        self.stored = StoredPairs(KVS, request.keys_only)
        self.last_key = b""
        self.is_on_disk = False
        #: The size of the pairs that are read and encoded together.
        self.batch_bytes = STEP_BYTES
        #: Whether the first step has found all keys that are needed.
        self.is_short = True
        #: How many pairs the response will have; an underestimate until the count is known.
        self._expected_pairs = 0
        self._batch_reader = BatchReader()
        self._short_bytes = self._step_bytes = 0
        #: Memory for the rows that are to be sorted, and for the keys of the last walk.
        self._rows_bytes = self._walked_bytes = 0

    @property
    def held_bytes(self) -> int:
        """The memory that this object and its steps hold."""
        helping_bytes = self._rows_bytes + self._walked_bytes
        return self.size_bytes + helping_bytes + versions_bytes(self.stored.versions)

    @property
    def pair_bytes(self) -> int:
        """The mean size of the pairs that were read so far."""
        return self.size_bytes // max(1, len(self.stored.versions))

    @property
    def expected_bytes(self) -> int:
        """The size of the response, if the other pairs are like those that were read so far."""
        return max(self.size_bytes, self._expected_pairs * self.pair_bytes)

    def leave_on_disk(self) -> None:
        """Drop the encoded pairs.  From now on, only collect their revisions in ``stored``, to read later."""
        self.is_on_disk = True
        self.fields = []
        self.size_bytes = 0

    def parts(self) -> list[bytes]:
        """Return the serialized response in parts of whole fields, without its header."""
        return [*self.fields, encode_more_and_count(self.has_more, self.count)]

    def steps(self, short_bytes: int = 0) -> Steps[None]:
        """Read the range.  Values are read without a pause while the response stays within ``short_bytes``.

        Raises:
            CompactedError: see ``StoreView.check``.
        """
        request = self.request
        store = self.view.check()
        revision = self.revision
        begun_s = store.operations.clock()
        self._short_bytes = short_bytes
        start = request.key
        stop = stop_of(request.range_end) if request.range_end else start + b"\0"
        limit = request.limit if request.limit > 0 else sys.maxsize
        is_filtered = has_filter(request)
        is_by_key = request.sort_target == _BY_KEY and not is_filtered
        is_descending = request.sort_order == _DESCEND
        # Only the first ``needed_keys`` keys of the range can be in the response.
        needed_keys = sys.maxsize
        if request.count_only:
            needed_keys = 0
        elif is_by_key:
            needed_keys = limit
        elif request.sort_order == _NONE and not is_filtered:
            # As in etcd: without a sort order, only one pair more than the limit is sorted.
            needed_keys = limit + 1
        # A view may show only the first changes of its revision.
        first_hidden = pack(revision, self.view.changes) if self.view.changes and request.revision <= 0 else 0
        count = (
            _known_count(store, start, stop, revision)
            if self._count is None and not first_hidden
            else self._count
        )
        if count is not None:
            needed_keys = min(needed_keys, count)
            self._expected_pairs = min(needed_keys, limit)
        runs: list[list[_Row]] = []
        seen_keys = 0
        step_keys = STEP_KEYS if count is None else min(needed_keys, STEP_KEYS)
        while step_keys:
            store = self.view.check()
            metas: list[_KeyAndMeta] = []
            if first_hidden:
                versions, last_key = store.index.slice_before(
                    start, stop, first_hidden, step_keys, is_by_key and is_descending
                )
            elif not is_by_key and _needs_meta(request) and store.is_latest(revision):
                metas, last_key = store.index.slice_with_meta(start, stop, step_keys)
                versions = [(row[0], row[1]) for row in metas]
            else:
                versions, last_key = versions_at(
                    store, start, stop, revision, step_keys, is_by_key and is_descending
                )
            chosen = versions[: max(needed_keys - seen_keys, 0)]
            seen_keys += len(versions)
            self._walked_bytes = len(last_key or b"") + _bytes_of(versions)
            step_keys = (
                STEP_KEYS if last_key is not None and (count is None or seen_keys < needed_keys) else 0
            )
            if step_keys:
                self.is_short = False
                self._short_bytes = 0
            if is_by_key:
                yield from self._add_pairs(chosen)
            else:
                run = yield from self._sorted_rows(chosen, metas)
                runs.append(run)
            if self.size_bytes > self._room_bytes:
                break
            if step_keys and last_key is not None:
                start, stop = (start, last_key) if is_by_key and is_descending else (last_key + b"\0", stop)
                self._step_bytes = 0
                yield None
        self.count = seen_keys if count is None else count
        row_count = sum(map(len, runs))
        self.has_more = not request.count_only and (self.count if is_by_key else row_count) > limit
        if runs:
            self._expected_pairs = min(row_count, limit)
            merged = merge(*runs, key=itemgetter(0), reverse=is_descending)
            yield from self._add_sorted(islice(merged, self._expected_pairs))
        _record_metrics(self.view.store, begun_s)

    def _add_sorted(self, rows: Iterator[_Row]) -> Steps[None]:
        missing = self._expected_pairs
        while missing > 0 and self.size_bytes <= self._room_bytes:
            if not self.is_short:
                yield None
            missing -= STEP_KEYS
            yield from self._add_pairs([row[1] for row in islice(rows, STEP_KEYS)])

    def _add_pairs(self, versions: list[KeyVersion]) -> Steps[None]:
        revisions = list(map(itemgetter(1), versions))
        at = 0
        while at < len(revisions) and self.size_bytes <= self._room_bytes:
            if self._must_pause(self.expected_bytes):
                yield self._batch_reader.prefetch
            store, end = self.view.check(), len(revisions)
            if not self.is_on_disk:
                if self.request.keys_only:
                    records: list[Record] = [_without_value(store, key, packed) for key, packed in versions]
                else:
                    room_bytes = min(self.batch_bytes, self._room_bytes - self.size_bytes)
                    records = self._batch_reader.read(store, revisions, at, room_bytes)
                end = at + len(records)
                self.fields.append(encode_repeated(KVS, records))
                records.clear()
                self.size_bytes += len(self.fields[-1])
                self._step_bytes += len(self.fields[-1])
            if end > at:
                self.stored.versions = extended(self.stored.versions, revisions[at:end])
                self.last_key = versions[end - 1][0]
            at = end

    def _sorted_rows(self, versions: list[KeyVersion], metas: list[_KeyAndMeta]) -> Steps[list[_Row]]:
        """Apply the filters, then sort.  Pairs that compare equal stay in key order."""
        rows = _filtered_rows(self.view.check(), self.request, versions, metas)
        before_bytes = self._rows_bytes
        if self.request.sort_target == _BY_VALUE:
            revisions = [row[1][1] for row in rows]
            at = 0
            while at < len(rows):
                if self._must_pause(self._rows_bytes):
                    yield self._batch_reader.prefetch
                for record in self._batch_reader.read(self.view.check(), revisions, at, STEP_BYTES):
                    rows[at] = (value_of(joined(record)), rows[at][1])
                    self._rows_bytes += len(record)
                    self._step_bytes += len(record)
                    at += 1
        # Without a sort order, any target is sorted ascending.
        rows.sort(key=itemgetter(0), reverse=self.request.sort_order == _DESCEND)
        if 0 < self.request.limit < len(rows):
            rows = rows[: self.request.limit + 1]  # one extra row, to tell whether there are more
        value_bytes = sum(
            [len(row[0]) for row in rows if isinstance(row[0], bytes) and row[0] is not row[1][0]]
        )
        self._rows_bytes = before_bytes + _bytes_of([row[1] for row in rows]) + value_bytes
        return rows

    def _must_pause(self, total_bytes: int) -> bool:
        """Whether to end the step, in a read of ``total_bytes`` overall.  If so, reset the step's budget."""
        is_over = self._batch_reader.prefetch is not None or (
            self._step_bytes > STEP_BYTES // 2 and total_bytes > self._short_bytes
        )
        if is_over:
            self._step_bytes = self._short_bytes = 0
        return is_over


def has_filter(request: RangeRequest) -> bool:
    """Whether the request filters the pairs by revision."""
    return bool(
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )


def keys_to_walk(store: Store, request: RangeRequest) -> int:
    """Estimate how many keys a request with a ``range_end`` has to visit, at the latest revision."""
    if request.count_only:
        return 0
    count = store.index.count(request.key, stop_of(request.range_end))
    is_sorted = request.sort_target != _BY_KEY and request.sort_order != _NONE
    return count if request.limit <= 0 or is_sorted or has_filter(request) else min(count, request.limit)


def versions_at(
    store: Store, start: bytes, stop: bytes | None, revision: int, keys: int, reverse: bool = False
) -> tuple[list[KeyVersion], bytes | None]:
    """Like ``KeyIndex.slice_at``, but at the latest revision (or 0) it avoids visiting deleted keys."""
    if not revision or store.is_latest(revision):
        return store.index.slice(start, stop, keys, reverse=reverse)
    return store.index.slice_at(start, stop, revision, keys, reverse=reverse)


def key_meta_at(store: Store, key: bytes, packed: int) -> tuple[int, int, int]:
    """Return the create revision, the version and the lease that a change gave its key."""
    latest, create_revision, version = store.index.meta(key)
    if latest == packed:
        return create_revision, version, store.leases.get(key, 0)
    message = parse_record(store.stub(packed))
    return message.create_revision, message.version, message.lease


def _without_value(store: Store, key: bytes, packed: int) -> bytes:
    create_revision, version, lease = key_meta_at(store, key, packed)
    return encode_record(key, create_revision, packed >> MAIN_SHIFT, version, b"", lease)


def _known_count(store: Store, start: bytes, stop: bytes | None, revision: int) -> int | None:
    """Return how many keys a range has, or None if only a walk can tell."""
    if stop is not None and stop <= start:
        return 0
    index = store.index
    return (
        index.count(start, stop) if store.is_latest(revision) else index.known_count_at(start, stop, revision)
    )


def _needs_meta(request: RangeRequest) -> bool:
    is_filtered = bool(request.min_create_revision or request.max_create_revision)
    return is_filtered or request.sort_target in (_BY_VERSION, _BY_CREATE)


def _filtered_rows(
    store: Store, request: RangeRequest, versions: list[KeyVersion], metas: list[_KeyAndMeta]
) -> list[_Row]:
    """Return the rows of the pairs that pass the filters.  To sort by value, the caller adds the values."""
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision
    min_create, max_create = request.min_create_revision, request.max_create_revision
    target = request.sort_target
    needs_meta = _needs_meta(request)
    rows: list[_Row] = []
    for at, (key, packed) in enumerate(versions):
        mod = packed >> MAIN_SHIFT
        if (max_mod and mod > max_mod) or (min_mod and mod < min_mod):
            continue
        create = version = 0
        if needs_meta:
            if metas:
                create, version = metas[at][2], metas[at][3]
            else:
                create, version, _ = key_meta_at(store, key, packed)
            if (max_create and create > max_create) or (min_create and create < min_create):
                continue
        number = version if target == _BY_VERSION else create if target == _BY_CREATE else mod
        rows.append((key if target == _BY_KEY else number, (key, packed)))
    return rows


def _bytes_of(versions: list[KeyVersion]) -> int:
    size_bytes = _ROW_BYTES * len(versions)
    for version in versions:
        size_bytes += len(version[0])
    return size_bytes


def _choose_revision(view: StoreView, request: RangeRequest) -> int:
    """Return the revision to read.  If it can't be read, count a failed range."""
    try:
        return view.choose(request.revision)
    except KvError:
        view.store.operations.ranges += 1
        view.store.operations.range_failed_s.observe(0.0)
        raise


def _record_metrics(store: Store, begun_s: float) -> None:
    operations = store.operations
    operations.ranges += 1
    operations.range_s.observe(operations.clock() - begun_s)
