"""Disks that stall, fail and fill up under real processes."""

import asyncio
import time
from collections.abc import Callable

import pytest
from kvclient import KvClientError, NoSpaceError, prefix
from kvclient._services.client import Client
from kvtest import faulty_disk
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import until
from kvtest.workload import Writer, check_kept, equal_hashes, writing

pytestmark = [pytest.mark.impatient, pytest.mark.costly]

MakeCluster = Callable[..., ClusterProcesses]


async def readyz(member: MemberProcess) -> tuple[int, str]:
    return await asyncio.to_thread(member.http_get, "/readyz?verbose")


async def metric(member: MemberProcess, name: str) -> float:
    _, text = await asyncio.to_thread(member.http_get, "/metrics")
    (line,) = [line for line in text.splitlines() if line.startswith(f"{name} ")]
    return float(line.split()[1])


async def leader_of(trio: ClusterProcesses) -> MemberProcess:
    return await asyncio.to_thread(trio.leader)


async def test_a_leader_whose_disk_stalls_hands_over_and_recovers(cluster: MakeCluster) -> None:
    # After three election timeouts, the old leader would send its clients away.
    trio = cluster(3, command=faulty_disk.COMMAND, disk_stall_timeout="500ms", election_timeout="10000")
    old = await leader_of(trio)
    others = [member for member in trio if member is not old]
    async with Client([member.client_url for member in others]) as client:
        async with writing([member.client_url for member in others]) as writers:
            for writer in writers:
                await writer.more(10)
            faulty_disk.stall(old.data_dir)

            async def is_deposed() -> bool:
                leading = [await metric(member, "etcd_server_is_leader") for member in others]
                return sum(leading) == 1 and await metric(old, "kvnode_disk_stalled") == 1

            await until(is_deposed, what="another member leads, and the old leader reports its stalled disk")
            status, checks = await readyz(old)
            assert status == 503
            assert "[-]disk_io failed: a write to the disk has been under way for" in checks
            assert (await asyncio.to_thread(old.http_get, "/health"))[0] == 503
            assert (await asyncio.to_thread(old.http_get, "/livez"))[0] == 200
            assert "the disk has stalled" in old.log_text
            # The client repeats a refused read until its time is up.
            async with Client(old.client_url, timeout_s=5.0) as there:
                for refused in (there.put("k", "v"), there.get("k")):
                    with pytest.raises(KvClientError, match="disk stalled"):
                        await refused
                assert (await there.range("k", is_serializable=True)).count == 0
            for writer in writers:
                await writer.more(20)
            faulty_disk.heal(old.data_dir)

            async def is_back() -> bool:
                # Wait for the metric too: the machine's real disk may stall for half a second as well.
                return (await readyz(old))[0] == 200 and await metric(old, "kvnode_disk_stalled") == 0

            await until(is_back, what="the old leader is ready again")
            assert await metric(old, "kvnode_disk_stalls_total") >= 1
            assert "the disk answers again" in old.log_text
        await check_kept(client, writers)
        assert not [str(error) for writer in writers for error in writer.errors]
    await equal_hashes(trio)


async def test_a_process_that_was_frozen_reports_no_stalled_disk(cluster: MakeCluster) -> None:
    trio = cluster(3, command=faulty_disk.COMMAND, disk_stall_timeout="1s")
    leader = await leader_of(trio)
    async with Client(leader.client_url) as client:
        faulty_disk.stall(leader.data_dir)
        pending = asyncio.create_task(client.put("k", "v"))

        async def is_under_way() -> bool:
            return await metric(leader, "etcd_server_proposals_pending") >= 1

        await until(is_under_way, what="the write waits for the disk")
        leader.pause()
        continued_s = time.monotonic() + 3.0  # the process is frozen for this long
        await until(lambda: time.monotonic() > continued_s, what="three seconds pass")
        faulty_disk.heal(leader.data_dir)
        leader.resume()
        await asyncio.to_thread(leader.wait_serving)
        assert await metric(leader, "kvnode_disk_stalls_total") == 0
        pending.cancel()


