"""A watch never goes on in silence at a cluster that lacks the history which it has delivered."""

import asyncio
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from kvclient import WatchCanceledError
from kvclient._transport.connection import ConnectionOptions
from kvclient.aio import Client
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until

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


@pytest.mark.parametrize("lacks_a_change", [False, True])
async def test_a_watch_goes_on_after_a_restore_only_if_nothing_was_undone(
    own: ClusterProcesses, tmp_path: Path, lacks_a_change: bool
) -> None:
    member, file = own[0], str(tmp_path / "snapshot")
    kvctl = partial(asyncio.to_thread, call_kvctl, own.endpoints, "--dial-timeout=60s", "snapshot")
    async with (
        Client(own.endpoints, **PATIENT) as client,
        client.watch_prefix("", timeout_s=DEADLINE_S) as watch,
    ):
        await client.put("k", "saved")
        await anext(watch)
        assert (await kvctl("save", file)).code == 0
        if lacks_a_change:
            await client.put("k", "undone")
            await anext(watch)
        own.stop()
        member.wipe()
        names = "name", "data-dir", "initial-cluster", "initial-advertise-peer-urls"
        assert (await kvctl("restore", file, *(f"--{name}={member.flags[name]}" for name in names))).code == 0
        await asyncio.to_thread(own.start)
        for value in "12":
            await client.put("k", value)
        if lacks_a_change:
            with pytest.raises(WatchCanceledError, match="restored or replaced"):
                await anext(watch)
        else:
            assert (await anext(watch)).record.text == "1"


@pytest.mark.parametrize("is_rolled_back", [False, True])
@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.nightly)])
async def test_a_watch_tells_older_disks_from_a_restart(
    tmp_path: Path, size: int, is_rolled_back: bool
) -> None:
    with ClusterProcesses(tmp_path, size) as own:
        own.stop()
        copies = [shutil.copytree(member.data_dir, tmp_path / f"copy-{member.name}") for member in own]
        own.start()
        async with (
            Client(own.endpoints, **PATIENT) as client,
            client.watch_prefix("", timeout_s=DEADLINE_S) as watch,
        ):
            if size > 1:
                await client.maintenance.move_leader(own.followers()[0].status().header.member_id)
            await client.put("k", "seen")
            await anext(watch)
            await until(lambda: watch._watcher._origin._position.revision == 2)
            own.stop()
            for member, copy in zip(own, copies, strict=True):
                if is_rolled_back:
                    member.wipe()
                    copy.rename(member.data_dir)
            await asyncio.to_thread(own.start)
            for value in "12":
                await client.put("k", value)
            if is_rolled_back:
                with pytest.raises(WatchCanceledError, match="restored or replaced"):
                    await anext(watch)
            else:
                assert (await anext(watch)).record.text == "1"


async def test_a_secret_that_names_an_unrelated_cluster_ends_watches_and_locks(
    own: ClusterProcesses, single: ClusterProcesses, space: str, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    (tmp_path / "endpoints").write_text(own.endpoints[0])
    told = asyncio.Event()
    async with (
        Client.from_env(**PATIENT) as client,
        client.watch_batches(space, timeout_s=DEADLINE_S) as watch,
        client.lock(space, ttl_s=60, on_lost=told.set, raise_if_lost=False),
    ):
        (tmp_path / "endpoints").write_text(single.endpoints[0])
        with pytest.raises(WatchCanceledError, match="another cluster"):
            await anext(watch)
        await asyncio.wait_for(told.wait(), DEADLINE_S)
