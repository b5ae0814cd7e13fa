"""Two processes with one member ID, and a member that comes back while its old connections are still open."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from kvnode.raft.messages import Heartbeat, Message
from kvnode.raft.types import MemberId
from kvnode.server.stats import MemberStats
from kvnode.transport import twins
from kvnode.transport.binding import bind_peer_urls
from kvnode.transport.connection import PeerConnection
from kvnode.transport.handshake import Hello, Purpose, RefusedError
from kvnode.transport.link import connect_to_peer
from kvnode.transport.peers import Peers
from kvtest.members.peer_relay import PeerRelay
from kvtest.ports import free_port
from kvtest.waiting import until

CLUSTER = 77


class Process:
    """A member's process that records its messages."""

    cluster_id, cluster_level = CLUSTER, 0

    def __init__(self, member_id: int) -> None:
        self.member_id, self.stats = member_id, MemberStats()
        self.messages: list[Message] = []
        self.bound = bind_peer_urls(["http://127.0.0.1:0"])
        self.url = f"http://127.0.0.1:{self.bound[0][1].getsockname()[1]}"
        self.step = self.messages.append
        self.is_removed = self.peer_unreachable = self.peer_gone = lambda _: False

    async def start(self) -> "Process":
        self.peers = Peers(self, peer_urls=[self.url], tls=None)
        await self.peers.start(self.bound)
        return self


class Network:
    """Member 1, and the processes that call it as member 2."""

    def __init__(self, one: Process) -> None:
        self.one = one
        self.parts: list[Peers] = [one.peers]
        self.connections: list[PeerConnection] = []

    async def start_two(self, *, is_listed: bool) -> Process:
        two = await Process(2).start()
        self.parts.append(two.peers)
        if is_listed:
            self.one.peers.set_peer(2, [two.url])
        two.peers.set_peer(1, [self.one.url])
        return two

    async def call(self, url: str, process_id: int, purpose: Purpose = Purpose.RAFT) -> PeerConnection:
        hello = Hello(
            purpose=purpose, cluster_id=CLUSTER, from_id=2, to_id=1, peer_urls=(url,), process_id=process_id
        )
        self.connections.append(
            await connect_to_peer(self.one.url, hello, None, lambda *_: None, lambda _: None, 60.0)
        )
        return self.connections[-1]


@pytest.fixture
async def network(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Network]:
    monkeypatch.setattr(twins, "ASK_TIMEOUT_S", 30.0)  # for a busy machine
    monkeypatch.setattr(twins, "RECHECK_S", 0.05)
    made = Network(await Process(1).start())
    yield made
    for connection in made.connections:
        connection.abort()
    for part in made.parts:
        await part.close()
    await asyncio.sleep(0)


async def test_a_second_process_is_refused_and_says_why(network: Network, caplog) -> None:
    two = await network.start_two(is_listed=True)
    await until(lambda: two.peers.connected(1))
    twin = await network.start_two(is_listed=False)
    await until(
        lambda: f"refused this member: another process already runs as member 2 at {two.url}" in caplog.text
    )
    for process in (twin, two):
        process.peers.send([Heartbeat(MemberId(2), MemberId(1), 5, 9, process.url.encode())])
    await until(lambda: network.one.messages)
    assert [message.context for message in network.one.messages] == [two.url.encode()]


@pytest.mark.parametrize("purpose", [Purpose.RAFT, Purpose.SNAPSHOT])
async def test_a_twin_with_the_same_flags_is_refused(network: Network, purpose: Purpose) -> None:
    two = await network.start_two(is_listed=True)
    with pytest.raises(RefusedError, match="another process already runs"):
        await network.call(two.url, 123, purpose)


async def test_a_twin_is_dropped_although_its_member_is_too_far_for_the_first_check(
    network: Network, monkeypatch
) -> None:
    monkeypatch.setattr(twins, "ASK_TIMEOUT_S", 0.01)
    two = await network.start_two(is_listed=False)
    async with PeerRelay(f"http://127.0.0.1:{free_port()}", two.url) as relay:
        relay.delay_s = 0.02
        network.one.peers.set_peer(2, [relay.url])
        twin = await network.call(two.url, 123)
        await until(lambda: twin.is_closed)
        with pytest.raises(RefusedError, match="another process already runs"):
            await network.call(two.url, 123)


async def test_a_known_twin_stays_out_while_its_member_is_away(network: Network) -> None:
    two = await network.start_two(is_listed=True)
    for _ in range(2):
        with pytest.raises(RefusedError):
            await network.call(two.url, 123)
        await two.peers.close()


async def test_a_member_gets_in_despite_a_connection_that_came_first(network: Network) -> None:
    """That connection may be a twin's, or the stale one of an earlier process."""
    gone = await network.start_two(is_listed=False)
    await gone.peers.close()
    network.one.peers.set_peer(2, [gone.url])
    first = await network.call(gone.url, 123)
    two = await network.start_two(is_listed=True)
    await until(lambda: two.peers.connected(1) and first.is_closed)


async def test_a_member_gets_in_while_its_url_leads_to_a_silent_machine(
    network: Network, monkeypatch
) -> None:
    monkeypatch.setattr(twins, "ASK_TIMEOUT_S", 0.05)
    ((_, silent),) = bind_peer_urls(["http://127.0.0.1:0"])
    with silent:
        silent.listen()
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        network.one.peers.set_peer(2, [url])
        await network.call(url, 123)
        await network.call(url, 456)
