"""Quotas for prefixes on real members, through the client."""

from pathlib import Path

import pytest
from kvclient import QuotaExceededError, prefix
from kvclient.aio import Client
from kvclient.quotas import QuotaCalls
from kvclient.txn import op_put
from kvtest.processes import ClusterProcesses, wait_until


def wait_for_metric(cluster: ClusterProcesses, line: str) -> None:
    wait_until(lambda: f"\n{line}\n" in cluster[0].http_get("/metrics")[1], what=line)


async def usage(client: Client) -> dict[bytes, tuple[int, int]]:
    found = await QuotaCalls(client._connections).usage()
    assert not found.is_counting
    return {each.prefix: (each.used_keys, each.used_bytes) for each in found.usages}


async def test_a_rule_counts_existing_keys_and_survives_a_kill(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path) as cluster:
        async with Client(cluster.endpoints, timeout_s=60) as client:
            for start in range(0, 2000, 100):
                await client.txn([], [op_put(f"a/{start + number:04}", "v") for number in range(100)])
            await client.put("b/large", bytes(20_000))
            await QuotaCalls(client._connections).set("*/", max_keys=2000)
            wait_for_metric(cluster, "kvnode_prefix_quota_rules_counting 0")
            wait_for_metric(cluster, 'kvnode_prefix_quota_used_ratio{mode="enforce",prefix="a/",rule="*/"} 1')
            await client.put("b/large", bytes(50_000))
        cluster[0].kill()
        cluster[0].start()
        cluster[0].wait_serving()
        async with Client(cluster.endpoints, timeout_s=60) as client:
            assert await usage(client) == {b"a/": (2000, 14_000), b"b/": (1, 50_007)}
            with pytest.raises(QuotaExceededError, match='"a/" has 2000 keys') as refused:
                await client.put("a/more", "v")
            assert not refused.value.is_maybe_applied
            await client.delete(prefix("a/"))
            await client.put("a/more", "v")
            assert await usage(client) == {b"a/": (1, 7), b"b/": (1, 50_007)}
