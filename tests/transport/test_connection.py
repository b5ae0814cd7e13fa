"""A connection between members sends everything that was written before it was closed."""

import asyncio
import socket
import sys

import pytest
from kvnode.transport.connection import PeerConnection

DEADLINE_S = 60.0


async def connected() -> tuple[PeerConnection, socket.socket]:
    """Return a connection and the socket at its other end, which only the test reads."""
    connection = PeerConnection(lambda *_: None, lambda _: None)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 * 1024)
        await asyncio.get_running_loop().create_connection(lambda: connection, *server.getsockname())  # type: ignore[arg-type, return-value]  # it has the methods of a protocol
        other, _ = server.accept()
    other.settimeout(DEADLINE_S)
    return connection, other


def received(other: socket.socket) -> bytes:
    """Return all data up to the end of the connection."""
    got = bytearray()
    while part := other.recv(2**16):
        got += part
    return bytes(got)


@pytest.mark.skipif(sys.platform != "linux", reason="an option of Linux")
async def test_lost_packets_are_repeated_at_constant_intervals() -> None:
    connection, other = await connected()
    with other:
        sock = connection.transport.get_extra_info("socket")
        assert sock.getsockopt(socket.IPPROTO_TCP, 16) == 1  # TCP_THIN_LINEAR_TIMEOUTS
        connection.abort()


async def test_data_for_a_full_socket_is_sent_later() -> None:
    connection, other = await connected()
    sent = 0
    with other:
        while not connection.transport.get_write_buffer_size():
            connection.write(sent.to_bytes(8) * 128)
            sent += 1
            await asyncio.sleep(0)
        connection.write(b"the end")

        connection.close()
        async with asyncio.timeout(DEADLINE_S):
            got = await asyncio.get_running_loop().run_in_executor(None, received, other)
    assert got == b"".join(number.to_bytes(8) * 128 for number in range(sent)) + b"the end"


async def test_nothing_is_written_to_a_closed_connection() -> None:
    connection, other = await connected()
    with other:
        connection.abort()
        connection.write(b"too late")
        async with asyncio.timeout(DEADLINE_S):
            assert await asyncio.get_running_loop().run_in_executor(None, other.recv, 100) == b""
