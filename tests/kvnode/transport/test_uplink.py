"""A follower that is ahead is slowed only if it shares a full link with one that falls behind."""

import socket
import struct

import pytest
from kvnode.raft.messages import AppendEntries
from kvnode.raft.types import Entry, EntryKind, MemberId
from kvnode.transport import uplink
from kvnode.transport.uplink import Flow, Uplink, rate_limits
from kvtest.waiting import until

from .test_peers import Side, listen
from .test_silence import drop_packets, linux_only

AHEAD = Flow(1_400_000, 3e6, 0.3, 0.001)
BEHIND = Flow(3_000_000, 2e6, 0.31, 0.001)


def test_the_follower_that_is_ahead_gets_a_little_less_than_an_even_share():
    assert rate_limits([AHEAD, BEHIND]) == [pytest.approx(2.25e6), None]
    assert rate_limits([BEHIND, AHEAD, BEHIND, AHEAD]) == [None, pytest.approx(2.25e6)] * 2


@pytest.mark.parametrize(
    ("ahead", "behind"),
    [
        pytest.param(AHEAD, BEHIND._replace(undelivered_bytes=1_500_000), id="even"),
        pytest.param(AHEAD._replace(round_trip_s=0.002), BEHIND, id="a thin link of its own"),
        pytest.param(AHEAD, BEHIND._replace(round_trip_s=2.0), id="a further queue"),
        pytest.param(AHEAD, BEHIND._replace(idle_round_trip_s=0.29), id="distant"),
        pytest.param(*(each._replace(idle_round_trip_s=0.29) for each in (AHEAD, BEHIND)), id="both distant"),
        pytest.param(*(each._replace(round_trip_s=0.005) for each in (AHEAD, BEHIND)), id="a slow disk"),
    ],
)
def test_nobody_is_slowed_without_evidence_of_a_shared_queue(ahead, behind):
    assert rate_limits([ahead, behind]) == [None, None]


@pytest.fixture
async def leader():
    """Return a leader's peers, whose two followers acknowledge nothing."""
    peers, _ = await listen(Side(1))
    followers = {number: await listen(Side(number)) for number in (2, 3)}
    for number, (_, url) in followers.items():
        peers.set_peer(number, [url])
    await until(lambda: all(map(peers.connected, followers)))
    ends = [end for each, _ in followers.values() for end in each._listener.connections_from(1)]
    for end in ends:
        drop_packets(end.transport.get_extra_info("socket"))
    yield peers
    for connection in (*ends, *(each for link in peers._links.values() for each in link.open_connections())):
        connection.abort()
    for each in (peers, *(each for each, _ in followers.values())):
        await each.close()


def send(peers, *sizes):
    peers.send(
        AppendEntries(MemberId(1), number, 1, 0, 0, 0, (Entry(1, 1, EntryKind.NORMAL, bytes(size)),), False)
        for number, size in zip((2, 3), sizes, strict=True)
    )


def limits(peers):
    sockets = [link.main_connection.transport.get_extra_info("socket") for link in peers._links.values()]
    return [struct.unpack("i", sock.getsockopt(socket.SOL_SOCKET, 47, 4))[0] for sock in sockets]


@linux_only
async def test_the_kernel_gets_the_limit_until_the_other_has_caught_up_or_the_load_ends(leader, monkeypatch):
    measure = uplink._flow

    def in_one_queue(connection, size_bytes):
        assert measure(connection, size_bytes).bytes_per_s > 0
        return AHEAD._replace(undelivered_bytes=size_bytes)

    monkeypatch.setattr(uplink, "_flow", in_one_queue)
    send(leader, 100_000, 1_000_000)
    assert limits(leader) == [2_700_000, -1]
    send(leader, 900_000, 1)
    assert limits(leader) == [-1, -1]

    monkeypatch.setattr(uplink, "LIMIT_S", 0.01)
    send(leader, 1_000_000, 1)
    assert limits(leader) == [-1, 2_700_000]
    await until(lambda: limits(leader) == [-1, -1])


@linux_only
async def test_small_batches_cost_no_look_at_the_uplink(leader, monkeypatch):
    monkeypatch.delattr(Uplink, "balance")
    send(leader, 30_000, 30_000)
    assert all(link.main_connection.sent_bytes > 30_000 for link in leader._links.values())
