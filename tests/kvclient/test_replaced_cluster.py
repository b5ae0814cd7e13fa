"""A watch never goes on in silence at a cluster that lacks the history which it has delivered."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from kvclient import WatchCanceledError
from kvclient.aio import Client
from kvclient.connection import ConnectionOptions
from kvtest.processes import ClusterProcesses

DEADLINE_S = 60.0
PATIENT = {"timeout_s": DEADLINE_S, "connecting": ConnectionOptions(dial_timeout_s=DEADLINE_S)}


@pytest.fixture
def own(tmp_path: Path) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path) as cluster:
        yield cluster


async def test_a_watch_survives_a_restart_but_not_a_loss_of_revisions(own: ClusterProcesses) -> None:
    async with (
        Client(own.endpoints, **PATIENT) as client,
        client.watch_prefix("", start_revision=3, timeout_s=DEADLINE_S) as watch,
    ):
        before = watch._watcher.created
        await asyncio.to_thread(own[0].restart)
        change = asyncio.create_task(anext(watch))
        while watch._watcher.created is before and not change.done():
            await asyncio.sleep(0.01)
        for value in "23":
            await client.put("k", value)
        assert (await change).record.text == "3"
        own.stop()
        own[0].wipe()
        await asyncio.to_thread(own.start)
        with pytest.raises(WatchCanceledError, match="back at revision 1, but this watch had reached 3"):
            await anext(watch)


async def test_a_secret_that_names_an_unrelated_cluster_ends_watches_and_locks(
    own: ClusterProcesses, single: ClusterProcesses, space: str, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    (tmp_path / "endpoints").write_text(own.endpoints[0])
    told = asyncio.Event()
    async with (
        Client.from_env(**PATIENT) as client,
        client.watch(space, timeout_s=DEADLINE_S) as watch,
        client.lock(space, ttl_s=60, on_lost=told.set, raise_if_lost=False),
    ):
        (tmp_path / "endpoints").write_text(single.endpoints[0])
        with pytest.raises(WatchCanceledError, match="another cluster"):
            await anext(watch)
        await asyncio.wait_for(told.wait(), DEADLINE_S)
