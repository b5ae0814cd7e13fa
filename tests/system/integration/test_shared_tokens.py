"""A simple token that is in use on one member stays valid on all, also after they have restarted."""

import asyncio

import pytest
from grpc import aio
from kvclient import Credentials, methods
from kvclient._transport.channel import call_once
from kvclient.aio import Client
from kvnode.pb import rpc_pb2
from kvtest.teams import PASSWORD, PREFIX, USER, shared_cluster
from kvtest.waiting import DEADLINE_S


@pytest.fixture
def team(tmp_path, ttl_s):
    with shared_cluster(tmp_path, 3, {"auth-token-ttl": str(ttl_s)}) as started:
        yield started


async def count_accepting(team, token):
    count = 0
    async with team.root() as root:
        for url in team.cluster.endpoints:
            async with root.open_channel(url) as (channel, _):
                request = rpc_pb2.RangeRequest(key=PREFIX.encode())
                (answer,) = await asyncio.gather(
                    call_once(channel, methods.RANGE, request, DEADLINE_S, token), return_exceptions=True
                )
            if isinstance(answer, aio.AioRpcError):
                assert answer.details() == "etcdserver: invalid auth token"
            count += isinstance(answer, rpc_pb2.RangeResponse)
    return count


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
