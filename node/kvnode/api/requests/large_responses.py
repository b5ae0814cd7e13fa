"""Serializes large responses to writes in steps.  In one go, 100 MiB would block the event loop for 0.3 s.

A response may have placeholders in place of previous pairs (``Store.previous_pair``).  A placeholder has no
key, and only says where its pair is stored.  Such pairs are sent from disk.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final

from kvnode.api.from_disk import FromDisk, Part, counted
from kvnode.api.gate import Gate
from kvnode.api.port import UnaryCall
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.descriptors import is_repeated
from kvnode.mvcc.records import varint
from kvnode.mvcc.revision import extended, pack
from kvnode.mvcc.stored import STEP_RECORDS, Records, StoredPairs
from kvnode.mvcc.wire import encode_repeated
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import DeleteRangeResponse, PutResponse, ResponseHeader, TxnResponse
from kvnode.server.unexpected import unexpected
from kvnode.storage.values.references import Record

__all__ = ["LargeResponses"]

#: A response with at most this many pairs is serialized at once.  A pair takes up to 4 ms.
FEW_PAIRS: Final = 8
#: While this many responses are unfinished, others are serialized at once, so that they can't pile up.
MAX_UNFINISHED: Final = 2
#: Memory of a placeholder, and of its place in ``StoredPairs``.
STUB_BYTES: Final = 100
#: Smaller parts are joined, because each object needs extra memory.
SMALL_BYTES: Final = 4096
#: A step ends with the pair that takes it above this size.
_STEP_BYTES: Final = 64 * 1024


class LargeResponses:
    """Answers the writes whose responses contain key-value pairs."""

    def __init__(self, gate: Gate) -> None:
        self._unfinished = 0
        self._from_disk = FromDisk(gate)

    def reply(self, response: Any, call: UnaryCall, sent: Callable[[int], None]) -> None:
        """Answer a write, now or later.  ``sent`` gets the size of the answer."""
        groups = [pairs for pairs in _pairs_in(response) if pairs]
        count = sum(map(len, groups))
        if any(not pairs[-1].key for pairs in groups):  # placeholders come last
            records = self._from_disk.records()
            held_bytes = 2 * response.ByteSize() + count * STUB_BYTES
            self._from_disk.reply(
                call,
                counted(_serialize(response, records), sent),
                records,
                held_bytes,
                response.header.revision,
            )
        elif count <= FEW_PAIRS or self._unfinished >= MAX_UNFINISHED:
            answer = response.SerializeToString()
            sent(len(answer))
            call.reply(answer)
        else:
            self._unfinished += 1
            this_scheduler().start(
                counted(_serialize(response, None), sent), Priority.CLIENT, partial(self._send, call)
            )

    def _send(self, call: UnaryCall, parts: list[bytes] | Exception) -> None:
        self._unfinished -= 1
        if isinstance(parts, Exception):
            refusal = unexpected(parts, "a large response")
            call.fail(refusal.code, refusal.message)
        else:
            call.reply(parts[0], parts[1:])


def _pairs_in(response: TxnResponse | DeleteRangeResponse | PutResponse) -> Iterator[Sequence[KeyValue]]:
    """Yield the pairs of each operation."""
    if isinstance(response, DeleteRangeResponse):
        yield response.prev_kvs
    elif isinstance(response, PutResponse):
        yield [response.prev_kv] if response.HasField("prev_kv") else []
    else:
        for op in response.responses:
            which = op.WhichOneof("response")
            if which == "response_range":
                yield op.response_range.kvs
            elif which is not None:
                yield from _pairs_in(getattr(op, which))


def _serialize(message: Any, records: Records | None) -> Steps[list[Part]]:
    """Return a message's fields."""
    parts: list[Part] = [b""]
    for field, value in message.ListFields():
        if field.message_type is None:
            _add(parts, type(message)(**{field.name: value}).SerializeToString())
            continue
        tag = varint(field.number << 3 | 2)
        stored = StoredPairs(tag)
        items = iter(value if is_repeated(field) else (value,))
        if field.message_type in (KeyValue.DESCRIPTOR, ResponseHeader.DESCRIPTOR):
            while _add_some(parts, stored, tag, items):
                yield None
        for item in items:
            inner = yield from _serialize(item, records)
            parts += (tag + varint(sum(map(len, inner))), *inner)
        if stored.versions:
            assert records is not None
            yield from stored.measure(records)
            parts.append(stored)
    return parts


def _add_some(parts: list[Part], stored: StoredPairs, tag: bytes, items: Iterator[Any]) -> bool:
    """Add the next pairs, or a header, to ``parts``, and placeholders to ``stored``.  False at the end."""
    messages: list[Record] = []
    placeholders: list[int] = []
    size_bytes = 0
    for item in islice(items, STEP_RECORDS):
        if isinstance(item, KeyValue) and not item.key:
            # A placeholder's ``version`` holds the sub-revision of its pair.
            placeholders.append(pack(item.mod_revision, item.version))
            continue
        messages.append(item.SerializeToString())
        size_bytes += len(messages[-1])
        if size_bytes > _STEP_BYTES:
            break
    if messages:
        _add(parts, encode_repeated(tag, messages))
    stored.versions = extended(stored.versions, placeholders)
    return bool(messages or placeholders)


def _add(parts: list[Part], data: bytes) -> None:
    last = parts[-1]
    if isinstance(last, bytes) and len(last) < SMALL_BYTES:
        parts[-1] = last + data
    else:
        parts.append(data)
