"""An address or an attempt that hangs doesn't keep a member from reaching its peer."""

import socket

import pytest
from kvnode.net import lookup
from kvnode.transport import attempts, link
from kvnode.transport.binding import bind_peer_urls
from kvnode.transport.connection import PeerConnection, dial
from kvnode.transport.peers import Peers
from kvtest.members.peer_relay import PeerRelay
from kvtest.ports import free_port
from kvtest.waiting import DEADLINE_S, until

from .test_peers import Side, listen
from .test_silence import drop_packets, linux_only

#: It needs 127.0.0.2, and a socket filter.
pytestmark = linux_only
SILENT, LIVE = "127.0.0.2", "127.0.0.1"


@pytest.fixture
async def peer(monkeypatch):
    """Return two members' peers and URLs, the addresses of the second one's name, and the answers so far."""
    monkeypatch.setattr(link, "CONNECT_TIMEOUT_S", 3600.0)
    (one, url_one), (two, url_two) = await listen(Side(1)), await listen(Side(2))
    port = int(url_two.rpartition(":")[2])
    addresses, asked = [SILENT], []

    def name_server(name):
        asked.append(list(addresses))
        return asked[-1]

    monkeypatch.setattr(lookup, "_addresses", name_server)
    with socket.create_server((SILENT, port)) as silent:
        drop_packets(silent)
        yield one, two, url_one, f"http://two.test:{port}", addresses, asked
        await one.close()
        await two.close()


async def test_the_second_address_is_tried_if_the_first_is_silent(peer):
    *_, url, addresses, _ = peer
    addresses.append(LIVE)
    connection = await dial(url, lambda: PeerConnection(lambda *_: None, lambda _: None), None, DEADLINE_S)
    assert connection.transport.get_extra_info("peername")[0] == LIVE
    assert connection.transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    connection.abort()


async def test_a_refusal_at_all_addresses_is_named(peer):
    *_, url, addresses, _ = peer
    addresses[:] = ["127.0.0.3", "127.0.0.4"]
    with pytest.raises(ConnectionRefusedError, match="Connection refused"):
        await dial(url, lambda: PeerConnection(lambda *_: None, lambda _: None), None, DEADLINE_S)


async def test_a_timeout_names_the_silent_addresses(peer):
    *_, url, _, _ = peer

    async def failure():
        with pytest.raises(TimeoutError) as raised:
            await dial(url, lambda: PeerConnection(lambda *_: None, lambda _: None), None, 0.05)
        return str(raised.value) == f"no answer within 0.05 s from {SILENT}"

    await until(failure)


@pytest.mark.parametrize("calls", [True, False])
async def test_a_moved_peer_is_reached_while_an_attempt_hangs_at_its_old_address(peer, calls, monkeypatch):
    one, two, url_one, url, addresses, asked = peer
    monkeypatch.setattr(attempts, "OVERLAP_S", 3600.0 if calls else 0.3)
    one.set_peer(2, [url])
    await until(lambda: bool(asked))
    addresses[:] = [LIVE]
    if calls:
        two.set_peer(1, [url_one])
    await until(lambda: one.connected(2))


async def test_a_distant_peer_is_reached_although_newer_attempts_begin(monkeypatch):
    monkeypatch.setattr(link, "CONNECT_TIMEOUT_S", 3600.0)
    monkeypatch.setattr(attempts, "OVERLAP_S", 0.02)
    monkeypatch.setattr(attempts, "STAGGER_S", 0.01)
    (one, _), (two, url) = await listen(Side(1)), await listen(Side(2))
    async with PeerRelay(f"http://127.0.0.1:{free_port()}", url) as relay:
        relay.delay_s = 0.1
        one.set_peer(2, [relay.url])
        await until(lambda: one.connected(2))
        relay.delay_s = 0
        assert one._links[2]._attempt_count > 1
        await until(lambda: len(two._listener.connections_from(1)) == len(one._links[2].open_connections()))
        await one.close()
    await two.close()


async def test_a_connection_to_a_vanished_process_is_replaced_when_its_successor_calls(peer):
    one, two, url_one, url, addresses, _ = peer
    addresses[:] = [LIVE]
    one.set_peer(2, [url])
    await until(lambda: bool(one._links[2]._signature))
    old = one._links[2]._connection
    two.set_peer(1, [url_one])
    await until(lambda: two.connected(1))
    assert not old.is_closed, "the same process has called"

    # The old process keeps its connections open, as far as the other side can tell.
    port, successor = int(url.rpartition(":")[2]), Side(2)
    moved = Peers(successor, peer_urls=[url], tls=None)
    await moved.start(bind_peer_urls([f"http://127.0.0.3:{port}"]))
    addresses[:] = ["127.0.0.3"]
    moved.set_peer(1, [url_one])
    await until(lambda: bool(moved._listener.connections_from(1)))
    assert old.is_closed
    await moved.close()
