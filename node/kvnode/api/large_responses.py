"""Serializes responses to writes in steps if they have many pairs.  At once, 100 MiB would take 0.3 s."""

import asyncio
from typing import Any, Final

from kvnode.api.port import UnaryCall
from kvnode.mvcc.records import varint
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.pb.rpc_pb2 import DeleteRangeResponse, ResponseHeader, TxnResponse
from kvnode.pieces import add_piece
from kvnode.server.unexpected import unexpected
from kvnode.steps import Steps
from kvnode.turn import Turn

__all__ = ["LargeResponses"]

#: A response with at most this many pairs is serialized at once.  A pair takes up to 4 ms.
FEW_PAIRS: Final = 8
#: While this many responses are unfinished, others are serialized at once, so that they can't pile up.
LIMIT_COUNT: Final = 4


class LargeResponses:
    """The unfinished responses of one member."""

    def __init__(self) -> None:
        self._turn = Turn()
        self._tasks: set[asyncio.Task[None]] = set()

    def reply(self, response: Any, call: UnaryCall) -> None:
        """Answer a transaction or a deletion, now or later."""
        if _pairs_in(response) <= FEW_PAIRS or len(self._tasks) >= LIMIT_COUNT:
            call.reply(response.SerializeToString())
            return
        task = asyncio.create_task(self._reply_in_steps(response, call))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _reply_in_steps(self, response: Any, call: UnaryCall) -> None:
        try:
            parts = [b""]
            for _ in _serialize(response, parts):
                await self._turn.next()
            call.reply(parts[0], parts[1:])
        except Exception as error:
            refusal = unexpected(error, "a large response")
            call.fail(refusal.code, refusal.message)


def _pairs_in(response: TxnResponse | DeleteRangeResponse) -> int:
    if isinstance(response, DeleteRangeResponse):
        return len(response.prev_kvs)
    pairs = 0
    for op in response.responses:
        which = op.WhichOneof("response")
        if which == "response_put":
            pairs += op.response_put.HasField("prev_kv")
        elif which == "response_range":
            pairs += len(op.response_range.kvs)
        elif which is not None:
            pairs += _pairs_in(getattr(op, which))
    return pairs


def _serialize(message: Any, parts: list[bytes]) -> Steps[None]:
    """Add a message's fields to ``parts``, one pair in each step."""
    for field, value in message.ListFields():
        if field.message_type is None:
            add_piece(parts, type(message)(**{field.name: value}).SerializeToString())
            continue
        tag = varint(field.number << 3 | 2)
        for each in value if field.is_repeated else (value,):
            if isinstance(each, (KeyValue, ResponseHeader)):
                data = each.SerializeToString()
                add_piece(parts, tag + varint(len(data)) + data)
                yield None
            else:
                inner = [b""]
                yield from _serialize(each, inner)
                parts += (tag + varint(sum(map(len, inner))), *inner)
