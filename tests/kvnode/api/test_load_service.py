"""A member tells who loads it, but only to those who may know."""

import asyncio
import random
from typing import Any

import pytest
from kvnode.api.cpu_time import Shares
from kvnode.api.load.flow import host_of
from kvnode.api.load.key_sample import MAX_SAMPLES
from kvnode.api.load.usage import REST, ROWS, WRITE, Meter, Usage
from kvnode.api.request_keys import keys_in
from kvnode.api.services import load
from kvnode.base.prefixes import prefix_of
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.load_pb2 import TopRequest, TopResponse
from kvnode.rpc.metrics.load import load_metrics
from kvnode.rpc.metrics.text import render
from kvtest.members.local_member import LocalMember
from kvtest.members.secured_member import secured
from kvtest.members.served_member import ServedMember, serve
from kvtest.waiting import until

PODS = {"key": b"/registry/pods/", "range_end": b"/registry/pods0"}


@pytest.fixture(autouse=True)
def one_period(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load, "PERIOD_S", 3600)


async def top(served: ServedMember, metadata: Any = (), limit: int = 0, prefix: bytes = b"") -> TopResponse:
    return await served.client.call(
        "/kvcluster.Load/Top", TopRequest(limit=limit, prefix=prefix), TopResponse, metadata
    )


