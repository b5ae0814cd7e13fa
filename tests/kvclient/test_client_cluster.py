"""The client library saves snapshots of a real member."""

import asyncio
import hashlib
from pathlib import Path

import pytest
from kvclient import KvClientError
from kvclient.aio import Client
from kvtest.processes import ClusterProcesses
from kvtools.snapshot_file import save_snapshot


async def test_a_client_can_query_members_outside_its_endpoints(single: ClusterProcesses) -> None:
    async with Client("127.0.0.1:1") as client:
        status = await client.maintenance.status(single.endpoints[0])
    assert status.header.member_id == single[0].status().header.member_id


async def test_a_saved_snapshot_is_complete_and_leaves_no_temporary_files(
    client: Client, space: str, tmp_path: Path
) -> None:
    await client.put(space + "k", b"x" * 100_000)
    reports: list[tuple[int, int]] = []
    target = tmp_path / "snapshot"
    target.write_bytes(b"an older one")
    saved = await save_snapshot(client, target, on_progress=lambda *report: reports.append(report))
    data = target.read_bytes()
    assert list(tmp_path.iterdir()) == [target]
    assert (saved.size_bytes, saved.sha256) == (len(data), hashlib.sha256(data).hexdigest())
    # etcdctl accepts only such sizes.
    assert len(data) % 512 == 32
    assert hashlib.sha256(data[:-32]).digest() == data[-32:]
    assert reports[-1] == (len(data), 0)


async def test_a_failed_save_keeps_the_old_file(tmp_path: Path) -> None:
    target = tmp_path / "snapshot"
    target.write_bytes(b"an older one")
    async with Client("127.0.0.1:1") as client:
        with pytest.raises(KvClientError):
            await save_snapshot(client, target)
    assert [path.name for path in tmp_path.iterdir()] == ["snapshot"]
    assert target.read_bytes() == b"an older one"


async def test_snapshots_saved_to_one_file_at_once_are_each_whole(client: Client, tmp_path: Path) -> None:
    target = tmp_path / "snapshot"
    is_first_running = asyncio.Event()
    first = asyncio.create_task(
        save_snapshot(client, target, on_progress=lambda *report: is_first_running.set())
    )
    await is_first_running.wait()
    saved = await asyncio.gather(first, save_snapshot(client, target))
    assert hashlib.sha256(target.read_bytes()).hexdigest() in {one.sha256 for one in saved}
    assert list(tmp_path.iterdir()) == [target]
