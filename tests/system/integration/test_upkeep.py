"""Maintenance: compaction, defragmentation, quota and backups."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from kvclient import CompactedError, NoSpaceError, everything
from kvclient._services.client import Client
from kvnode.mvcc.index_copy import decode_first
from kvnode.pb import rpc_pb2
from kvnode.storage.index_file import read_index
from kvtest.commands import run_kvctl
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until
from kvtest.workload import check_kept, equal_hashes, writing

pytestmark = pytest.mark.costly

#: A member with a small log, which opens a received state only once a file exists.
_PROGRAM_OF_RECEIVER = """
import os, sys, time
from kvnode.apply.applier import Applier
from kvnode.cli import main
from kvnode.server.upkeep import log_compaction
from kvnode.server.upkeep import snapshots

def open_slowly(*args, **kwargs):
    while not os.path.exists({gate!r}):
        time.sleep(0.01)
    return Applier(*args, **kwargs)

snapshots.Applier = open_slowly
log_compaction.LOG_BYTES, log_compaction.MAX_ENTRIES, log_compaction.SLICE_ENTRIES = 2 << 20, 20, 10
sys.exit(main())
"""

_PROGRAM_WITH_SMALL_LOG = """
import sys
from kvnode.cli import main
from kvnode.server.upkeep import log_compaction

