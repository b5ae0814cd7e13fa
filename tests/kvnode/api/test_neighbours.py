"""A quiet client beside a noisy one. These tests count work, and time nothing."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import Message
from kvnode.api import admission
from kvnode.api.auth import passwords
from kvnode.api.load.cost import EVENT_US
from kvnode.api.load.flow import Flow, host_of
from kvnode.api.server import Services
from kvnode.api.slots import slot_in
from kvnode.api.watches.budget import STREAM_BYTES, WATCH_BYTES
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.apply.commands import CommandKind, encode_lease_ids
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.auth.caller import MEMBER
from kvnode.config.node import NodeConfig
from kvnode.mvcc import watch
from kvnode.pb import rpc_pb2 as pb
from kvnode.raft.messages import Propose
from kvnode.read import range_read
from kvnode.server import peer_side
from kvnode.server.errors import OverloadedError
from kvnode.server.member import Member
from kvnode.status import KvError
from kvtest.members.local_member import local_config
from kvtest.members.secured_member import secured
from kvtest.members.silence import Silence
from kvtest.waiting import until

pytestmark = pytest.mark.costly

NOISY, QUIET = "10.0.0.1:1", "10.0.0.2:1"
PUT = pb.PutRequest(key=b"k", value=b"v")
BULK = pb.TxnRequest(success=[{"request_put": {"key": b"bulk/%d" % n, "value": b"v"}} for n in range(100)])


@pytest.fixture(autouse=True)
def no_periods(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "PERIOD_S", 3600)


@pytest.fixture
async def member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Any]:
    monkeypatch.setattr(NodeConfig, "request_timeout_s", 600.0)
    started = await Member.start(local_config(data_dir=tmp_path, disk_reserve_bytes=0), Silence())
    await started.ready()
    yield started
    await started.stop()


def send(services: Services, peer: str, method: str, request: Message) -> asyncio.Future[bytes]:
    call = AwaitedCall(SimpleNamespace(peer=peer, metadata={}, common_name=None, is_cancelled=False))
    [found] = (each for each in services.methods if each.path == f"/etcdserverpb.{method}")
    found.handler(request.SerializeToString(), call)
    return call.answer


def revision_of(answer: bytes) -> int:
    return pb.CompactionResponse.FromString(answer).header.revision


@pytest.mark.parametrize("quiet", [QUIET, "10.0.0.1:2"], ids=["another host", "another connection"])
async def test_a_write_overtakes_a_bulk_load_which_keeps_its_order(member: Any, quiet: str) -> None:
    services = Services(member)
    noisy = [send(services, NOISY, "KV/Txn", BULK) for _ in range(60)]
    noisy.append(send(services, NOISY, "KV/Put", PUT))
    assert revision_of(await send(services, quiet, "KV/Txn", BULK)) < 32
    revisions = list(map(revision_of, await asyncio.gather(*noisy)))
    assert revisions == sorted(revisions)
    assert services.gate.admission.writes.used_us == 0


@pytest.mark.parametrize("serializable", [False, True])
@pytest.mark.parametrize(("range_end", "count"), [(b"", 2000), (b"bulk0", 100)], ids=["gets", "ranges"])
async def test_a_read_overtakes_a_flood(
    member: Any, range_end: bytes, count: int, serializable: bool
) -> None:
    services, order = Services(member), []
    await send(services, NOISY, "KV/Txn", BULK)
    services.gate.admission.serializable_reads.limit_us = 1000
    request = pb.RangeRequest(key=b"bulk/", range_end=range_end, serializable=serializable)
    for peer in [NOISY] * count + [QUIET]:
        answer = send(services, peer, "KV/Range", request)
        answer.add_done_callback(lambda _, peer=peer: order.append(peer))
    await until(lambda: len(order) > count)
    assert order.index(QUIET) < count // 2


async def test_serializable_reads_do_not_wait_behind_those_that_need_a_quorum(member: Any) -> None:
    services = Services(member)
    services.gate.admission.reads.limit_us = 0
    request = pb.RangeRequest(key=b"k", serializable=True)
    answers = await asyncio.gather(*(send(services, NOISY, "KV/Range", request) for _ in range(500)))
    assert set(map(revision_of, answers)) == {1}
    await until(lambda: services.gate.admission.serializable_reads.used_us == 0)


class Sink:
    def __init__(self) -> None:
        self.sizes: list[int] = []

    def deliver(self, watcher: watch.Watcher, revision: int, batch: Any) -> bool:
        if len(batch):
            self.sizes.append(len(batch))
        return True


async def test_many_watchers_fall_behind_instead_of_their_member(
    member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch, "BATCH_MESSAGES", 50)
    monkeypatch.setattr(watch, "MAX_MERGED_BYTES", 0)
    quiet, *many = (Sink() for _ in range(21))
    for sink in (quiet, *many):
        member.hub.create(watch.WatchSpec(b"q" if sink is quiet else b"k", reads_disk=True), sink)
    puts = [PUT] * 30 + [pb.PutRequest(key=b"q")]
    # These pass no admission here, like the writes through another member.
    propose = member.consensus.propose_and_wait
    await asyncio.gather(*(propose(CommandKind.PUT, put.SerializeToString()) for put in puts))
    assert (quiet.sizes, member.hub.slow_count) == ([1], 20)
    while member.hub.catch_up():
        pass
    await propose(CommandKind.PUT, PUT.SerializeToString())
    assert [sink.sizes for sink in many] == [[1, 1, 1, 27, 1]] * 20


@pytest.mark.parametrize(("keys", "is_shared"), [([b"k"], True), ([b"k", b"l"], False)])
async def test_writes_for_the_same_watchers_pay_once_for_their_messages(
    member: Any, keys: list[bytes], is_shared: bool
) -> None:
    services = Services(member)
    for key in keys * 100:
        member.hub.create(watch.WatchSpec(key), Sink())
    answers = [
        send(services, NOISY, "KV/Put", pb.PutRequest(key=key, value=b"v")) for key in (keys * 10)[:10]
    ]
    assert (services.gate.admission.writes.used_us < 10 * 100 * EVENT_US) == is_shared
    await asyncio.gather(*answers)


async def test_few_copies_are_proposed_and_none_after_its_timeout(
    member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = Services(member)
    await send(services, NOISY, "KV/Put", PUT)
    copies = [send(services, NOISY, "KV/Put", pb.PutRequest(key=b"k", ignore_value=True)) for _ in range(20)]
    monkeypatch.setattr(NodeConfig, "request_timeout_s", -1.0)
    services.gate.admission.end_period()
    outcomes = await asyncio.gather(*copies, return_exceptions=True)
    assert [error.message for error in outcomes[8:]] == ["etcdserver: request timed out"] * 12
    assert member.applier.store.current_revision == 2 + 8


ALL = {"key": b"bulk/", "range_end": b"bulk0"}
SCANS = {
    "sorting": {
        "success": [{"request_range": {**ALL, "limit": 1, "sort_order": 1, "sort_target": "CREATE"}}]
    },
    "filtering": {"success": [{"request_range": {**ALL, "limit": 1, "min_mod_revision": 99}}]},
    "comparing": {"compare": [{**ALL, "target": "MOD", "result": "LESS", "mod_revision": 99}]},
}


@pytest.mark.parametrize("scan", SCANS)
async def test_a_write_overtakes_a_first_burst_of_scans(member: Any, scan: str) -> None:
    services, request = Services(member), pb.TxnRequest(**SCANS[scan])
    request.success.add(request_put=PUT)
    await send(services, NOISY, "KV/Txn", BULK)
    noisy = [send(services, NOISY, "KV/Txn", request) for _ in range(40)]
    assert revision_of(await send(services, QUIET, "KV/Put", PUT)) < 10
    await asyncio.gather(*noisy)


async def test_work_that_no_estimate_foresees_is_charged_and_slows_the_next_requests(member: Any) -> None:
    services = Services(member)
    # Each step of a command takes 10 ms of CPU time.  The second comparison of a value begins a step.
    member.stats.operations.stopwatch.cpu_clock = itertools.count(0.0, 0.01).__next__
    request = pb.TxnRequest(compare=[{"key": b"k", "target": "VALUE", "value": b"v"}] * 2)
    request.success.add(request_delete_range={"key": b"none"})
    request.success.add(request_put=PUT)
    await send(services, QUIET, "KV/Put", PUT)
    for _ in range(10):
        await send(services, NOISY, "KV/Txn", request)
    charged = [row.cost_us for name, row in services.gate.meter.clients.rows() if name == host_of(NOISY)]
    assert sum(charged) >= 100_000
    noisy = [send(services, NOISY, "KV/Txn", request) for _ in range(30)]
    assert services.gate.admission.writes.waiting.count >= 27
    await asyncio.gather(*noisy)


async def test_a_call_overtakes_a_flood_of_calls(member: Any) -> None:
    services, order = Services(member), []
    for peer in [NOISY] * 3000 + [QUIET]:
        answer = send(services, peer, "Cluster/MemberList", pb.MemberListRequest())
        answer.add_done_callback(lambda _, peer=peer: order.append(peer))
    await until(lambda: len(order) > 3000)
    assert order.index(QUIET) < 2000


async def test_writes_and_a_compaction_overtake_the_ranges_of_a_write(member: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(range_read, "STEP_KEYS", 2)
    services, store = Services(member), member.applier.store
    await send(services, NOISY, "KV/Txn", BULK)
    scans = SCANS["sorting"]["success"] * 60
    request = pb.TxnRequest(success=[*scans, {"request_delete_range": {"key": b"bulk/0"}}, *scans])
    # Until the end of the test, the ranges make no progress.
    is_paused, steps = True, DeferredRanges.steps
    monkeypatch.setattr(
        DeferredRanges,
        "steps",
        lambda late, limit: itertools.chain(iter(lambda: None if is_paused else 1, 1), steps(late, limit)),
    )
    noisy = send(services, NOISY, "KV/Txn", request)
    await until(lambda: store.current_revision == 3)
    revision = revision_of(await send(services, QUIET, "KV/DeleteRange", pb.DeleteRangeRequest(**ALL)))
    await send(services, QUIET, "KV/Compact", pb.CompactionRequest(revision=revision))
    await send(services, QUIET, "KV/Put", PUT)
    assert not noisy.done()
    is_paused = False
    found = [op.response_range for op in pb.TxnResponse.FromString(await noisy).responses]
    del found[60]
    assert [(each.count, each.kvs[0].key) for each in found] == [(100, b"bulk/0")] * 60 + [
        (99, b"bulk/1")
    ] * 60
    await until(lambda: store.compacted_revision == revision)
    assert member.memory.requests.held_bytes == 0


async def test_a_write_whose_ranges_fail_says_that_it_was_applied(member: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(range_read, "STEP_KEYS", 2)
    services = Services(member)
    await send(services, NOISY, "KV/Txn", BULK)
    member.memory.answers.limit_bytes = member.memory.answers.reserve_bytes = 1000
    request = pb.TxnRequest(success=[{"request_put": PUT}, {"request_range": ALL}])
    with pytest.raises(KvError, match=r"the write was applied at revision 3, .* not enough memory"):
        await send(services, NOISY, "KV/Txn", request)
    assert not member.applier.store.compactor.held


@pytest.mark.parametrize(
    ("kind", "payload", "lease_id", "ttl_s", "waits"),
    [
        (CommandKind.TXN, BULK.SerializeToString(), 1, 600, False),
        (CommandKind.QUOTA_COUNT, b"500", 1, 600, False),
        (CommandKind.LEASE_REVOKE_MANY, encode_lease_ids([2]), 1, 600, False),
        (CommandKind.LEASE_REVOKE_MANY, encode_lease_ids([2, 1]), 1, 0, True),
        (CommandKind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=1).SerializeToString(), 1, 0, True),
        (CommandKind.LEASE_GRANT, pb.LeaseGrantRequest(ID=2, TTL=500).SerializeToString(), 2, 500, True),
    ],
    ids=["writes", "a count", "another expiry", "its expiry", "its revocation", "its grant"],
)
async def test_a_renewal_waits_only_for_committed_entries_about_its_lease(
    member: Any, kind: CommandKind, payload: bytes, lease_id: int, ttl_s: int, waits: bool
) -> None:
    consensus, node, results = member.consensus, member.consensus.node, []
    await consensus.propose_and_wait(
        CommandKind.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=600).SerializeToString()
    )
    await until(
        lambda: (
            not (len(consensus.proposals) or consensus.applying.is_busy)
            and node.applied_index == node.last_index
        )
    )
    node.hold_committed(on=True)
    consensus.propose(kind, payload, lambda _: None, MEMBER if kind is CommandKind.LEASE_REVOKE else None)
    await until(lambda: not consensus.proposals.queued_count and node.commit_index == node.last_index)
    member.leases.renew(lease_id, results.append)
    for _ in range(10):
        await consensus.confirm_linearizable(needs_state=False)
    assert results == ([] if waits else [ttl_s])
    node.hold_committed(on=False)
    consensus.wake()
    await until(lambda: bool(results))
    assert results == [ttl_s]


@pytest.mark.sources
async def test_forwarded_writes_wait_for_a_long_batch_and_keep_their_order() -> None:
    stepped, applying = [], SimpleNamespace(is_busy=True)
    side = peer_side.PeerSide(SimpleNamespace(cluster_id=1, member_id=1), None, None)
    side.consensus = SimpleNamespace(
        applying=applying, step=stepped.append, node=SimpleNamespace(last_index=5)
    )
    side.state = SimpleNamespace(applier=SimpleNamespace(applied_index=5))
    first, second = (Propose(2, 1, 1, (data,)) for data in (b"a", b"b"))
    side.step(first)
    side.step("another message")
    applying.is_busy = False
    side.step(second)
    await until(lambda: len(stepped) == 3)
    assert stepped == ["another message", first, second]


async def test_a_flood_of_logins_locks_nobody_else_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passwords, "_MAX_WAITING", 20)
    async with secured() as member:
        services = member.served.services
        window = services.gate.admission.windows["logins"]
        memory = member.member.memory
        memory.ceilings = memory.ceilings._replace(table=0)  # so that each login needs a comparison
        window.limit_us = 1

        def log_in(name: str) -> asyncio.Future[bytes]:
            return send(
                services, NOISY, "Auth/Authenticate", pb.AuthenticateRequest(name=name, password=f"{name}-pw")
            )

        async with slot_in(window, Flow(b"the test", "")):
            async with slot_in(window, Flow(host_of(NOISY), "holds the host's reserve")):
                flood = [log_in("writer") for _ in range(30)]
                await until(lambda: window.refused == 10)
                await log_in("root")
                queued = log_in("reader")
                await until(lambda: window.refused == 11)
            await log_in("both")
        await queued
        assert sum(not each.done() for each in flood) > 10
        outcomes = await asyncio.gather(*flood, return_exceptions=True)
    assert [each.message for each in outcomes if not isinstance(each, bytes)] == [
        OverloadedError().message
    ] * 11


async def test_who_leaks_watches_loses_the_newest_to_other_users() -> None:
    async with secured() as member:
        account, served = member.member.memory.watches, member.served
        leaking = served.watch(await member.as_user("both"))
        for _ in range(40):
            await leaking.create(b"r/1")
        account.limit_bytes, account.reserve_bytes = account.held_bytes, 0
        assert "not enough memory" in (await leaking.create(b"r/1")).cancel_reason
        assert "not enough memory" in (await served.watch().ended())[1], "a stranger displaces nobody"
        quiet = served.watch(await member.as_user("reader"))
        assert not (await quiet.create(b"r/1")).canceled
        for number in range(STREAM_BYTES // WATCH_BYTES + 1):
            ended = await leaking.next()
            assert (ended.watch_id, ended.canceled) == (39 - number, True)
        assert await leaking.is_silent()
        assert account.held_bytes <= account.limit_bytes
        leaking.cancel()
        quiet.cancel()
        await until(lambda: account.held_bytes == 0)
