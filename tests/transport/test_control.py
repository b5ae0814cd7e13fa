"""Heartbeats overtake entries on a second connection, but only while entries get through."""

import pytest
from kvnode.raft.messages import Propose
from kvnode.raft.types import MemberId
from kvnode.transport import link
from kvnode.transport.handshake import Purpose

from .test_peers import Side, heartbeat, listen, until


async def test_heartbeats_overtake_entries_until_a_ping_is_stuck(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "SECOND_PING_S", 0.0)
    monkeypatch.setattr(link, "PING_INTERVAL_S", 3600.0)
    one, two = Side(1), Side(2)
    peers_one, _ = await listen(one)
    peers_two, url_two = await listen(two)
    peers_one.set_peer(2, [url_two])
    to_two = peers_one._links[2]
    await until(lambda: to_two._control is not None)
    inbound = peers_two._listener._inbound
    [main] = (each for each, state in inbound.items() if state.hello and state.hello.purpose is Purpose.RAFT)

    main.transport.pause_reading()
    proposal = Propose(MemberId(1), MemberId(2), 5, (b"entry",))
    peers_one.send([proposal, heartbeat(1, 2)])
    await until(lambda: bool(two.messages))
    assert two.messages == [heartbeat(1, 2)]
    main.transport.resume_reading()
    await until(lambda: two.messages == [heartbeat(1, 2), proposal])

    # A new main connection pings at the shorter interval.
    monkeypatch.setattr(link, "PING_INTERVAL_S", 0.2)
    former = to_two._control
    main.abort()
    await until(lambda: main not in inbound and one.stats.peer(2).disconnects > 0)
    await until(lambda: to_two._control not in (None, former))
    [main] = (each for each, state in inbound.items() if state.hello and state.hello.purpose is Purpose.RAFT)
    main.transport.pause_reading()
    await until(lambda: to_two._control is None)
    main.transport.resume_reading()
    await until(lambda: to_two._control is not None)
    await peers_one.close()
    await peers_two.close()
