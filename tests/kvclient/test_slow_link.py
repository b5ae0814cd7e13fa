"""A slow link or a stalled member is not a dead one."""

import asyncio
import os
import socket

import pytest
from kvclient import ConnectionFailedError, Credentials, KvClientError, aio, prefix, sync
from kvclient._transport.options import ConnectionOptions
from kvclient.txn import op_get, op_put
from kvtest.commands import call_kvctl
from kvtest.one_address import MovableAddress, SlowTunnel
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until

pytestmark = pytest.mark.impatient

#: The data takes 5 s, and a ping gets 2 s. That is like 16 MB at 2 Mbit/s with the defaults, but shorter.
KEYS, VALUE_BYTES, BYTES_PER_S = 20, 100_000, 400_000
HASTY = {"timeout_s": DEADLINE_S, "connecting": ConnectionOptions(keepalive_timeout_s=2)}
#: TCP gets 2 s, but a ping that is under way as a member stalls gets any time.
STALLING = HASTY | {"connecting": ConnectionOptions(keepalive_timeout_s=2, dial_timeout_s=DEADLINE_S)}


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    with ClusterProcesses(tmp_path_factory.mktemp("slow")) as (member,):
        with sync.Client(member.client_url, timeout_s=DEADLINE_S) as kv:
            for number in range(KEYS):
                kv.put(f"data/{number}", os.urandom(VALUE_BYTES))
        yield member


@pytest.fixture
def tunnel(member):
    with SlowTunnel(member, BYTES_PER_S) as tunnel:
        yield tunnel


def test_a_snapshot_is_saved(tunnel, tmp_path):
    done = call_kvctl([tunnel.url], "--keepalive-timeout=2s", "snapshot", "save", str(tmp_path / "file"))
    assert done.code == 0, done.error_text
    assert (tmp_path / "file").stat().st_size > KEYS * VALUE_BYTES


@pytest.mark.costly
def test_an_export_is_imported_elsewhere(tunnel, tmp_path):
    """All its transactions at once would take longer than their timeout."""
    file, options = str(tmp_path / "keys.json"), ("--keepalive-timeout=2s", "--command-timeout=3s")
    done = call_kvctl([tunnel.url], *options, "export", "data/", file)
    assert done.code == 0, done.error_text
    with ClusterProcesses(tmp_path) as (target,), SlowTunnel(target, BYTES_PER_S) as other:
        with sync.Client(target.client_url, timeout_s=DEADLINE_S) as kv:
            done = call_kvctl([other.url], *options, "import", file, "--yes")
            assert done.code == 0, done.error_text
            assert kv.count_prefix("data/") == KEYS
        assert other.sent_bytes < 1.2 * KEYS * VALUE_BYTES, "transactions timed out, and were repeated"


class Backlogged(SlowTunnel):
    """The second dial gets no answer, as if it waited behind the data of the first connection."""

    dials = 0

    def finish_request(self, request, client_address) -> None:
        self.dials += 1
        if self.dials != 2:
            super().finish_request(request, client_address)
        else:
            while request.recv(65536):
                pass


async def test_a_large_answer_gets_the_timeout_of_its_call(member):
    with Backlogged(member, BYTES_PER_S) as tunnel:
        async with aio.Client(tunnel.url, **HASTY) as client:
            assert len((await client.range(prefix("data/"))).kvs) == KEYS


@pytest.mark.costly
async def test_a_watch_gets_through_a_large_backlog(tunnel):
    async with (
        asyncio.timeout(DEADLINE_S),
        aio.Client(tunnel.url, **HASTY) as client,
        client.watch_batches(prefix("data/"), start_revision=1) as watch,
    ):
        count = 0
        while count < KEYS:
            count += len((await anext(watch)).events)


async def test_a_write_that_fails_behind_its_answer_names_the_option(tunnel, space):
    async with aio.Client(tunnel.url, **HASTY) as client:
        with pytest.raises(KvClientError, match=r"keepalive_timeout_s.*--keepalive-timeout") as caught:
            await client.txn([], [op_put(space, ""), op_get(prefix("data/"))])
        assert caught.value.is_maybe_applied


async def test_large_puts_wait_for_a_stalled_member(single, space):
    """One client has its second channel already, and the other must open it during the stall."""
    value = bytes(1_000_000)
    async with (
        aio.Client(single.endpoints, **STALLING) as warm,
        aio.Client(single.endpoints, **STALLING) as cold,
    ):
        await warm.put(space, bytes(60_000))
        await cold.put(space, "small")
        single[0].pause()
        try:
            puts = [asyncio.create_task(client.put(space, value)) for client in (warm, cold)]
            done, _ = await asyncio.wait(puts, timeout=3.5)
        finally:
            single[0].resume()
        await asyncio.gather(*puts)
        assert not done
        assert (await cold.get(space)).version == 4


async def test_only_large_requests_share_a_second_connection(single, space):
    with MovableAddress(single[0]) as service:
        async with aio.Client(service.url, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
            await client.put(space, bytes(50_000))
            assert len(service.connections) == 1
            await asyncio.gather(*(client.put(space, bytes(100_000)) for _ in range(5)))
            assert len(service.connections) == 2
            service.connections[1].shutdown(socket.SHUT_RDWR)
            connection = client._connections.current
            await until(lambda: connection._upload.get_state().name != "READY")
            await client.put(space, bytes(100_000))
            assert len(service.connections) == 3
        assert not connection._users


async def test_a_large_put_that_times_out_before_it_is_sent_says_so(single, space):
    async with aio.Client(single.endpoints, **STALLING) as client:
        await client.put(space, "small")
        single[0].pause()
        try:
            with pytest.raises(ConnectionFailedError, match="no answer within the timeout"):
                await client.put(space, bytes(100_000), timeout_s=2.2)
        finally:
            single[0].resume()
        assert (await client.get(space)).version == 1


async def test_a_large_put_with_an_outdated_token_logs_in_before_it_is_sent(tmp_path):
    value = bytes(BYTES_PER_S)
    with (
        ClusterProcesses(tmp_path, flags={"bcrypt-cost": "4"}) as (member,),
        SlowTunnel(member, 100 * BYTES_PER_S) as tunnel,
    ):
        async with aio.Client(member.client_url, timeout_s=DEADLINE_S) as admin:
            await admin.auth.add_user("root", "secret")
            await admin.auth.add_role("root")
            await admin.auth.grant_role("root", "root")
            await admin.auth.enable()
        async with aio.Client(
            tunnel.url, credentials=Credentials("root", "secret"), timeout_s=DEADLINE_S
        ) as client:
            await client.auth.change_password("root", "secret")  # This revokes the token.
            await client.put("large", value)
            assert client._connections.current._upload is not None
        assert tunnel.sent_bytes < 1.5 * len(value)
