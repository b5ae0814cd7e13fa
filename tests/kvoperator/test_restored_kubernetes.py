"""The cache of an operator whose own Kubernetes is restored from a backup, which lowers all versions."""

import asyncio
import contextlib
import json
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from kvoperator.clients import kube_http
from kvoperator.clients.feeds import WatchedFeed
from kvoperator.clients.kube import CLUSTERS
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import Configuration
from kvoperator.errors import KubeError


@pytest.mark.parametrize("end", ["closed", "broken", "silent", "on time"])
async def test_a_watch_is_resumed_only_if_it_ended_on_time(end: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Like kube-apiserver, this server accepts a watch from a future version and reports nothing."""
    stored = {"name": "lost", "resourceVersion": "100"}
    is_over = asyncio.Event()

    async def answer(request: web.Request) -> web.StreamResponse:
        if "watch" not in request.query:
            item = {"metadata": {**stored, "namespace": "apps", "uid": stored["name"]}}
            return web.json_response({"metadata": stored, "items": [item]})
        response = web.StreamResponse()
        await response.prepare(request)
        if request.query["resourceVersion"] == stored["resourceVersion"]:
            await response.write(
                f"{json.dumps({'type': 'BOOKMARK', 'object': {'metadata': stored}})}\n".encode()
            )
        if end == "silent":
            await is_over.wait()
        elif end == "broken":
            assert request.transport is not None
            request.transport.abort()
        return response

    if end == "silent":
        monkeypatch.setattr(kube_http, "_SILENCE_S", 0.1)
    elif end == "on time":
        monkeypatch.setattr(kube_http, "_WATCH_S", (0, 0))
    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    reported: list[Any] = []
    async with TestServer(app, host="127.0.0.1") as server:
        kube = KubeClient(Configuration(host=str(server.make_url("")).rstrip("/")))
        feed = WatchedFeed(kube, CLUSTERS, None, lambda _, obj: reported.append(obj["metadata"]["name"]))
        while "lost" not in reported:
            with contextlib.suppress(KubeError):
                await feed.follow()
        stored.update(name="new", resourceVersion="10")
        with contextlib.suppress(KubeError):
            await feed.follow()
        is_over.set()
        await kube.close()
    names = [one["metadata"]["name"] for one in await feed.list("apps", {}, "")]
    assert names == (["lost"] if end == "on time" else ["new"])


async def test_a_very_long_event_does_not_interrupt_the_watch() -> None:
    def event(name: str, version: str, text: str) -> str:
        metadata = {"name": name, "namespace": "apps", "uid": name, "resourceVersion": version}
        obj = {"apiVersion": CLUSTERS.api_version, "metadata": metadata, "spec": {"version": text}}
        return json.dumps({"type": "ADDED", "object": obj}) + "\n"

    async def answer(request: web.Request) -> web.StreamResponse:
        if "watch" not in request.query:
            return web.json_response({"metadata": {"resourceVersion": "1"}, "items": []})
        return web.Response(text=event("large", "2", "private" * 2**20) + event("small", "3", "1"))

    app = web.Application()
    app.router.add_get("/{path:.*}", answer)
    async with TestServer(app, host="127.0.0.1") as server:
        kube = KubeClient(Configuration(host=str(server.make_url("")).rstrip("/")))
        feed = WatchedFeed(kube, CLUSTERS, None, lambda *_: None)
        await feed.follow()
        await kube.close()
    assert [one["metadata"]["name"] for one in await feed.list("apps", {}, "")] == ["large", "small"]