async def check_stop_and_restart(member: MemberProcess, writers: list[Writer]) -> None:
    """Check that a failed sync ends the member, and restart it with a working disk."""
    assert await asyncio.to_thread(member.wait_exit) == 1
    assert "sync failed: injected" in member.log_tail
    assert member.log_text.count(" fails\n") == 1, "the sync was tried again"
    faulty_disk.heal(member.data_dir)
    await asyncio.to_thread(member.restart)
    for writer in writers:
        await writer.more(10)


async def test_a_failed_sync_of_the_log_or_the_state_stops_a_member_at_once(cluster: MakeCluster) -> None:
    trio = cluster(3, command=faulty_disk.COMMAND, snapshot_count="20", snapshot_catchup_entries="10")
    for database in ("log", "state"):
        leader = await leader_of(trio)
        leader.log_path.write_text("")
        async with Client(trio.endpoints) as client:
            async with writing(trio.endpoints) as writers:
                for writer in writers:
                    await writer.more(5)
                faulty_disk.fail_sync(leader.data_dir, database)
                await check_stop_and_restart(leader, writers)
            await check_kept(client, writers)
    await equal_hashes(trio)


async def alarms(client: Client) -> list[int]:
    return [alarm.alarm for alarm in (await client.maintenance.alarms()).alarms]


async def is_refused_for_lack_of_space(client: Client) -> bool:
    try:
        await client.put("tiny", "v")
    except NoSpaceError:
        return True
    return False


async def is_served(client: Client) -> bool:
    return not await alarms(client) and not await is_refused_for_lack_of_space(client)


async def test_the_alarm_of_a_full_quota_is_cleared_when_there_is_space_again(cluster: MakeCluster) -> None:
    trio = cluster(3, quota_backend_bytes=str(4 << 20))
    async with Client(trio.endpoints) as client:

        async def fill() -> None:
            for number in range(200):
                await client.put(f"large{number}", bytes([number]) * 200_000)

        with pytest.raises(NoSpaceError):
            await fill()
        # As in etcd, the alarm is raised before the put is refused.
        assert any("NOSPACE" in error for member in trio for error in member.status().errors)
        assert await is_refused_for_lack_of_space(client)
        assert await client.get("large0") is not None
        await client.delete(prefix("large"))
        # Deleted values take up space until a compaction, because older revisions can still be read.
        assert await is_refused_for_lack_of_space(client)
        await client.compact((await client.range("x")).header.revision)
        await until(lambda: is_served(client), what="the alarm is cleared, and writes are accepted")


async def test_a_member_with_little_disk_space_refuses_writes_but_accepts_deletions(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3, command=faulty_disk.COMMAND)
    async with Client(trio.endpoints) as client:
        await client.put("k", "v")
        faulty_disk.leave_room(trio[1].data_dir, 100 << 20)
        await until(lambda: is_refused_for_lack_of_space(client), what="writes are refused")
        assert (await client.maintenance.alarms()).alarms[0].memberID == (
            await asyncio.to_thread(trio[1].status)
        ).header.member_id
        assert await client.get("k") is not None
        assert await client.delete("k") is not None
        assert await metric(trio[1], "kvnode_disk_free_bytes") == 100 << 20
        # A little more space is not enough.
        faulty_disk.leave_room(trio[1].data_dir, 150 << 20)

        async def has_noticed() -> bool:
            return await metric(trio[1], "kvnode_disk_free_bytes") == 150 << 20

        await until(has_noticed, what="the member notices the additional space")
        assert await is_refused_for_lack_of_space(client)
        faulty_disk.leave_room(trio[1].data_dir, 1 << 30)
        await until(lambda: is_served(client), what="the alarm is cleared, and writes are accepted")


async def test_a_full_disk_stops_a_member_and_loses_nothing(cluster: MakeCluster) -> None:
    trio = cluster(3, command=faulty_disk.COMMAND)
    leader = await leader_of(trio)
    async with Client(trio.endpoints) as client:
        async with writing(trio.endpoints) as writers:
            for writer in writers:
                await writer.more(5)
            faulty_disk.fill(leader.data_dir)
            assert await asyncio.to_thread(leader.wait_exit) == 1
            assert "No space left on device" in leader.log_tail
            for writer in writers:
                await writer.more(10)
            faulty_disk.heal(leader.data_dir)
            await asyncio.to_thread(leader.restart)
        await check_kept(client, writers)
    await equal_hashes(trio)
