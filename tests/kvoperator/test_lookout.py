"""What it costs to watch healthy members between two passes."""

import asyncio
from collections import Counter
from types import SimpleNamespace

from aiohttp import web
from aiohttp.test_utils import RawTestServer
from kvoperator.clients import ailments
from kvoperator.clients.member import MemberClient
from kvtest.waiting import DEADLINE_S, until


async def test_at_rest_a_member_gets_one_request_every_three_seconds(monkeypatch):
    pauses_s, requests = [], Counter()

    async def skip(seconds):
        pauses_s.append(seconds)

    async def serve_for_a_minute(request):
        requests[request.url.parts[1]] += 1
        return web.Response(status=200 if sum(pauses_s) < 60 else 503)

    monkeypatch.setattr(ailments, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": skip}))
    monkeypatch.setattr(ailments, "_LATE_S", 60)
    async with RawTestServer(serve_for_a_minute) as server:
        await MemberClient().until_one_fails([str(server.make_url(f"/{name}")) for name in "abc"])
    assert requests == dict.fromkeys("abc", 20)


async def test_a_late_member_starts_a_pass_before_its_timeout_but_only_if_its_leader_has_lost_it(monkeypatch):
    responds, scrapes = 1, []

    async def serve(request):
        if request.url.parts[1] == "c":
            await asyncio.Event().wait()
        if request.path == "/a/metrics":
            scrapes.append(responds)
            return web.Response(text=f'kvnode_peer_responds{{Local="a",Remote="c"}} {responds}\n')
        return web.Response()

    monkeypatch.setattr(ailments, "_POLL_S", 0)
    monkeypatch.setattr(ailments, "_LATE_S", 0.01)
    monkeypatch.setattr("kvoperator.clients.member._READ_TIMEOUT_S", 3600)
    async with RawTestServer(serve) as server:
        endpoints = [str(server.make_url(f"/{name}")) for name in "abc"]
        lookout = asyncio.create_task(MemberClient().until_one_fails(endpoints))
        await until(lambda: len(scrapes) >= 2)
        assert not lookout.done()
        responds = 0
        await asyncio.wait_for(lookout, DEADLINE_S)
