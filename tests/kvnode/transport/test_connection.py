"""A connection between members sends everything that was written before it was closed."""

import asyncio
import socket
import struct
import sys

import pytest
from kvnode.transport.connection import PeerConnection
from kvtest.waiting import DEADLINE_S, until

IP_MINTTL = 21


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


def retransmissions(sock: socket.socket) -> tuple[int, int]:
    """Return how often TCP has repeated the oldest lost packet, and its next pause in microseconds."""
    return struct.unpack("2xB5xI", sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 12))


@pytest.mark.skipif(sys.platform != "linux", reason="an option of Linux")
async def test_lost_packets_are_repeated_at_constant_intervals() -> None:
    connection, other = await connected()
    with other:
        sock = connection.transport.get_extra_info("socket")
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")  # BBR ignores the option
        _, first_pause_us = retransmissions(sock)
        # Linux drops all packets with a lower TTL, before TCP sees them.
        other.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)
        connection.write(b"lost three times")
        async with asyncio.timeout(DEADLINE_S):
            while (state := retransmissions(sock))[0] < 3:
                await asyncio.sleep(0.01)
        count, pause_us = state
        # Linux doubles the pause after the sixth time in any case, and a busy machine may look that late.
        assert pause_us < 2 * first_pause_us * 2 ** max(0, count - 6)

        other.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 0)
        connection.close()
        assert await asyncio.to_thread(received, other) == b"lost three times"


@pytest.mark.skipif(sys.platform != "linux", reason="an option of Linux")
async def test_a_connection_keeps_the_congestion_control_of_its_machine() -> None:
    connection, other = await connected()
    with other:
        own, machines = (
            sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
            for sock in (connection.transport.get_extra_info("socket"), other)
        )
        connection.abort()
    assert own == machines


@pytest.mark.skipif(sys.platform != "linux", reason="other systems don't tell")
async def test_bytes_in_the_kernel_are_not_delivered_yet() -> None:
    connection, other = await connected()
    with other:
        while not connection.transport.get_write_buffer_size():
            connection.write(bytes(10_000))
        assert connection.undelivered_bytes() > connection.transport.get_write_buffer_size()
        reading = asyncio.create_task(asyncio.to_thread(received, other))
        await until(lambda: not connection.undelivered_bytes())
        connection.close()
        assert len(await reading) == connection.sent_bytes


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
