"""Starts that must fail, each with its own exit status and a clear message."""

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from kvclient.aio import Client
from kvnode.storage.directory.layout import HOME
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly

MakeCluster = Callable[..., ClusterProcesses]

OTHER, CONFIG, FOREIGN, DAMAGED, IN_USE = 1, 2, 11, 13, 14


def last_line(member: MemberProcess) -> str:
    return member.log_text.splitlines()[-1]


def test_a_directory_of_another_cluster_is_refused(cluster: MakeCluster) -> None:
    ours, theirs = cluster(1, "ours"), cluster(1, "theirs", is_started=False)
    ours[0].terminate()
    stranger = theirs[0]
    stranger.name = stranger.flags["name"] = "stranger"
    stranger.flags["initial-cluster"] = f"stranger={stranger.peer_url}"
    stranger.flags["data-dir"] = str(ours[0].data_dir)
    stranger.start()
    assert stranger.wait_exit() == FOREIGN
    assert str(ours[0].data_dir) in last_line(stranger)
    assert "m1" in last_line(stranger)
    # The directory is unchanged, so its owner can use it.
    ours[0].restart()


def test_the_other_members_notice_a_data_directory_of_another_cluster(cluster: MakeCluster) -> None:
    """Both clusters use the same names, as in two Kubernetes namespaces."""
    ours, theirs = cluster(3, "ours"), cluster(3, "theirs")
    ours.stop()
    victim = theirs[0]
    victim.kill()
    victim.wipe()
    shutil.copytree(ours[0].data_dir, victim.data_dir)
    victim.start()
    assert victim.wait_exit() == FOREIGN
    assert "cluster" in last_line(victim)


def test_changed_bootstrap_flags_have_no_effect_on_an_existing_cluster(cluster: MakeCluster) -> None:
    trio = cluster(3)
    before = [(member.status().header.cluster_id, member.status().header.member_id) for member in trio]
    trio.stop()
    for member in trio:
        member.flags["initial-cluster"] = f"{member.name}={member.peer_url}"
        member.flags["initial-cluster-token"] = "another token"
    trio[2].flags["initial-cluster-state"] = "existing"
    trio.start()
    statuses = [member.status() for member in trio]
    assert [(status.header.cluster_id, status.header.member_id) for status in statuses] == before
    assert all(member.known_client_urls() == set(trio.endpoints) for member in trio)
    wait_until(lambda: len({member.status().leader for member in trio}) == 1, what="all have one leader")


async def test_a_member_can_be_renamed(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    member.terminate()
    member.flags["name"] = "renamed"
    member.flags["initial-cluster"] = f"renamed={member.peer_url}"
    await asyncio.to_thread(member.restart)
    async with Client(member.client_url) as client:
        async with asyncio.timeout(DEADLINE_S):
            while (await client.cluster.list_members()).members[0].name != "renamed":
                await asyncio.sleep(0.01)


def flip(path: Path, position: int = -10) -> None:
    data = bytearray(path.read_bytes())
    data[position] ^= 0xFF
    path.write_bytes(data)


def damage_identity(data_dir: Path) -> None:
    flip(data_dir / "identity.json", 20)


def delete_log(data_dir: Path) -> None:
    shutil.rmtree(data_dir / "log")


def delete_state(data_dir: Path) -> None:
    for state in data_dir.glob("state-*"):
        shutil.rmtree(state)


def damage_log(data_dir: Path) -> None:
    for segment in (data_dir / "log").glob("*.wal"):
        flip(segment, 10)


def damage_manifest(data_dir: Path) -> None:
    for manifest in data_dir.glob("state-*/MANIFEST-*"):
        flip(manifest, 10)


def damage_table(data_dir: Path) -> None:
    tables = [*data_dir.glob("*/*.ldb"), *data_dir.glob("*/*.sst")]
    assert tables
    for table in tables:
        flip(table, 5)
        flip(table, -5)


async def test_a_member_with_damaged_data_refuses_to_start(cluster: MakeCluster, tmp_path: Path) -> None:
    member = cluster(1)[0]
    async with Client(member.client_url) as client:
        for number in range(100):
            await client.put(f"k{number}", "v" * 100)
    # A restart moves what LevelDB has in its own log into tables.
    member.terminate()
    await asyncio.to_thread(member.restart)
    member.terminate()
    whole = shutil.copytree(member.data_dir, tmp_path / "whole", symlinks=True)
    for damage in (damage_identity, delete_log, delete_state, damage_log, damage_manifest, damage_table):
        damage(member.data_dir / HOME)
        member.start()
        assert await asyncio.to_thread(member.wait_exit) == DAMAGED, damage
        assert str(member.data_dir) in last_line(member)
        member.wipe()
        shutil.copytree(whole, member.data_dir, symlinks=True)


def test_a_port_in_use_is_named_with_its_flag(cluster: MakeCluster) -> None:
    running = cluster(1, "running")[0]
    late = cluster(1, "late", is_started=False)[0]
    for flag in ("listen-client-urls", "listen-peer-urls", "listen-metrics-urls"):
        taken, own = running.flags[flag], late.flags[flag]
        late.flags[flag] = taken
        late.start()
        assert late.wait_exit() == IN_USE
        assert f"cannot listen on {taken}: address already in use (--{flag})" in last_line(late)
        late.flags[flag] = own
    # Nothing was written, so the member starts with the right flags.
    late.restart()


def test_two_members_on_one_data_directory_are_refused(cluster: MakeCluster) -> None:
    first = cluster(1, "first")[0]
    second = cluster(1, "second", is_started=False)[0]
    second.flags["data-dir"] = str(first.data_dir)
    second.start()
    assert second.wait_exit() == OTHER
    assert f"{first.data_dir}: another process uses this directory" in last_line(second)
    assert first.http_get("/health")[0] == 200


def test_a_new_cluster_can_not_be_founded_with_members_of_another(cluster: MakeCluster) -> None:
    theirs = cluster(3, "theirs")
    late = cluster(1, "late", is_started=False)[0]
    late.flags["name"] = "late"
    late.flags["initial-cluster"] = f"late={late.peer_url},m2={theirs[1].peer_url},m3={theirs[2].peer_url}"
    late.start()
    assert late.wait_exit() == CONFIG
    assert "another cluster" in last_line(late)
    assert not (late.home / "identity.json").exists()


@pytest.mark.parametrize("part", [".", f"{HOME}/log", f"{HOME}/state-1"])
def test_a_running_member_ends_if_its_data_are_deleted(cluster: MakeCluster, part: str) -> None:
    member = cluster(1)[0]
    (member.data_dir / part).rename(member.data_dir.with_name("gone"))  # in one step, unlike `rmtree`
    assert member.wait_exit() == DAMAGED
    assert f"{member.data_dir}: the data directory was deleted or moved" in last_line(member)
