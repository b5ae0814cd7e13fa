"""A peer is silent only if its kernel acknowledges nothing."""

import asyncio
import ctypes
import socket
import struct
import sys

import pytest
from kvnode.transport import silence
from kvnode.transport.frames import FrameType, frame
from kvnode.transport.silence import acknowledges_nothing, received_segments
from kvtest.waiting import until

from .test_connection import retransmissions
from .test_peers import Side, listen

SO_ATTACH_FILTER = 26
BPF_RETURN = 0x06

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="other systems have no TCP_INFO")


def drop_packets(sock) -> None:
    """Attach a filter that accepts no packet, so that TCP never sees them.  This needs no root."""
    program = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))


@pytest.fixture
async def linked():
    """Return a member's peers, and the other member's end of their connections."""
    (one, _), (two, url) = await listen(Side(1)), await listen(Side(2))
    one.set_peer(2, [url])
    await until(lambda: one._links[2]._control is not None)
    ends = [connection.transport for connection in two._listener._inbound]
    yield one, ends
    for end in ends:
        end.abort()
    await one.close()
    await two.close()


@linux_only
async def test_a_peer_that_reads_nothing_is_not_silent_until_its_packets_are_dropped(linked, monkeypatch):
    peers, ends = linked
    for end in ends:
        end.pause_reading()
    with monkeypatch.context() as patch:
        patch.setattr(silence, "_DELAYED_ACK_S", 1.0)  # for a busy machine
        assert not await peers.is_silent(2)
    for end in ends:
        drop_packets(end.get_extra_info("socket"))
    await until(lambda: peers.is_silent(2))
    assert not await peers.is_silent(3), "without a connection, nothing is known"


@linux_only
async def test_silence_proves_nothing_unless_segments_have_left(monkeypatch):
    monkeypatch.setattr(silence, "_MAX_PINGS", 5)
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as client:
        client.connect(server.getsockname())
        assert not await acknowledges_nothing([client], lambda: None)


async def test_a_socket_without_tcp_counters_is_not_silent():
    one, other = socket.socketpair()
    with one, other:
        assert not await acknowledges_nothing([one], lambda: None)


@linux_only
async def test_a_connection_that_closes_during_the_probe_is_not_silent():
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0)
    async with server:
        _, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        assert not await acknowledges_nothing([writer.get_extra_info("socket")], writer.transport.abort)


@linux_only
async def test_a_part_of_a_message_counts_on_a_connection_that_the_peer_has_dialled():
    (one, url), (two, _) = await listen(Side(1)), await listen(Side(2))
    two.set_peer(1, [url])
    await until(lambda: two.connected(1))
    before = one.received_packets(2)
    two._links[1].send(frame(FrameType.MESSAGE, bytes(1000))[:500])
    await until(lambda: one.received_packets(2) > before > 0)
    assert one.received_packets(3) == 0
    await one.close()
    await two.close()


@linux_only
async def test_the_retransmissions_of_a_deaf_peer_are_no_sign_of_life():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as deaf,
    ):
        own, _ = server.accept()
        with own:

            def segments() -> int:
                return struct.unpack("140xI", own.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 144))[0]

            before = received_segments([own])
            drop_packets(deaf)
            deaf.send(b"heartbeat")
            assert own.recv(100) == b"heartbeat"
            heard, arrived = received_segments([own]), segments()
            await until(lambda: segments() > arrived)
            assert before < heard == received_segments([own])


@linux_only
async def test_retransmissions_before_the_probe_count(monkeypatch):
    """By then, TCP's back-off lets hardly anything else leave."""
    monkeypatch.setattr(silence, "_MAX_PINGS", 3)
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as own,
    ):
        deaf, _ = server.accept()
        with deaf:
            drop_packets(deaf)
            monkeypatch.setattr(silence, "_SEGMENTS", 3)
            own.send(b"answer")
            await until(lambda: retransmissions(own)[0] >= 2)
            assert await acknowledges_nothing([own], lambda: None)
