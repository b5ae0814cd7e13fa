"""When one side removes the other's CA, their connection is replaced without a loss, or else it ends."""

import asyncio
from pathlib import Path

import pytest
from kvnode.config.settings import TlsConfig
from kvnode.net.tls import trust
from kvnode.raft.messages import Propose
from kvnode.raft.types import MemberId
from kvnode.transport import hangs, link
from kvnode.transport.binding import bind_peer_urls
from kvnode.transport.peers import Peers
from kvtest.pki import Issued, authority, hosts, issue
from kvtest.ports import free_port
from kvtest.waiting import DEADLINE_S

from .test_peers import Side, heartbeat, until

OLD, NEW = authority("old"), authority("the new one")


def write_files(path: Path, issuer: Issued, *trusted: Issued) -> TlsConfig:
    own, ca_file = issue("member", issuer, hosts("127.0.0.1")), path.with_suffix(".ca")
    path.write_bytes(own.pem + own.key_pem())
    ca_file.write_bytes(b"".join(each.pem for each in trusted))
    return TlsConfig(cert_file=path, key_file=path, trusted_ca_file=ca_file)


@pytest.mark.parametrize("is_renewed", [True, False], ids=["renewed late", "stolen"])
@pytest.mark.parametrize(("remover", "other"), ["12", "21"], ids=["by the caller", "by the listener"])
async def test_a_ca_is_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, remover: str, other: str, is_renewed: bool
) -> None:
    monkeypatch.setattr(link, "SECOND_PING_S", 0.0)
    monkeypatch.setattr(hangs, "CHECK_S", 3600.0)
    monkeypatch.setattr(trust, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(trust, "PEER_GRACE_S", 3600.0 if is_renewed else 0.0)
    one, two, url = Side(1), Side(2), f"https://127.0.0.1:{free_port()}"
    caller = Peers(one, peer_urls=[url], tls=write_files(tmp_path / "1", OLD, OLD, NEW))
    listener = Peers(two, peer_urls=[url], tls=write_files(tmp_path / "2", OLD, OLD, NEW))
    await listener.start(bind_peer_urls([url]))
    caller.set_peer(2, [url])
    to_two = caller._links[2]
    await until(lambda: to_two._control is not None)
    old = to_two._connection, to_two._control
    write_files(tmp_path / remover, NEW, NEW)
    if is_renewed:
        await until(lambda: to_two._renewal is not None and to_two._renewal.done())
        write_files(tmp_path / other, NEW, OLD, NEW)
        count = 0
        async with asyncio.timeout(DEADLINE_S):
            while not old[0].is_closed:
                caller.send([Propose(MemberId(1), MemberId(2), 5, (b"entry",)), heartbeat(1, 2)])
                count += 2
                await caller.call(2, "echo", b"x", 60)
        await until(lambda: len(two.messages) == count)
        assert one.stats.peer(2).disconnects == 0
    await until(lambda: all(each.is_closed for each in old))
    assert caller.connected(2) == is_renewed
    await caller.close()
    await listener.close()
