"""Stores all steps of a refill before the first one is applied.

In a *refill*, a standby that has fallen too far behind catches up from a new snapshot of its source cluster.
Its data is incomplete meanwhile.  With the stored steps, it can finish even if the source is lost.
"""

from typing import Final

from kvnode.apply.commands import parse
from kvnode.apply.errors import MalformedCommandError
from kvnode.pb.follow_pb2 import FollowRequest, FollowState
from kvnode.storage.engine import ReadView, WriteBatch

__all__ = ["FILL_STEPS", "StagedRefill"]

FILL_STEPS: Final = (FollowRequest.FILL, FollowRequest.REFILL, FollowRequest.END_FILL)


class StagedRefill:
    """A queue of encoded requests under ``prefix``.  Its counters are part of ``state``."""

    def __init__(self, engine: ReadView, prefix: bytes, state: FollowState) -> None:
        self._engine = engine
        self._prefix = prefix
        self._state = state
        #: The requests of the open batch, which the engine doesn't show yet.
        self._unwritten: dict[bytes, bytes] = {}

    def end_batch(self) -> None:
        self._unwritten.clear()

    def append(self, data: bytes, batch: WriteBatch) -> None:
        if parse(FollowRequest, data).step not in FILL_STEPS:
            raise MalformedCommandError("a staged step that is not part of a resync")
        key = self._key(self._state.staged_steps)
        batch.put(key, data)
        self._unwritten[key] = data
        self._state.staged_steps += 1
        self._state.staged_bytes += len(data)

    def first(self) -> FollowRequest:
        key = self._key(0)
        return parse(FollowRequest, self._unwritten.get(key) or self._engine.get(key) or b"")

    def drop_first(self, batch: WriteBatch) -> None:
        batch.delete(self._key(0))
        self._state.first_staged += 1
        self._state.staged_steps -= 1
        if not self._state.staged_steps:
            self._state.staged_bytes = 0

    def clear(self, batch: WriteBatch) -> None:
        while self._state.staged_steps:
            self.drop_first(batch)

    def _key(self, offset: int) -> bytes:
        return self._prefix + (self._state.first_staged + offset).to_bytes(8, "big")
