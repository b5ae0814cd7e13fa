"""Fuzz targets for the connections between members."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest import mock

from kvnode.raft.messages import InstallSnapshot, Message
from kvnode.server.stats import MemberStats, PeerStats
from kvnode.status import KvError
from kvnode.transport import link
from kvnode.transport.codec import decode_message, encode_message
from kvnode.transport.connection import PeerConnection
from kvnode.transport.frames import ABILITIES, FrameType, frame
from kvnode.transport.handshake import Hello, Purpose
from kvnode.transport.listener import PeerListener
from kvtest.fuzz.streams import run, same_in_any_pieces
from kvtest.http2_wire import FakeTransport, turns

__all__ = ["CLUSTER_ID", "MEMBER_ID", "WELCOME", "check_answers", "check_frames"]

CLUSTER_ID, MEMBER_ID = 0xC1, 0xA
WELCOME = frame(FrameType.WELCOME, (1).to_bytes(4, "big") + ABILITIES)


class _Member:
    """Records what peers send. Implements ``kvnode.server.ports.PeerHandler``."""

    cluster_id, member_id = CLUSTER_ID, MEMBER_ID

    def __init__(self) -> None:
        self.stats = MemberStats()
        self.taken: list[object] = []

    cluster_level = 0

    def is_removed(self, member_id: int) -> bool:
        return member_id == 0xDEAD

    def step(self, message: Message) -> None:
        assert decode_message(encode_message(message)) == message
        self.taken.append(message)

    def describe_cluster(self) -> bytes:
        return b"{}"

    async def handle_call(self, method: str, payload: bytes) -> bytes:
        self.taken.append((method, payload))
        return payload

    async def receive_snapshot(self, message: InstallSnapshot, chunks: AsyncIterator[bytes]) -> None:
        self.taken += [message, b"".join([chunk async for chunk in chunks])]


def check_frames(data: bytes) -> None:
    """Connect to a member and send ``data``: a handshake, then messages, calls or a snapshot."""
    same_in_any_pieces(lambda pieces: run(_called(pieces)), data)


async def _called(pieces: list[bytes]) -> Any:
    member = _Member()
    listener = PeerListener(member, None, lambda _: None)  # type: ignore[arg-type]
    transport = await _give(listener._accepted(None, is_shared=False), pieces)
    # Don't compare the answers: a bad frame closes the connection, and earlier answers may not be sent.
    return member.taken, transport.is_closed


async def _give(connection: PeerConnection, pieces: list[bytes]) -> FakeTransport:
    transport = FakeTransport()
    transport.protocol = connection
    connection.connection_made(transport)  # type: ignore[arg-type]
    for piece in pieces:
        if transport.is_closed:
            break
        if transport.is_reading and not transport.unread:
            connection.data_received(piece)
        else:
            transport.unread += piece
    last = -1
    while last != len(transport.written):
        last = len(transport.written)
        await turns()
    connection.connection_lost(None)
    await turns(4)
    return transport


def check_answers(data: bytes) -> None:
    """Send ``data`` to a member that has connected: answers to its handshake and its calls."""
    for is_welcome in (False, True):
        same_in_any_pieces(lambda pieces, is_welcome=is_welcome: run(_calling(pieces, is_welcome)), data)


async def _calling(pieces: list[bytes], is_welcome: bool) -> Any:
    """Call a member that answers with ``pieces``. Return the result."""
    transport = FakeTransport()
    refusals: list[str] = []

    async def dial(_url: str, make: Any, *_: object) -> PeerConnection:
        connection: PeerConnection = make()
        transport.protocol = connection
        connection.connection_made(transport)  # type: ignore[arg-type]
        return connection

    hello = Hello(purpose=Purpose.RAFT, cluster_id=CLUSTER_ID, from_id=1, to_id=2, peer_urls=())
    with mock.patch.object(link, "dial", dial):
        peer = link.PeerLink(
            member_id=2,
            urls=["http://peer"],
            hello=lambda _: hello,
            context=lambda: None,
            on_refused=lambda _, error: refusals.append(str(error)),
            on_gone=lambda _: None,
            stats=PeerStats(),
        )
        while transport.protocol is None:
            await turns(1)
        await turns(2)
        if is_welcome:
            transport.protocol.data_received(WELCOME)
            await turns()
            assert peer.is_connected
        call = asyncio.create_task(peer.call("method", b"", 60))
        await turns(2)
        for piece in pieces:
            if not transport.is_closed:
                transport.protocol.data_received(piece)
        await turns()
        transport.protocol.connection_lost(None)
        [outcome] = await asyncio.gather(call, return_exceptions=True)
        await peer.close()
    assert isinstance(outcome, bytes | KvError), repr(outcome)
    return str(outcome), refusals, transport.is_closed
