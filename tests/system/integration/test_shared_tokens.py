"""A simple token that is in use on one member stays valid on all, also after they have restarted."""

import asyncio

import pytest
from grpc import aio
from kvclient import Credentials, methods
from kvclient._services.client import Client
from kvclient._transport.channel import call_once
from kvnode.pb import rpc_pb2
from kvtest.members.relayed import relayed
from kvtest.processes import command_after, server_command
from kvtest.teams import PASSWORD, PREFIX, USER, shared_cluster
from kvtest.waiting import DEADLINE_S


@pytest.fixture
def team(tmp_path, ttl_s):
    with shared_cluster(tmp_path, 3, {"auth-token-ttl": str(ttl_s)}) as started:
        yield started


async def accepts(client, url, token):
    async with client.open_channel(url) as (channel, _):
        try:
            await call_once(
                channel, methods.RANGE, rpc_pb2.RangeRequest(key=PREFIX.encode()), DEADLINE_S, token
            )
        except aio.AioRpcError as error:
            if error.details() != "etcdserver: invalid auth token":
                raise
            return False
    return True


async def count_accepting(team, token):
    async with team.root() as root:
        return sum([await accepts(root, url, token) for url in team.cluster.endpoints])


async def enable_auth(client):
    await client.auth.add_user("root", PASSWORD)
    await client.auth.add_role("root")
    await client.auth.grant_role("root", "root")
    await client.auth.enable()


@pytest.mark.parametrize("ttl_s", [300])
@pytest.mark.parametrize("logins", [1, pytest.param(2100, marks=pytest.mark.nightly, id="pages")])
async def test_a_rollout_keeps_tokens_and_brings_no_revoked_one_back(team, logins):
    async with team.root() as root:
        revoked = await root.auth.authenticate(USER, PASSWORD)
        await root.auth.change_password(USER, "second")
        tokens = []
        while len(tokens) < logins:
            tokens += await asyncio.gather(
                *(root.auth.authenticate(USER, "second") for _ in range(min(logins, 30)))
            )
    team.roll()
    assert [await count_accepting(team, token) for token in (min(tokens), max(tokens), revoked)] == [3, 3, 0]


@pytest.mark.costly
@pytest.mark.parametrize("ttl_s", [8])
async def test_a_quiet_watch_keeps_its_token_everywhere_and_an_unused_one_expires(team, ttl_s):
    async with (
        Client(team.cluster.endpoints[0], tls=team.root_tls, credentials=Credentials(USER, PASSWORD)) as kv,
        kv.watch(PREFIX),
    ):
        unused = await kv.auth.authenticate(USER, PASSWORD)
        await asyncio.sleep(1.5 * ttl_s)  # Asking whether a token has expired would renew it.
        assert [await count_accepting(team, token) for token in (kv.tokens.known, unused)] == [3, 0]


@pytest.mark.costly
@pytest.mark.parametrize("ttl_s", [4])
async def test_a_member_that_missed_a_login_does_not_bring_its_expired_token_back(team, ttl_s):
    absent = team.cluster.followers()[0]
    absent.kill()
    async with team.root() as root:
        token = await root.auth.authenticate(USER, PASSWORD)
    await asyncio.sleep(1.5 * ttl_s)  # Asking whether a token has expired would renew it.
    absent.start()
    absent.wait_ready()
    assert await count_accepting(team, token) == 0


def with_clock_ahead(hours):
    return command_after(f"import time\nreal = time.time\ntime.time = lambda: real() + {hours} * 3600")


@pytest.mark.costly
async def test_all_members_accept_a_fresh_token_although_no_two_clocks_agree(cluster):
    trio = cluster(3, is_started=False, bcrypt_cost="4")
    for hours, member in enumerate(trio):
        member.command = with_clock_ahead(3 * hours)
    trio.start()
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:
        await enable_auth(client)
    for issuer in trio[0], trio[2]:
        async with Client(
            issuer.client_url, timeout_s=DEADLINE_S, credentials=Credentials("root", PASSWORD)
        ) as client:
            await client.get("log in")
            assert [await accepts(client, url, client.tokens.known) for url in trio.endpoints] == [True] * 3


@pytest.mark.costly
@pytest.mark.parametrize(
    "flags", [{}, {"snapshot-count": "5", "snapshot-catchup-entries": "1"}], ids=["log", "snapshot"]
)
async def test_a_member_that_was_cut_off_tells_fresh_tokens_from_expired_ones(tmp_path, flags):
    ttl_s = 6
    flags = flags | {"bcrypt-cost": "4", "auth-token-ttl": str(ttl_s), "step-aside": "false"}
    async with (
        relayed(tmp_path, server_command(), flags) as trio,
        Client(trio.leader.client_url, timeout_s=DEADLINE_S) as client,
    ):
        await enable_auth(client)
        trio.isolate(trio.sick)
        expired = await client.auth.authenticate("root", PASSWORD)
        await asyncio.sleep(ttl_s)  # Asking whether a token has expired would renew it.
        fresh = [await client.auth.authenticate("root", PASSWORD) for _ in range(20)][-1]
        trio.heal()
        assert [await accepts(client, trio.sick.client_url, token) for token in (fresh, expired)] == [
            True,
            False,
        ]
