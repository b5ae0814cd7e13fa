"""After a forced switch or a recovery, no revision of a lost write is used again."""

import asyncio
import os
import signal
import time

import pytest
from kvclient import CompactedError
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient.sync import Client as SyncClient
from kvtest.commands import call_kvctl
from kvtest.following import following
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until

SKIPPED = 10**9


def level_of(member):
    return float(member.http_get("/metrics")[1].split("\nkvnode_cluster_feature_level ")[1].split()[0])


def check_goes_on_above(member, lost_revision):
    with SyncClient(member.client_url, timeout_s=DEADLINE_S) as client:
        assert client.get("key").value == b"kept"
        with pytest.raises(CompactedError), client.watch("key", start_revision=lost_revision + 1) as changes:
            next(iter(changes))
        with client.watch("next") as changes:
            assert client.put("next", "1") > SKIPPED
            assert next(iter(changes)).record.value == b"1"


@pytest.mark.parametrize(("flags", "skipped"), [({}, SKIPPED), ({"max-feature-level": "2"}, 0)])
async def test_a_forced_switch_skips_revisions_unless_the_level_is_held(tmp_path, flags, skipped):
    for name in "ab":
        (tmp_path / name).mkdir()
    with (
        ClusterProcesses(tmp_path / "a", token="a") as old,
        ClusterProcesses(tmp_path / "b", 3, token="b", flags=flags) as new,
    ):
        async with (
            Client(old.endpoints, timeout_s=DEADLINE_S) as source,
            Client(new[0].client_url, timeout_s=DEADLINE_S) as target,
        ):
            await source.put("key", "kept")
            async with following(source, target, passes_on=False):
                pass
            lost = (await source.put("key", "lost")).header.revision
            assert level_of(new[0]) == 2, "until then, it can be rolled back"
            new[2].kill()  # An absent member doesn't hold it up.
            assert (await control.force_switch(target)).switched_revision == 2
            assert (await target.range("key")).header.revision == 2 + skipped
        new[2].restart()
        if skipped:
            check_goes_on_above(new[2], lost)
        wait_until(lambda: len({member.hash_kv().hash for member in new}) == 1, what="the members agree")


def test_a_recovery_skips_revisions_once_and_new_members_agree(tmp_path):
    with ClusterProcesses(tmp_path) as cluster:
        member = cluster[0]
        for command in ("quota set key --max-keys=2", "put key kept"):
            assert call_kvctl(cluster.endpoints, *command.split()).code == 0
        member.flags |= {"force-new-cluster": "true", "force-new-cluster-time": str(int(time.time()) + 10)}
        revisions = []
        for _ in range(2):
            member.restart()
            check_goes_on_above(member, 3)
            revisions.append(member.status().header.revision)
        assert revisions[1] == revisions[0] + 1
        assert [call_kvctl(cluster.endpoints, "put", key, "").code for key in ("key2", "key3")] == [0, 1]
        reader = cluster.add_reader()
        wait_until(lambda: reader.hash_kv().hash == member.hash_kv().hash, what="the new member agrees")


def test_a_second_recovery_from_another_member_goes_on_above_the_first(tmp_path):
    requested_s = 1 << 32
    with ClusterProcesses(tmp_path, 3) as cluster:
        assert call_kvctl(cluster.endpoints, "put", "key", "kept").code == 0
        wait_until(lambda: all(one.status().header.revision == 2 for one in cluster), what="all have the key")
        cluster.stop()
        lost_revision = 2
        for member, later_s in ((cluster[0], 0), (cluster[1], 30)):
            member.flags |= {
                "force-new-cluster": "true",
                "force-new-cluster-time": str(requested_s + later_s),
            }
            member.restart()
            check_goes_on_above(member, lost_revision)
            assert member.status().header.revision > lost_revision
            lost_revision = member.status().header.revision
            member.kill()


@pytest.mark.parametrize("level", ["2", "3"])
async def test_kvctl_says_if_a_forced_switch_has_skipped_no_revisions(tmp_path, level):
    for name in "ab":
        (tmp_path / name).mkdir()
    with (
        ClusterProcesses(tmp_path / "a", token="a") as old,
        ClusterProcesses(tmp_path / "b", token="b", flags={"max-feature-level": level}) as new,
    ):
        async with (
            Client(old.endpoints, timeout_s=DEADLINE_S) as source,
            Client(new.endpoints, timeout_s=DEADLINE_S) as target,
            following(source, target, passes_on=False),
        ):
            pass
        done = await asyncio.to_thread(call_kvctl, new.endpoints, "migrate", "switch", "--force")
        assert (done.code, "are used again" in done.error_text) == (0, level == "2")


async def test_a_member_that_hangs_does_not_block_a_forced_switch(tmp_path):
    for name in "ab":
        (tmp_path / name).mkdir()
    with (
        ClusterProcesses(tmp_path / "a", token="a") as old,
        ClusterProcesses(tmp_path / "b", 3, token="b") as new,
    ):
        async with (
            Client(old.endpoints, timeout_s=DEADLINE_S) as source,
            Client(new.leader().client_url, timeout_s=DEADLINE_S) as target,
        ):
            await source.put("key", "kept")
            async with following(source, target, passes_on=False):
                pass
            os.kill(pid := new.followers()[0].pid, signal.SIGSTOP)
            try:
                await control.force_switch(target)
            finally:
                os.kill(pid, signal.SIGCONT)
            assert (await target.range("key")).header.revision > SKIPPED
