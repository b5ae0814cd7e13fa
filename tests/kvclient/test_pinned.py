"""A pinned client never talks to the server that comes after its own."""

import asyncio
from pathlib import Path

import pytest
from kvclient._services.pinned import ConnectionLostError, pinned
from kvclient.aio import Client
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


@pytest.mark.slow
async def test_calls_and_watches_end_with_the_connection(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path) as cluster:
        async with (
            Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client,
            pinned(client) as idle,
            pinned(client) as watching,
            watching.watch_batches("other") as watcher,
        ):
            await idle.put("key", "before")
            await asyncio.to_thread(cluster.stop)
            await asyncio.to_thread(cluster.start)
            for call in (anext(watcher), idle.put("key", "after"), idle.lease.list()):
                with pytest.raises(ConnectionLostError):
                    await call
            async with pinned(client) as again:
                assert (await again.get("key")).value == b"before"
