"""Members that join, are promoted, leave, and come back with an empty disk."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from kvclient import LearnerNotReadyError, UnhealthyClusterError
from kvclient.aio import Client
from kvclient.errors import MemberNotFoundError
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, until
from kvtest.workload import check_kept, equal_hashes, writing

MakeCluster = Callable[..., ClusterProcesses]

REMOVED, LOST = 12, 10


@pytest.fixture
def trio(cluster: MakeCluster) -> ClusterProcesses:
    """Three members that allow membership changes at once.

    By default, members must first have been connected for five seconds. The first test below waits for that.
    """
    return cluster(3, strict_reconfig_check="false")


async def id_of(member: MemberProcess) -> int:
    return (await asyncio.to_thread(member.status)).header.member_id


async def until_healthy(change: Callable[[], Awaitable[object]], timeout_s: float = 20.0) -> None:
    """Carry out a change of membership once all members are connected for long enough to allow it."""

    async def accepted() -> bool:
        try:
            await change()
        except (UnhealthyClusterError, LearnerNotReadyError):
            return False
        return True

    await until(accepted, what="the change is allowed", timeout_s=timeout_s)


async def replace(cluster: ClusterProcesses, client: Client, gone: MemberProcess) -> None:
    """Remove a dead member and bring it back, on an empty disk, as a new one."""
    former = next(m for m in (await client.cluster.list_members()).members if m.name == gone.name)
    gone.wipe()
    await until_healthy(lambda: client.cluster.remove_member(former.ID))
    await until_healthy(lambda: client.cluster.add_member([gone.peer_url], is_learner=True))
    gone.flags["initial-cluster-state"] = "existing"
    gone.start()
    added = next(m for m in (await client.cluster.list_members()).members if gone.peer_url in m.peerURLs)
    assert added.ID != former.ID
    await until_healthy(lambda: client.cluster.promote_member(added.ID))
    await asyncio.to_thread(gone.wait_serving)


async def test_a_learner_can_join_and_the_leader_can_be_removed_under_writes(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3, snapshot_count="10", snapshot_catchup_entries="5")
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client, writing(trio.endpoints) as writers:
        for writer in writers:
            await writer.more(30)
        leader = await asyncio.to_thread(trio.leader)
        joining = trio.new_member()
        await until_healthy(lambda: client.cluster.add_member([joining.peer_url], is_learner=True))
        listed = (await client.cluster.list_members()).members
        added = next(member for member in listed if joining.peer_url in member.peerURLs)
        assert added.isLearner
        assert not added.name
        with pytest.raises(LearnerNotReadyError):
            await client.cluster.promote_member(added.ID)
        joining.start()
        await until_healthy(lambda: client.cluster.promote_member(added.ID))
        await asyncio.to_thread(joining.wait_serving)
        # The others have compacted their logs, so the data must have come by snapshot.
        assert "snapshot" in joining.log_text
        for writer in writers:
            await writer.more(10)
        leader_id = await id_of(leader)
        await until_healthy(lambda: client.cluster.remove_member(leader_id))
        assert await asyncio.to_thread(leader.wait_exit) == REMOVED
        for writer in writers:
            await writer.more(10)
        members = (await client.cluster.list_members()).members
        assert {member.name for member in members} == {m.name for m in trio if m is not leader}
        assert not any(member.isLearner for member in members)
    async with Client([m.client_url for m in trio if m.is_running]) as client:
        await check_kept(client, writers)
    await equal_hashes(trio)


@pytest.mark.parametrize("leads", [False, True], ids=["follower", "leader"])
async def test_a_removal_fails_no_write(trio: ClusterProcesses, leads: bool) -> None:
    leader = await asyncio.to_thread(trio.leader)
    leaving = next(member for member in trio if (member is leader) == leads)
    async with Client([leaving.client_url]) as client, writing(trio.endpoints, count=6) as writers:
        await client.cluster.remove_member(await id_of(leaving))
        assert await asyncio.to_thread(leaving.wait_exit) == REMOVED
        for writer in writers:
            await writer.more(10)
    assert [error for writer in writers for error in writer.errors] == []


@pytest.mark.costly
async def test_one_member_becomes_three_and_one_again(cluster: MakeCluster) -> None:
    members = cluster(1, strict_reconfig_check="false")
    async with (
        Client(members.endpoints, timeout_s=DEADLINE_S) as client,
        writing(members.endpoints) as writers,
    ):
        for _ in range(2):
            joining = members.new_member()
            await until_healthy(
                lambda url=joining.peer_url: client.cluster.add_member([url], is_learner=True)
            )
            joining.start()
            listed = (await client.cluster.list_members()).members
            added = next(member for member in listed if joining.peer_url in member.peerURLs)
            await until_healthy(lambda member=added: client.cluster.promote_member(member.ID))
            await asyncio.to_thread(joining.wait_serving)
        await equal_hashes(members)
        for leaving in members.members[1:]:
            leaving_id = await id_of(leaving)
            await until_healthy(lambda member=leaving_id: client.cluster.remove_member(member))
            assert await asyncio.to_thread(leaving.wait_exit) == REMOVED
        for writer in writers:
            await writer.more(10)
        await check_kept(client, writers)


async def test_a_removed_member_exits_and_refuses_to_start_again(
    trio: ClusterProcesses, client: Client
) -> None:
    gone = (await asyncio.to_thread(trio.followers))[0]
    gone_id = await id_of(gone)
    await until_healthy(lambda: client.cluster.remove_member(gone_id))
    assert await asyncio.to_thread(gone.wait_exit) == REMOVED
    for _ in range(2):
        gone.start()
        assert await asyncio.to_thread(gone.wait_exit) == REMOVED
        assert f"{gone_id:x} was removed" in gone.log_tail
    with pytest.raises(MemberNotFoundError):
        await client.cluster.remove_member(gone_id)


async def test_a_removed_member_exits_even_if_its_disk_takes_no_more_files(
    trio: ClusterProcesses, client: Client
) -> None:
    gone = (await asyncio.to_thread(trio.followers))[0]
    (gone.home / "removed").mkdir()  # so the member can't write its file of this name
    gone_id = await id_of(gone)
    await until_healthy(lambda: client.cluster.remove_member(gone_id))
    assert await asyncio.to_thread(gone.wait_exit) == REMOVED


@pytest.mark.costly
async def test_a_member_answers_the_request_that_removes_it(trio: ClusterProcesses) -> None:
    for gone in await asyncio.to_thread(trio.followers):
        async with Client(gone.client_url, timeout_s=DEADLINE_S) as client:
            gone_id = await id_of(gone)
            await until_healthy(lambda client=client, member=gone_id: client.cluster.remove_member(member))
        assert await asyncio.to_thread(gone.wait_exit) == REMOVED


async def test_the_leader_of_two_hands_over_and_is_removed(cluster: MakeCluster) -> None:
    pair = cluster(2, strict_reconfig_check="false")
    leader, (other,) = await asyncio.to_thread(pair.leader), await asyncio.to_thread(pair.followers)
    async with Client(leader.client_url, timeout_s=DEADLINE_S) as client:
        await client.cluster.remove_member(await id_of(leader))
    assert await asyncio.to_thread(leader.wait_exit) == REMOVED
    async with Client(other.client_url) as client:
        await client.put("k", "v")


@pytest.mark.costly
async def test_a_member_removed_while_it_was_down_exits_when_it_comes_back(
    trio: ClusterProcesses, client: Client
) -> None:
    gone = (await asyncio.to_thread(trio.followers))[0]
    gone_id = await id_of(gone)
    gone.kill()
    await until_healthy(lambda: client.cluster.remove_member(gone_id))
    gone.start()
    assert await asyncio.to_thread(gone.wait_exit) == REMOVED


@pytest.mark.costly
async def test_a_member_whose_disk_was_wiped_refuses_to_start(trio: ClusterProcesses) -> None:
    wiped = (await asyncio.to_thread(trio.followers))[0]
    wiped.kill()
    wiped.wipe()
    # No failed start leaves anything that the next start could take for data.
    for state in ("new", "new", "existing", "existing"):
        wiped.flags["initial-cluster-state"] = state
        wiped.start()
        assert await asyncio.to_thread(wiped.wait_exit) == LOST
        assert "disk was lost" in wiped.log_tail


@pytest.mark.costly
async def test_a_wiped_leader_comes_back_as_a_new_member_under_writes(
    trio: ClusterProcesses, client: Client
) -> None:
    async with writing(trio.endpoints) as writers:
        for writer in writers:
            await writer.more(20)
        leader = await asyncio.to_thread(trio.leader)
        leader.kill()
        await replace(trio, client, leader)
        for writer in writers:
            await writer.more(10)
    await check_kept(client, writers)
    await equal_hashes(trio)


async def test_a_single_member_without_data_refuses_to_start_as_existing(
    cluster: MakeCluster,
) -> None:
    member = cluster(1, is_started=False)[0]
    member.flags["initial-cluster-state"] = "existing"
    member.start()
    assert await asyncio.to_thread(member.wait_exit) == LOST


async def test_a_member_that_moved_is_found_at_its_new_peer_url(
    trio: ClusterProcesses, client: Client
) -> None:
    moved = (await asyncio.to_thread(trio.followers))[0]
    moved_id = await id_of(moved)
    moved.kill()
    spare = trio.new_member()
    trio.members.remove(spare)
    for flag in ("listen-peer-urls", "initial-advertise-peer-urls"):
        moved.flags[flag] = spare.peer_url
    await client.cluster.update_member(moved_id, [spare.peer_url])
    await client.put("k", "while it moved")
    moved.start()
    await asyncio.to_thread(moved.wait_serving)
    assert await id_of(moved) == moved_id
    await equal_hashes(trio)


@pytest.mark.costly
async def test_a_member_that_was_away_finds_a_leader_that_has_moved(slow_electors: ClusterProcesses) -> None:
    leader = await asyncio.to_thread(slow_electors.leader)
    moved, away = (member for member in slow_electors if member is not leader)
    moved_id, url = await id_of(moved), f"http://127.0.0.1:{free_port()}"
    away.kill()
    async with Client(leader.client_url, timeout_s=DEADLINE_S) as client:
        await client.cluster.update_member(moved_id, [url])
        moved.flags |= {"listen-peer-urls": url, "initial-advertise-peer-urls": url}
        await asyncio.to_thread(moved.restart)
        await asyncio.to_thread(moved.wait_serving)
        await client.maintenance.move_leader(moved_id)
    away.start()
    await asyncio.to_thread(away.wait_serving)
    await equal_hashes(slow_electors)
