"""The current records live in spare memory: they come back by themselves, and take nothing from others."""

import re

import pytest
from kvclient import Client, KvClientError
from kvclient.txn import op_put
from kvnode.server.memory.plan import plan_for
from kvtest.memory_limit import limited_member
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly

MIB = 2**20
VALUE = bytes(380)


def connect(member):
    return Client(member.client_url, timeout_s=DEADLINE_S)


def metric(member, name):
    return float(re.search(rf"^kvnode_memory_{name} (\S+)", member.http_get("/metrics")[1], re.M)[1])


def cached_bytes(member):
    return metric(member, "cached_records_bytes")


def fill(kv, first, count, key_bytes=10):
    for at in range(first, first + count, 100):
        kv.txn(success=[op_put(f"{number:0{key_bytes}}", VALUE) for number in range(at, at + 100)])


def test_records_come_back_after_a_start_and_a_snapshot(tmp_path):
    flags = {"snapshot-count": "10", "snapshot-catchup-entries": "5"}
    with ClusterProcesses(tmp_path, 3, flags=flags) as cluster:
        behind, other = cluster.followers()
        index = behind.status().raftIndex
        behind.kill()
        with connect(other) as kv:
            fill(kv, 0, 2000)
            while min(one.compacted_index for one in cluster.members if one is not behind) <= index + 5:
                kv.put("other", "")
        behind.start()
        behind.wait_serving()
        other.restart()
        for member in cluster.members:
            wait_until(lambda member=member: cached_bytes(member) > 2000 * len(VALUE), member.name)


@pytest.mark.outside
def test_records_give_way_to_keys(tmp_path):
    with limited_member(tmp_path, limit_bytes=128 * MIB) as (member, _), connect(member) as kv:
        fill(kv, 0, 60_000)
        assert 10 * MIB < cached_bytes(member) <= 32 * MIB
        with pytest.raises(KvClientError, match="reason=MemoryFull"):
            fill(kv, 0, 100_000, key_bytes=1000)
        assert metric(member, "state_capacity_bytes") == plan_for(128 * MIB).capacity
        wait_until(lambda: cached_bytes(member) < MIB)


@pytest.mark.nightly
@pytest.mark.outside
def test_clients_get_their_memory_beside_the_records(tmp_path):
    with limited_member(tmp_path, limit_bytes=128 * MIB) as (member, _), connect(member) as kv:
        fill(kv, 0, 60_000)
        watches = [kv.watch(f"{number:020000}") for number in range(500)]
        assert len(kv.get_prefix("0")) == 60_000
        kv.put(f"{499:020000}", "last")
        assert next(watches[-1]).record.value == b"last"
