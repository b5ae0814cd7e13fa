"""The error for a silent member doesn't depend on whether grpc's timer or the client's ends the wait."""

import socket

import grpc
import pytest
from kvclient import ConnectionFailedError
from kvclient._transport.channel import Connection
from kvclient._transport.connection import ConnectionOptions
from kvclient._transport.endpoints import parse_endpoint


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_the_error_is_the_same_if_grpc_gives_up_first(scheme: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        endpoint = parse_endpoint(f"{scheme}://127.0.0.1:{server.getsockname()[1]}", has_tls=False)
        connection = Connection(endpoint, None, ConnectionOptions(dial_timeout_s=0.1))
        channel = await connection._current_channel()
        while (state := channel.get_state(True)) is not grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            await channel.wait_for_state_change(state)
        with pytest.raises(ConnectionFailedError, match=r"no answer within 0\.1 s, though it accepts"):
            await connection._dial(channel, float("inf"))
        await connection.close()
