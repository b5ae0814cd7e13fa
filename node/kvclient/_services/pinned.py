"""A client that never reconnects, for programs that must know which server they talk to.

After a reconnect, the same address may belong to a cluster that was restored or recreated.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, TypeVar

from grpc import ChannelConnectivity, aio
from kvnode.status import StatusCode

from kvclient._services.client import BaseClient
from kvclient._transport.channel import Connection
from kvclient._transport.connection import Connections
from kvclient._transport.options import Traffic
from kvclient.errors import KvClientError

__all__ = ["ConnectionLostError", "pinned"]

C = TypeVar("C", bound=BaseClient)


class ConnectionLostError(KvClientError):
    """The one connection of a pinned client has failed earlier, so this call was not sent."""


@asynccontextmanager
async def pinned(client: C) -> AsyncIterator[C]:
    """Yield a copy of the client whose calls and watches all use one connection.

    Once that has failed, they raise `ConnectionLostError`, and ``client`` prefers its next endpoint.
    """
    shared = client._connections
    async with AsyncExitStack() as stack:
        _, endpoint = await shared.channel(stack)
    own = _PinnedConnections(shared, endpoint)
    try:
        await own.only.connect()
        yield client._with_connections(own)
    finally:
        if not own.only.has_connected:
            shared.avoid(endpoint)
        await own.close()


class _PinnedConnection(Connection):
    # The tools copy whole stores over it, and it can have no second channel.
    _traffic = Traffic.DOWNLOAD
    has_connected = is_lost = False
    cause = ""

    @property
    def is_ready(self) -> bool:
        return not self.is_lost and super().is_ready

    async def connect(self) -> None:
        async with self.use():
            self.has_connected = True

    async def _current_channel(self) -> aio.Channel:
        if not self.has_connected:
            return await super()._current_channel()
        # A channel that has lost its connection stays idle until the next call.
        channel = self._channel
        if self.is_lost or channel is None or channel.get_state() is not ChannelConnectivity.READY:
            self.is_lost = True
            text = "the connection was lost" + (self.cause and f": {self.cause}")
            # Not UNAVAILABLE, which calls and watches would retry.
            raise ConnectionLostError(text, code=StatusCode.FAILED_PRECONDITION, endpoint=self.endpoint.text)
        return channel


class _PinnedConnections(Connections):
    reconnects = False

    def __init__(self, shared: Connections, endpoint: str) -> None:
        parsed = shared.named(endpoint).endpoint
        tls = shared._tls
        options = shared._options
        credentials = shared._credentials if shared._secret is None else shared._secret.credentials()
        super().__init__(
            [parsed],
            tls,
            timeout_s=shared.timeout_s,
            options=options,
            credentials=credentials,
            prefix=shared.prefix,
        )
        self.tokens.has_certificate = shared.tokens.has_certificate
        self._shared = shared
        self.only = _PinnedConnection(parsed, tls, options, self.gate)
        self._connections = [self.only]

    def avoid(self, endpoint: str) -> None:
        # Behind a proxy, the connection outlives the server.  A failed call or stream is the only sign.
        self.only.is_lost |= endpoint == self.only.endpoint.text
        self._shared.avoid(endpoint)

    async def _send(self, *args: Any, **options: Any) -> Any:
        was_lost = self.only.is_lost
        try:
            return await super()._send(*args, **options)
        except KvClientError as error:
            if self.only.is_lost and not was_lost and not isinstance(error, ConnectionLostError):
                self.only.cause = f"{error.text}. {error.advice}" if error.advice else error.text
            raise
