"""Large batches go to the followers in turns, but only while a link is full."""

import os
import sys

import pytest
from kvnode.raft.messages import AppendEntries
from kvnode.raft.types import Entry, EntryKind, MemberId
from kvnode.transport import turns
from kvnode.transport.connection import PeerConnection
from kvnode.transport.turns import TURN_BYTES
from kvtest.waiting import until

from .test_peers import Side, listen

pytestmark = [pytest.mark.sources, pytest.mark.skipif(sys.platform != "linux", reason="sizes of buffers")]


@pytest.fixture
async def send(monkeypatch):
    """Return a function that sends two followers entries, and returns the receiver and size of each write."""
    leader, _ = await listen(Side(1))
    sides = {number: Side(number) for number in (2, 3)}
    followers = {number: await listen(side) for number, side in sides.items()}
    for number, (_, url) in followers.items():
        leader.set_peer(number, [url])
    await until(lambda: all(map(leader.connected, sides)))
    receivers = {leader._links[number]._connection: number for number in sides}
    write = PeerConnection.write

    async def send(*sizes):
        messages = [
            AppendEntries(
                MemberId(1), number, 1, 0, 0, 0, (Entry(1, 1, EntryKind.NORMAL, os.urandom(size)),), False
            )
            for number, size in zip(sides, sizes, strict=True)
        ]
        writes = []

        def record(connection, data):
            writes.append((receivers[connection], len(data)))
            write(connection, data)

        with monkeypatch.context() as patch:
            patch.setattr(PeerConnection, "write", record)
            leader.send(messages)
        await until(lambda: [each for side in sides.values() for each in side.messages] == messages)
        return writes

    yield send
    for peers in (leader, *(peers for peers, _ in followers.values())):
        await peers.close()


async def test_batches_on_a_full_link_are_written_in_turns_and_arrive_whole(send, monkeypatch):
    monkeypatch.setattr(turns, "BACKLOG_BYTES", -1)
    writes = await send(3 * TURN_BYTES, 2 * TURN_BYTES)
    assert [receiver for receiver, _ in writes] == [2, 3, 2, 3, 2, 3, 2]
    assert max(size for _, size in writes) == TURN_BYTES


async def test_batches_that_the_kernel_cannot_take_arrive_whole(send, monkeypatch):
    monkeypatch.setattr(turns, "BACKLOG_BYTES", -1)
    assert len(await send(20 << 20, 20 << 20)) < (40 << 20) // TURN_BYTES


async def test_a_link_that_keeps_up_gets_each_batch_in_one_write(send):
    assert [receiver for receiver, _ in await send(100_000, 100_000)] == [2, 3]


async def test_a_small_batch_needs_one_write_and_no_question_to_the_kernel(send, monkeypatch):
    monkeypatch.delattr(PeerConnection, "undelivered_bytes")
    assert [receiver for receiver, _ in await send(8000, 8000)] == [2, 3]