log_compaction.LOG_BYTES, log_compaction.ABSENCE_BYTES = 1 << 20, 8 << 20
sys.exit(main())
"""

MakeCluster = Callable[..., ClusterProcesses]


async def test_compaction_and_restarts_leave_all_members_with_the_same_hash(
    trio: ClusterProcesses, client: Client
) -> None:
    for round_ in range(3):
        for number in range(60):
            await client.put(f"k{number % 20}", f"{round_} {number}")
            if number % 10 == 9:
                await client.delete(f"k{number % 7}")
        revision = (await client.range("x")).header.revision
        await client.compact(revision - 5)
        if round_ < 2:
            victim = list(trio)[round_]
            victim.kill()
            await asyncio.to_thread(victim.restart)
        before = await equal_hashes(trio)
    for member in trio:
        member.kill()
    # Each compaction has saved the index. A member also starts if the saved index is damaged or missing.
    damaged, gone, _ = (next(member.home.glob("state-*/index")) for member in trio)
    damaged.write_bytes(damaged.read_bytes()[:-20])
    gone.unlink()
    await asyncio.to_thread(trio.start)
    assert await equal_hashes(trio) == before
    with pytest.raises(CompactedError):
        await client.get("k1", revision=revision - 6)
    await client.get("k1", revision=revision - 5)


async def test_a_compaction_interrupted_by_a_kill_is_finished_after_the_restart(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    async with Client(member.client_url, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
        for start in range(0, 6000, 500):
            await asyncio.gather(*(client.put(f"k{n % 50}", str(n)) for n in range(start, start + 500)))
        revision = (await client.range("x")).header.revision
        await client.compact(revision)
        member.kill()
        await asyncio.to_thread(member.restart)
        await client.put("k0", "after")
        assert (await client.range(everything(), count_only=True)).count == 50

        async def is_small() -> bool:
            return (await client.maintenance.status()).dbSizeInUse < 60 * 400

        await until(is_small, what="old revisions are gone from the state")


async def test_the_size_in_the_status_includes_the_last_write(cluster: MakeCluster) -> None:
    async with Client(cluster(1)[0].client_url) as client:
        for count in range(1, 6):
            await client.put(f"k{count}", bytes(100_000))
            status = await client.maintenance.status()
            assert status.dbSize >= status.dbSizeInUse >= count * 100_000


async def test_the_index_is_saved_for_a_compaction_that_begins_during_another(cluster: MakeCluster) -> None:
    # With pauses between the steps, the first compaction takes a while.
    member = cluster(1, compaction_sleep_interval="1s")[0]
    async with Client(member.client_url, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
        revisions = []
        for _ in range(2):
            await asyncio.gather(*(client.put("k", str(n)) for n in range(1000)))
            revisions.append((await client.range("x")).header.revision)
            await client.compact(revisions[-1])

    async def is_saved() -> bool:
        first = next(read_index(member.home / "state-1"), None)
        return first is not None and decode_first(first).revision >= revisions[-1]

    await until(is_saved, what="the index is saved for the second compaction")


async def test_a_compaction_keeps_up_with_new_writes(cluster: MakeCluster) -> None:
    # With all its pauses, this compaction would take 200 s.
    member = cluster(1, compaction_sleep_interval="100ms", compaction_batch_limit="1")[0]
    async with Client(member.client_url, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as client:
        await asyncio.gather(*(client.put("k", str(n)) for n in range(2000)))
        revision = (await client.range("x")).header.revision
        compaction = asyncio.create_task(client.compact(revision, is_physical=True))
        while not compaction.done():
            await asyncio.gather(*(client.put("k", str(n)) for n in range(100)))
        await compaction


async def test_defragmentation_under_writes_loses_nothing_and_frees_space(
    trio: ClusterProcesses, client: Client
) -> None:
    for number in range(64):
        await client.put("large", bytes([number]) * 200_000)
    revision = (await client.range("x")).header.revision
    await client.compact(revision, is_physical=True)
    async with writing(trio.endpoints) as writers:
        for member in trio:
            await client.maintenance.defragment(member.client_url, timeout_s=DEADLINE_S)
        for writer in writers:
            await writer.more(5)
    assert not [str(error) for writer in writers for error in writer.errors]
    await check_kept(client, writers)
    await equal_hashes(trio)
    status = await client.maintenance.status()
    assert status.dbSize < 64 * 200_000 / 4
    assert status.dbSizeInUse <= status.dbSize


async def test_the_space_of_compacted_large_values_is_freed_although_somebody_reads(
    cluster: MakeCluster,
) -> None:
    member = cluster(1)[0]

    def retired_bytes() -> int:
        """The space of files that the log no longer needs."""
        files = []
        for path in member.home.glob("state-*/values/*"):
            with suppress(FileNotFoundError):  # the member has just deleted it
                files.append(path.stat())
        return sum(file.st_blocks * 512 for file in files if file.st_nlink == 1)

    async with Client(member.client_url) as client:
        for number in range(100):
            await client.put("large", bytes([number]) * 1_000_000)
        # A watch begins to read old revisions, and is closed before it has read them all.
        async with client.watch("large", start_revision=2) as events:
            await anext(aiter(events))
        await until(lambda: retired_bytes() > 20_000_000, what="the log has deleted its oldest files")
        await client.compact((await client.range("x")).header.revision)
        await until(lambda: retired_bytes() < 2_000_000, what="the space is free")


async def test_a_full_member_can_be_recovered_by_etcds_procedure(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3, quota_backend_bytes=str(4 << 20), nospace_auto_disarm="false")
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:

        async def fill() -> None:
            for number in range(200):
                await client.put("large", bytes([number]) * 200_000)

        with pytest.raises(NoSpaceError):
            await fill()

        async def is_alarmed() -> bool:
            return [a.alarm for a in (await client.maintenance.alarms()).alarms] == [rpc_pb2.NOSPACE]

        await until(is_alarmed, what="the NOSPACE alarm is raised")
        for member in trio:
            async with Client(member.client_url) as there:
                with pytest.raises(NoSpaceError):
                    await there.put("tiny", "v")
                assert await there.get("large") is not None
            assert (await asyncio.to_thread(member.http_get, "/health"))[0] == 503
        # Deleting and compacting make room, and are still allowed.
        await client.delete("large")
        revision = (await client.range("x")).header.revision
        await client.compact(revision, is_physical=True)
        for member in trio:
            await client.maintenance.defragment(member.client_url)
        for alarm in (await client.maintenance.alarms()).alarms:
            await client.maintenance.disarm(alarm)
        assert not (await client.maintenance.alarms()).alarms
        await client.put("tiny", "v")
        for member in trio:
            await asyncio.to_thread(member.wait_serving)


async def test_old_revisions_are_compacted_by_policy(cluster: MakeCluster) -> None:
    member = cluster(1, auto_compaction_mode="periodic", auto_compaction_retention="1s")[0]
    async with Client(member.client_url) as client:
        for number in range(60):
            await client.put("k", str(number))

        async def is_compacted() -> bool:
            try:
                await client.get("k", revision=10)
            except CompactedError:
                return True
            return False

        await until(is_compacted, what="revision 10 is compacted")
        found = await client.get("k")
        assert found is not None
        assert found.value == b"59"


async def test_a_snapshot_under_writes_restores_into_a_cluster_of_three(
    cluster: MakeCluster, tmp_path: Path
) -> None:
    old = cluster(3, "old")
    saved = tmp_path / "snapshot"
    async with writing(old.endpoints) as writers:
        for writer in writers:
            await writer.more(50)
        promised = [dict(writer.revisions) for writer in writers]
        done = await asyncio.to_thread(run_kvctl, [old[0].client_url], "snapshot", "save", str(saved))
        assert done.code == 0, done.error_text
    new = cluster(3, "new", is_started=False)
    for member in new:
        done = await asyncio.to_thread(
            run_kvctl,
            [],
            "snapshot",
            "restore",
            str(saved),
            f"--data-dir={member.data_dir}",
            f"--name={member.name}",
            f"--initial-cluster={member.flags['initial-cluster']}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            "--initial-cluster-token=new",
            "--bump-revision=1000",
            "--mark-compacted",
        )
        assert done.code == 0, done.error_text
    await asyncio.to_thread(new.start)
    for writer, revisions in zip(writers, promised, strict=True):
        # The snapshot has everything acknowledged before the save began. It may have later writes too.
        writer.revisions = revisions
    async with Client(new.endpoints) as client:
        await check_kept(client, writers)
        await client.put("after", "restore")
    await equal_hashes(new)


async def test_a_member_needs_one_snapshot_however_much_is_written_meanwhile(
    cluster: MakeCluster, tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    program = _PROGRAM_OF_RECEIVER.format(gate=str(gate))
    members = cluster(3, command=[sys.executable, "-c", program])
    receiver = members[2]
    async with Client([members[0].client_url, members[1].client_url], timeout_s=DEADLINE_S) as client:

        async def write(name: str) -> None:
            for number in range(80):
                await client.put(f"{name}{number}", "v" * 100_000)

        receiver.kill()
        # While the leader still counts the member as active, it keeps the log for it.
        while min(member.compacted_index for member in members[:2]) < 40:
            await write("before")
        receiver.start()
        await until(lambda: len(list(receiver.home.glob("state-*"))) == 2, what="a snapshot arrives")
        await write("meanwhile")
        gate.touch()
        async with Client(receiver.client_url) as reader:
            await until(lambda: reader.get("meanwhile79"), what="the member catches up")
    assert sum(member.log_text.count("sent snapshot at index") for member in members) == 1


async def test_a_member_of_a_large_store_needs_no_snapshot_after_a_short_absence(
    cluster: MakeCluster,
) -> None:
    members = cluster(3, command=[sys.executable, "-c", _PROGRAM_WITH_SMALL_LOG])
    async with Client(members.endpoints, timeout_s=DEADLINE_S) as client:
        for number in range(100):
            await client.put(f"before{number}", "v" * 100_000)
    await equal_hashes(members)
    # The next leader doesn't know which entries this one has.
    absent = await asyncio.to_thread(members.leader)
    absent.kill()
    async with Client(
        [each.client_url for each in members if each is not absent], timeout_s=DEADLINE_S
    ) as client:
        for number in range(50):
            await client.put(f"meanwhile{number}", "v" * 100_000)
    snapshots = absent.log_text.count("continuing from the leader's snapshot")
    await asyncio.to_thread(absent.restart)
    await equal_hashes(members)
    assert absent.log_text.count("continuing from the leader's snapshot") == snapshots
