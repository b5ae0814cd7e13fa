"""Quotas for prefixes on real members, through the client."""

import asyncio
import os
from pathlib import Path

import pytest
from kvclient import Credentials, LeaseNotFoundError, QuotaExceededError, prefix, sync
from kvclient._services.client import Client
from kvclient.txn import compare_create, op_put
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until


def wait_for_metric(cluster: ClusterProcesses, line: str) -> None:
    wait_until(lambda: f"\n{line}\n" in cluster[0].http_get("/metrics")[1], what=line)


async def usage(client: Client) -> dict[bytes, tuple[int, int]]:
    found = await client.quotas.usage()
    assert not found.is_counting
    return {each.prefix: (each.used_keys, each.used_bytes) for each in found.usages}


async def test_a_rule_counts_existing_keys_and_survives_a_kill(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path) as cluster:
        async with Client(cluster.endpoints, timeout_s=DEADLINE_S) as client:
            for start in range(0, 2000, 100):
                await client.txn([], [op_put(f"a/{start + number:04}", "v") for number in range(100)])
            await client.put("b/large", bytes(20_000))
            await client.quotas.set("*/", max_keys=2000)
            wait_for_metric(cluster, "kvnode_prefix_quota_rules_counting 0")
            wait_for_metric(cluster, 'kvnode_prefix_quota_used_ratio{mode="enforce",prefix="a/",rule="*/"} 1')
            await client.put("b/large", bytes(50_000))
        cluster[0].kill()
        cluster[0].start()
        cluster[0].wait_serving()
        async with Client(cluster.endpoints, timeout_s=DEADLINE_S) as client:
            assert await usage(client) == {b"a/": (2000, 14_000), b"b/": (1, 50_007)}
            with pytest.raises(QuotaExceededError, match='"a/" has 2000 keys') as refused:
                await client.put("a/more", "v")
            assert not refused.value.is_maybe_applied
            await client.delete(prefix("a/"))
            await client.put("a/more", "v")
            assert await usage(client) == {b"a/": (1, 7), b"b/": (1, 50_007)}


async def test_a_user_is_held_to_its_rate_and_sees_only_its_own_usage(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, flags={"bcrypt-cost": "4"}) as cluster:
        for command in (
            "put hidden/1 v",
            "user add root:pw",
            "user add app:pw",
            "role add app",
            "role grant-permission app readwrite app/ --prefix",
            "user grant-role app app",
            "auth enable",
        ):
            assert (await asyncio.to_thread(call_kvctl, cluster.endpoints, *command.split())).code == 0
        async with Client(
            cluster.endpoints, credentials=Credentials("root", "pw"), timeout_s=DEADLINE_S
        ) as root:
            await root.quotas.set("*/", max_keys=4, max_bytes_per_second=1, owner="KVUser other")
            assert (await root.quotas.usage()).usages[0].rule.owner == "KVUser other"
        async with Client(
            cluster.endpoints, credentials=Credentials("app", "pw"), timeout_s=DEADLINE_S
        ) as client:
            # Writes that fail use up no rate.
            await client.txn([compare_create("app/1", ">", 0)], [op_put("app/1", bytes(10_000))])
            with pytest.raises(LeaseNotFoundError):
                await client.put("app/1", bytes(10_000), lease_id=7)
            await client.put("app/1", bytes(10_000))
            with pytest.raises(QuotaExceededError, match="1 bytes per second") as refused:
                await client.put("app/2", "v")
            assert 3 < refused.value.retry_s <= 60
            assert await usage(client) == {b"app/": (1, 10_005)}
            assert not (await client.quotas.usage()).usages[0].rule.owner
            assert (await client.delete("app/1")).deleted
        wait_for_metric(cluster, 'kvnode_prefix_quota_used_ratio{mode="enforce"} 0.25')
        assert "hidden/" not in cluster[0].http_get("/metrics")[1]


def test_the_synchronous_client_manages_quotas(tmp_path: Path) -> None:
    with (
        ClusterProcesses(tmp_path) as cluster,
        sync.Client(cluster.endpoints, timeout_s=DEADLINE_S) as client,
    ):
        client.quotas.set("a/", max_keys=1)
        client.put("a/1", "v")
        with pytest.raises(QuotaExceededError):
            client.put("a/2", "v")
        assert [rule.prefix for rule in client.quotas.list().rules] == [b"a/"]
        assert [each.used_keys for each in client.quotas.usage("a/").usages] == [1]
        assert client.quotas.delete("a/")
        client.put("a/2", "v")


@pytest.mark.parametrize("deletes", [False, True], ids=["one key", "jobs"])
@pytest.mark.costly
def test_the_history_of_a_prefix_does_not_fill_the_store(tmp_path: Path, deletes: bool) -> None:
    value, flags = os.urandom(100_000), {"quota-backend-bytes": str(16 << 20)}

    def loop(count: int = 200) -> None:
        for number in range(count):
            client.put(f"loop/{number * deletes}", value)
            if deletes:
                client.delete(f"loop/{number}")

    with (
        ClusterProcesses(tmp_path, flags=flags) as cluster,
        sync.Client(cluster.endpoints, timeout_s=DEADLINE_S) as client,
    ):
        client.quotas.set("*/", max_bytes=10**6)
        client.put("loop/kept", "v")
        for restarts in (False, True):
            if restarts:
                cluster[0].restart()
                client.get("shop/order")
            with pytest.raises(QuotaExceededError, match=r'"loop/" has \d{8} bytes of history'):
                loop()
            client.put("loop/kept" if deletes else f"loop/new-{restarts}", "as a rollback would")
            revision = client.put("shop/order", value)
        assert call_kvctl(cluster.endpoints, "compaction", str(revision), "--command-timeout=60s").code == 0
        loop(3)


def test_limits_hold_from_the_first_write_after_a_restore(tmp_path: Path) -> None:
    snapshot = str(tmp_path / "snapshot")
    with ClusterProcesses(tmp_path) as cluster:
        with sync.Client(cluster.endpoints, timeout_s=DEADLINE_S) as client:
            client.quotas.set("*/", max_keys=3000)
            for start in range(0, 3000, 100):
                client.txn([], [op_put(f"a/{start + number:04}", "v") for number in range(100)])
        assert call_kvctl(cluster.endpoints, "snapshot", "save", snapshot).code == 0
        [member] = cluster
        member.kill()
        member.wipe()
        names = ("name", "data-dir", "initial-cluster", "initial-advertise-peer-urls")
        flags = [f"--{name}={member.flags[name]}" for name in names]
        assert call_kvctl(cluster.endpoints, "snapshot", "restore", snapshot, *flags).code == 0
        member.start()
        member.wait_serving()
        with sync.Client(cluster.endpoints, timeout_s=DEADLINE_S) as client:
            with pytest.raises(QuotaExceededError, match="has 3000 keys"):
                client.put("a/more", "v")
            client.put("b/more", "v")