async def test_requests_watches_and_growth_are_counted(served: ServedMember) -> None:
    watch = served.watch()
    await watch.create(**PODS)
    for name in b"aabc":
        await served.put(b"/registry/pods/default/%c" % name, bytes(10_000))
    await served.delete(b"/registry/pods/default/c")
    await served.put(b"/registry/leases/a", b"v")
    await served.client.kv("KV/Range", pb.RangeRequest(**PODS))
    report = await top(served, limit=1)
    [client], [pods, rest], [grown, _] = report.clients, report.prefixes, report.growth
    assert (client.host, client.reads, client.writes, client.watches) == ("127.0.0.1", 1, 6, 1)
    assert (pods.prefix, pods.reads, pods.writes, pods.watches, pods.events) == (PODS["key"], 1, 5, 1, 5)
    assert (pods.received_bytes // 10_000, pods.sent_bytes // 10_000) == (4, 6)
    assert (rest.is_rest, rest.prefix, rest.writes) == (True, b"", 1)
    assert (grown.prefix, grown.created_keys, grown.deleted_keys, grown.keys) == (PODS["key"], 3, 1, 2)
    assert grown.written_bytes // 10_000 == report.recent.grown_bytes // 10_000 == 4
    pace = report.recent.grown_bytes / report.recent.period_ms * 1000
    assert report.recent.full_in_s == pytest.approx((report.quota_bytes - report.used_bytes) / pace, abs=1)
    watch.cancel()
    meter = served.services.gate.meter
    await until(lambda: not meter.clients.watches and not meter.prefixes.watches)


async def test_long_lists_count_with_all_their_bytes(served: ServedMember) -> None:
    for number in range(3):
        await served.put(b"/registry/pods/%d" % number, bytes(10**6))
    await served.client.kv("KV/Range", pb.RangeRequest(**PODS))
    async for _ in served.client.server_stream("/etcdserverpb.KV/RangeStream", pb.RangeRequest(**PODS)):
        pass
    [pods] = (await top(served)).prefixes
    assert (pods.reads, pods.sent_bytes // 10**6) == (2, 6)


async def test_top_looks_inside_a_prefix(served: ServedMember) -> None:
    for name in (b"shop/a", b"shop/b", b"shop/b", b"shop/b", b"blog/a", b"plain"):
        await served.put(PODS["key"] + name, b"v")
    await served.put(b"/registry/leases/a", b"v")
    report = await top(served, limit=2, prefix=PODS["key"])
    assert [(row.prefix[15:], row.writes) for row in report.folders] == [(b"shop/", 4), (b"blog/", 1)]
    assert (len(report.keys), report.keys[0].prefix[15:], report.keys[0].writes) == (2, b"shop/b", 3)


async def test_a_user_learns_nothing_about_hidden_keys_inside_a_prefix() -> None:
    async with secured() as member:
        for key in (b"r/x/a", b"hidden/a"):
            await member.by("root", "KV/Put", pb.PutRequest(key=key))
        token = await member.as_user("both")
        own, hidden = [await top(member.served, token, prefix=prefix) for prefix in (b"r/x", b"h")]
    assert [row.prefix for row in (*own.folders, *own.keys)] == [b"r/x/", b"r/x/a"]
    assert [*hidden.folders, *hidden.keys] == []


def test_a_bounded_sample_finds_the_hot_key_and_the_rare_costly_one() -> None:
    meter = Meter(0.0, random.Random(1).random)
    meter.count(b"", b"a/list", WRITE, 50_000)
    for number in range(50_000):
        meter.count(b"", b"a/%d" % number if number % 5 else b"a/hot", WRITE, 20)
    counts = [sum(times for _, times in meter.sample.under(key)) for key in (b"a/", b"a/hot", b"a/list")]
    assert counts == pytest.approx([50_000, 10_000, 1], rel=0.15)
    assert len(meter.sample.under(b"")) <= MAX_SAMPLES


def test_shared_work_is_divided_but_a_quiet_client_is_not_blamed_for_unknown_work() -> None:
    quiet, busy, replication = Usage(), Usage(), Usage()
    for usage, writes in ((quiet, 10), (busy, 10_000), (replication, 30_000)):
        usage.writes, usage.cost_us = writes, 20 * writes
    shares = Shares(5_000_000, 1_000_000, replication, [quiet, busy])
    found = [shares.of(quiet), shares.of(busy), shares.replication_us]
    assert found == pytest.approx([1000, 1_000_000, 3_000_000], rel=0.01)
    assert Shares(5_000_000, 0, Usage(), [quiet]).of(quiet) < 15_000


async def test_old_load_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(load, "PERIOD_S", 0.001)
    async with serve(LocalMember()) as served:
        await served.put(b"a/b", b"v")
        await until(lambda: not served.services.gate.meter.growth.rows())
        report = await top(served)
    assert (list(report.prefixes), report.recent.full_in_s) == ([], -1)


async def test_only_root_sees_other_users_and_their_keys() -> None:
    async with secured() as member:
        await member.by("root", "KV/Put", pb.PutRequest(key=b"hidden/a", value=b"v"))
        await member.by("both", "KV/Put", pb.PutRequest(key=b"r/a", value=b"v"))
        whole, own = [await top(member.served, await member.as_user(user)) for user in ("root", "both")]
        metrics = render(load_metrics(member.served.services.gate))
    assert {row.user or row.host for row in whole.clients} == {"root", "both", "127.0.0.1"}
    assert {row.prefix for row in whole.growth} == {b"hidden/", b"r/", b""}
    assert [(row.user, row.is_rest) for row in own.clients] == [("both", False), ("", True)]
    for rows in (own.prefixes, own.growth):
        assert [(row.prefix, row.is_rest) for row in rows] == [(b"r/", False), (b"", True)]
    assert b'kvnode_load_client_cores{rank="1"} 0.' in metrics
    assert not any(name in metrics for name in (b"hidden", b"both"))


async def test_a_slow_request_is_logged_with_its_user_and_keys(caplog: pytest.LogCaptureFixture) -> None:
    async with secured(warning_unary_request_duration_s=0) as member:
        await member.as_user("both")
        member.served.server.stats.slow_s, member.member.holds_reads = 0.001, True
        read = asyncio.create_task(member.by("both", "KV/Range", pb.RangeRequest(key=b"r/", range_end=b"r0")))
        await until(lambda: bool(member.member._held))
        asyncio.get_running_loop().call_later(0.01, member.member.release)
        await read
    [fields] = [vars(record) for record in caplog.records if record.message == "slow request"]
    assert (fields["client"], fields["keys"]) == ("user both", ["r/ .. r0"])


def test_the_log_gets_keys_but_no_values_however_a_request_is_cut() -> None:
    put = {"request_put": {"key": b"k\xff", "value": b"secret", "lease": -1}}
    txn = pb.TxnRequest(
        compare=[{"key": b"c", "value": b"secret"}], success=[{"request_txn": {"failure": [put]}}]
    )
    data = txn.SerializeToString()
    assert keys_in("/etcdserverpb.KV/Txn", data) == ["c", "k\\xff"]
    for size in range(len(data)):
        assert "s" not in "".join(keys_in("/etcdserverpb.KV/Txn", data[:size]))
    login = pb.AuthenticateRequest(name="ann", password="secret").SerializeToString()
    assert keys_in("/etcdserverpb.Auth/Authenticate", login) == []


def test_full_tables_keep_the_sum_and_name_what_matters() -> None:
    meter = Meter(0.0, random.Random(1).random)
    for number in range(3 * ROWS):
        meter.count(b"host %d" % number, b"jobs/%d/" % number, WRITE, 1)
    meter.count(b"user late", b"large/one/", WRITE, 50_000)
    clients, prefixes = dict(meter.clients.rows()), dict(meter.prefixes.rows())
    assert len(clients) == len(prefixes) == ROWS + 2
    assert clients[REST].writes == prefixes[b"jobs/"].writes == 2 * ROWS
    assert clients[b"user late"].cost_us == prefixes[b"large/one/"].cost_us == 50_000


def test_prefixes() -> None:
    for prefix, rest in (
        (b"/registry/pods/", b"default/a.b/c"),
        (b"/registry/example.com/reports/", b"default/a"),
        (b"/registry/example.com/", b"a"),
        (b"a.b/c/", b"d/e"),
        (b"jobs/", b"x" * 200 + b"/a"),
        (b"/", b"a"),
        (b"", b"plain"),
        (b"", b""),
    ):
        assert prefix_of(prefix + rest) == prefix


def test_a_host_is_the_same_for_all_transports() -> None:
    assert set(map(host_of, ("ipv4:10.0.0.1:5", "10.0.0.1:6", "ipv6:[::ffff:10.0.0.1]:7"))) == {
        b"host 10.0.0.1"
    }
    assert set(map(host_of, ("ipv6:[::1]:5", "ipv6:%5B::1%5D:6", "::1:7"))) == {b"host ::1"}
    assert host_of("unix:") == host_of("unix")
