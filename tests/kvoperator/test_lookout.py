"""What it costs to watch healthy members between two passes."""

import asyncio
from collections import Counter
from types import SimpleNamespace

from aiohttp import web
from aiohttp.test_utils import RawTestServer
from kvoperator.clients import ailments
from kvoperator.clients.member import MemberClient


async def test_at_rest_a_member_gets_one_request_every_three_seconds(monkeypatch):
    pauses_s, requests = [], Counter()

    async def skip(seconds):
        pauses_s.append(seconds)

    async def serve_for_a_minute(request):
        requests[request.url.parts[1]] += 1
        return web.Response(status=200 if sum(pauses_s) < 60 else 503)

    monkeypatch.setattr(ailments, "asyncio", SimpleNamespace(sleep=skip, gather=asyncio.gather))
    monkeypatch.setattr("kvoperator.clients.member._READ_TIMEOUT_S", 60)  # for a busy machine
    async with RawTestServer(serve_for_a_minute) as server:
        await MemberClient().until_one_fails([str(server.make_url(f"/{name}")) for name in "abc"])
    assert requests == dict.fromkeys("abc", 20)
