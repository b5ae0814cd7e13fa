"""Reads the long ranges of a transaction after it was applied, so that other writes don't wait for them.

Ranges that exceed the batch's memory for responses are deferred too.  The store keeps every version, so a
range can later be read as it was at its place in the transaction.
"""

from typing import Final

from kvnode.apply.errors import ResponseTooLargeError
from kvnode.base.steps import Steps
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.pb.rpc_pb2 import RangeRequest, RangeResponse, TxnResponse
from kvnode.read import range_read
from kvnode.read.txn import MAX_RESPONSE_BYTES, RangeReader, RangesTooLargeError

__all__ = ["DeferredRanges"]

#: Merging a part above this size into the response takes a few milliseconds, so it ends the step.
PARSED_BYTES: Final = 256 * 1024
#: A range takes this many times its size in memory: once when it is read, and twice each when protobuf copies
#: it into the response and serializes it, because protobuf doubles its buffers.
_MEMORY_FACTOR: Final = 5


class DeferredRanges:
    """The response to a transaction, and the ranges that it still lacks.

    The deferred ranges are read at the transaction's revision.  So the caller must keep compactions from
    deleting old versions, from before the transaction is applied until ``steps`` has finished.
    """

    def __init__(self, store: Store, room_bytes: int) -> None:
        self.response = TxnResponse()
        self.reader = RangeReader(store, room_bytes)
        self.view = StoreView(store, is_writer=True)
        #: The deferred ranges: the request, its place in the response, and the number of changes that the
        #: transaction had made before it.
        self.missing: list[tuple[RangeRequest, RangeResponse, int]] = []
        #: How many more keys may be read while the transaction is applied.
        self._keys_left = range_read.STEP_KEYS
        self._change_count = 0
        #: The size limit for all ranges, and whether they have hit it while the transaction was applied.
        self._limit_bytes = room_bytes
        self._is_full = False
        #: The size of the rest of the response, mostly ``prev_kv`` pairs.
        self._other_bytes = 0

    @property
    def held_bytes(self) -> int:
        reading = self.reader.reading
        reading_bytes = _MEMORY_FACTOR * reading.held_bytes if reading else 0
        return self._other_bytes + self._limit_bytes - self.reader.room_bytes + reading_bytes

    @property
    def written_revision(self) -> int:
        """The revision that the transaction has made, or 0 if it has changed nothing."""
        return self.response.header.revision if self._change_count else 0

    def read_or_defer(self, request: RangeRequest, answer: RangeResponse) -> Steps[None]:
        """Read a range of the open transaction if it is short and fits.  Otherwise leave it to ``steps``."""
        reader = self.reader
        if not self._is_full and self._is_short(request):
            room_bytes = reader.room_bytes
            parts = yield from reader.read(request)
            if reader.room_bytes >= 0:
                yield from _merge_parts(answer, parts)
                return
            reader.room_bytes = room_bytes
            self._is_full = True
        self.missing.append((request, answer, self.view.store.open_changes))
        if request.revision > 0:
            self.view.oldest_revision = min(self.view.oldest_revision, request.revision)

    def _is_short(self, request: RangeRequest) -> bool:
        if not request.range_end:
            return True
        # The current number of keys doesn't predict the cost of these two kinds of request.  At an old
        # revision, the range may have had many more keys.  A sort by value reads even the values that it
        # doesn't return.
        if request.revision > 0 or request.sort_target == RangeRequest.VALUE:
            return False
        keys = range_read.keys_to_walk(self.view.store, request)
        if keys > self._keys_left:
            return False
        self._keys_left -= keys
        return True

    def commit(self) -> None:
        """Close the transaction."""
        self._change_count = self.view.store.open_changes
        self.response.header.revision = self.view.store.commit()
        if self.missing:
            self._other_bytes = self.response.ByteSize() - self.held_bytes

    def steps(self, limit_bytes: int = MAX_RESPONSE_BYTES) -> Steps[None]:
        """Read the deferred ranges.  Raises ``KvError`` above the limit, or if ``StoreView.check`` fails."""
        view = self.view
        self.reader.room_bytes += limit_bytes - self._limit_bytes
        self._limit_bytes = limit_bytes
        for request, answer, changes in self.missing:
            view.revision = answer.header.revision
            # The range must see only the writes that precede it in the transaction. 0 shows the whole
            # revision.
            view.changes = changes if changes < self._change_count else 0
            yield from _merge_parts(answer, (yield from self.reader.read(request, view)))
            if self.reader.room_bytes < 0:
                raise ResponseTooLargeError if self._change_count else RangesTooLargeError


def _merge_parts(answer: RangeResponse, parts: list[bytes]) -> Steps[None]:
    for part in parts:
        answer.MergeFromString(part)
        if len(part) > PARSED_BYTES:
            yield None
