"""Waits for a peer follow its progress, or the longer of the two members' election timeouts."""

import asyncio
import itertools
import socket
import sys

import pytest
from kvnode.base.patience import at_least_election_timeout, while_moving
from kvnode.transport import link
from kvtest.members.peer_relay import PeerRelay
from kvtest.ports import free_port
from kvtest.waiting import until

from .test_peers import Side, listen


@pytest.mark.parametrize(("own_ms", "peers_ms"), [(30_000, 0), (0, 30_000)])
async def test_a_distant_member_is_reached_if_either_side_expects_that(own_ms, peers_ms, monkeypatch):
    monkeypatch.setattr(link, "CONNECT_TIMEOUT_S", 0.02)
    (one, url_one), (two, url_two) = await listen(Side(1), own_ms), await listen(Side(2), peers_ms)
    async with PeerRelay(f"http://127.0.0.1:{free_port()}", url_two) as relay:
        relay.delay_s = 0.05
        one.set_peer(2, [relay.url])
        if peers_ms:
            two.set_peer(1, [url_one])
        await until(lambda: one.connected(2) and two._listener.connections_from(1))
        if sys.platform == "linux":
            for connection in one._links[2].open_connections() + two._listener.connections_from(1):
                sock = connection.transport.get_extra_info("socket")
                assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 30_000
        await one.close()
        two.remove_peer(1)
    await two.close()


@pytest.mark.parametrize(
    ("claimed_ms", "timeout_s"), [(-(10**400), 2), (1000, 2), (9000, 9), (10**400, 50)], ids=range(4)
)
def test_a_peer_can_lengthen_a_timeout_only_as_far_as_the_flag_can(claimed_ms, timeout_s):
    assert at_least_election_timeout(2.0, claimed_ms) == timeout_s


async def test_a_transfer_may_outlast_its_timeout_while_it_moves():
    assert await while_moving(asyncio.sleep(0.3, "done"), itertools.count().__next__, 0.1) == "done"


async def test_a_transfer_that_stops_moving_times_out():
    counts = itertools.chain(range(5), itertools.repeat(5))
    with pytest.raises(TimeoutError):
        await while_moving(asyncio.Event().wait(), counts.__next__, 0.02)
