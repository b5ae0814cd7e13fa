"""A watch that never reconnects, for callers that can read their keys again instead."""

from collections.abc import Callable
from contextlib import suppress

from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

from kvclient._services.watch import WatchBatch, Watcher
from kvclient._transport.connection import Connections
from kvclient.errors import ClientClosedError, KvClientError
from kvclient.keys import KeyRange

__all__ = ["OneStream"]


class OneStream(Watcher):
    """Raises when its stream breaks.  A `Watcher` that reconnects may miss a restore from backup."""

    def __init__(self, connections: Connections, keys: KeyRange) -> None:
        request = rpc_pb2.WatchCreateRequest(key=keys.key, range_end=keys.range_end)
        super().__init__(connections, request, require_leader=True)

    async def follow(self, take: Callable[[WatchBatch], None]) -> None:
        """Pass on each batch until the watch is closed.  Unlike iterating, this needs no task for each."""

        async def read() -> None:
            while True:
                take(await self._next_batch())

        with suppress(ClientClosedError):
            await self._result(read)

    async def _establish(self) -> None:
        if self._was_established:
            raise KvClientError("the watch has lost its connection", code=StatusCode.UNAVAILABLE)
        await super()._establish()
