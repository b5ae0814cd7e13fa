"""A member in a pod of 512 MiB survives each load, and its clients get their data or a clear error.

With ``-s``, each test prints the member's peak and what the client got.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from pathlib import Path

import grpc
import pytest
from kvnode.pb import rpc_pb2 as pb
from kvtest.members.served_member import Client, WatchStream
from kvtest.memory_limit import limited_member, peak_mib
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.waiting import until

pytestmark = pytest.mark.outside

nightly = pytest.mark.nightly

#: 200 MB.
KEYS, VALUE = 10_000, os.urandom(20_000)
ALL = {"key": b"/k/", "range_end": b"/k0"}
EXHAUSTED = grpc.StatusCode.RESOURCE_EXHAUSTED


class Pod:
    """A member under the limit, and clients with a connection each."""

    def __init__(self, member: MemberProcess) -> None:
        self.member = member
        self.clients: list[Client] = []

    def connect(self) -> Client:
        client = Client("unused")
        options = {"max_receive_message_length": -1, "http2.bdp_probe": 0, "use_local_subchannel_pool": 1}
        client.channel = grpc.aio.insecure_channel(
            self.member.client_url.removeprefix("http://"),
            [(f"grpc.{name}", value) for name, value in options.items()],
        )
        self.clients.append(client)
        return client

    async def fill(self, keys: int = KEYS, value: bytes = VALUE, lease: int = 0) -> int:
        """Put keys, and return the last revision."""
        client, step = self.connect(), max(1, min(128, 10**6 // len(value)))
        for first in range(0, keys, step):
            names = [b"/k/%07d" % number for number in range(first, min(keys, first + step))]
            puts = [{"request_put": {"key": name, "value": value, "lease": lease}} for name in names]
            done = await client.kv("KV/Txn", pb.TxnRequest(success=puts))
        return done.header.revision

    async def watch(self, **fields: object) -> WatchStream:
        stream = WatchStream(self.connect())
        assert not (await stream.create(**ALL, **fields)).canceled
        return stream

    async def serves_others(self) -> None:
        """Check that another client can write, read, watch and renew a lease."""
        client = self.connect()
        stream = WatchStream(client)
        assert not (await stream.create(b"small")).canceled
        lease = await client.kv("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=600))
        await client.kv("KV/Put", pb.PutRequest(key=b"small", lease=lease.ID))
        assert (await client.kv("KV/Range", pb.RangeRequest(key=b"small"))).count == 1
        assert (await stream.next()).events
        renewal = pb.LeaseKeepAliveRequest(ID=lease.ID)
        renewed = await client.server_stream("/etcdserverpb.Lease/LeaseKeepAlive", renewal).read()
        assert pb.LeaseKeepAliveResponse.FromString(renewed).TTL == 600
        stream.cancel()

    def report(self, got: str) -> None:
        print(f"\npeak {peak_mib(self.member)} MiB: {got}")


@pytest.fixture
def member(tmp_path: Path) -> Iterator[MemberProcess]:
    with limited_member(tmp_path, {"unsafe-no-fsync": "true"}) as (member, _):
        yield member


@pytest.fixture
async def pod(member: MemberProcess) -> AsyncIterator[Pod]:
    pod = Pod(member)
    yield pod
    for client in pod.clients:
        await client.channel.close()


def check_pairs(pairs: list, keys: int = KEYS, value: bytes = VALUE) -> None:
    assert [pair.key for pair in pairs] == [b"/k/%07d" % number for number in range(keys)]
    assert all(pair.value == value for pair in pairs)


async def check_deletion(stream: WatchStream, keys: int = KEYS) -> None:
    events = (await stream.next()).events
    assert all(event.type == event.DELETE and event.kv.key == event.prev_kv.key for event in events)
    check_pairs([event.prev_kv for event in events], keys)


@pytest.mark.nightly
async def test_a_deletion_under_watchers_with_prev_kv(pod: Pod) -> None:
    assert "kvnode_memory_limit_bytes 536870912" in pod.member.http_get("/metrics")[1]
    revision = await pod.fill() + 1
    stream, _never_read = await pod.watch(prev_kv=True), await pod.watch(prev_kv=True)
    await pod.connect().kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL))
    await check_deletion(stream)
    await pod.serves_others()
    pod.report("all events")
    await check_deletion(await pod.watch(prev_kv=True, start_revision=revision))
    pod.report("all events, for a watcher that catches up")


async def test_a_deletion_with_prev_kv(pod: Pod) -> None:
    await pod.fill()
    done = await pod.connect().kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True))
    check_pairs(done.prev_kvs)
    assert done.deleted == KEYS
    pod.report("all pairs")


@nightly
async def test_a_lease_expires_with_more_data_than_the_pod_has_memory(pod: Pod) -> None:
    client = pod.connect()
    lease = await client.kv("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=5))
    renewals = client.stream("/etcdserverpb.Lease/LeaseKeepAlive")
    filling = asyncio.create_task(pod.fill(3 * KEYS, lease=lease.ID))
    while not filling.done():
        await renewals.write(pb.LeaseKeepAliveRequest(ID=lease.ID).SerializeToString())
        await asyncio.wait([filling], timeout=0.2)
    await check_deletion(await pod.watch(prev_kv=True, start_revision=await filling + 1), 3 * KEYS)
    pod.report("all events, 600 MB")


@nightly
async def test_a_transaction_deletes_with_prev_kv(pod: Pod) -> None:
    await pod.fill()
    nested = {"request_txn": {"success": [{"request_delete_range": {**ALL, "prev_kv": True}}]}}
    done = await pod.connect().kv("KV/Txn", pb.TxnRequest(success=[nested]))
    check_pairs(done.responses[0].response_txn.responses[0].response_delete_range.prev_kvs)
    pod.report("all pairs")


@nightly
async def test_large_ranges(pod: Pod) -> None:
    await pod.fill(2 * KEYS)
    client, everything = pod.connect(), pb.RangeRequest(**ALL)
    unread = [pod.connect().server_stream("/etcdserverpb.KV/Range", everything) for _ in range(10)]
    check_pairs((await client.kv("KV/Range", everything)).kvs, 2 * KEYS)
    await pod.serves_others()
    pod.report(f"all pairs, 400 MB, while {len(unread)} other clients ask for the same")
    read, by_value = {"request_range": ALL}, pb.RangeRequest(**ALL, sort_target="VALUE")

    async def is_refused_for_good() -> bool:
        return (await client.refused("KV/Range", by_value))[0] != grpc.StatusCode.UNAVAILABLE

    # Beside unread answers, a read that is half done may still fit later, so it gets Unavailable.
    assert "not enough memory" in (await client.refused("KV/Range", by_value))[1]
    for call in unread:
        call.cancel()
    await until(is_refused_for_good)
    for name, method, request, text in (
        ("sorted by value", "KV/Range", by_value, "not enough memory"),
        ("in a txn", "KV/Txn", pb.TxnRequest(success=[read]), "not enough memory"),
        (
            "with a put",
            "KV/Txn",
            pb.TxnRequest(success=[read, {"request_put": {"key": b"a"}}]),
            "was applied",
        ),
    ):
        code, message = await client.refused(method, request)
        assert code == EXHAUSTED
        assert text in message
        pod.report(f"{name}: {message}")
    assert peak_mib(pod.member) < 280, "a refused answer is still in memory"


@nightly
async def test_small_writes_with_large_previous_values(pod: Pod) -> None:
    value, client = bytes(10**6), pod.connect()
    await pod.fill(400, value)
    keys = [b"/k/%07d" % number for number in range(400)]
    copies = [{"request_put": {"key": key, "ignore_value": True}} for key in keys[:128]]
    code, message = await client.refused("KV/Txn", pb.TxnRequest(success=copies))
    assert code == EXHAUSTED
    pod.report(f"128 puts with ignore_value: {message}")
    puts = [{"request_put": {"key": key, "prev_kv": True}} for key in keys]
    requests = [pb.TxnRequest(success=puts[first : first + 100]) for first in range(0, 400, 100)]
    answers = await asyncio.gather(*(client.kv("KV/Txn", request) for request in requests))
    check_pairs([op.response_put.prev_kv for done in answers for op in done.responses], 400, value)
    pod.report("400 puts with prev_kv: all pairs")


@nightly
async def test_many_large_writes(pod: Pod) -> None:
    client, request = pod.connect(), pb.PutRequest(key=b"a", value=bytes(10**6))

    async def write() -> None:
        for _ in range(5):
            try:
                await client.kv("KV/Put", request)
            except grpc.aio.AioRpcError as error:
                refusals.append(error.details())

    refusals: list[str] = []
    await asyncio.gather(*(write() for _ in range(200)), pod.serves_others())
    pod.report(f"{1000 - len(refusals)} of 1000 puts of 1 MB; the others: {set(refusals)}")


@nightly
@pytest.mark.timeout(900)
async def test_many_keys_are_deleted(pod: Pod) -> None:
    await pod.fill(500_000, b"v")
    client, stream = pod.connect(), await pod.watch(prev_kv=True)
    with suppress(grpc.aio.AioRpcError):  # a busy machine may not apply it before the request times out
        await client.kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL))
    answer = await asyncio.wait_for(stream.call.read(), 600)
    assert len(pb.WatchResponse.FromString(answer).events) == 500_000
    pod.report("500,000 keys: all events")


@nightly
async def test_many_watches(pod: Pod) -> None:
    def create_all() -> tuple[int, str]:
        answers = channel.stream_stream("/etcdserverpb.Watch/Watch")(requests, timeout=600)
        streams.append(answers)
        reasons = (pb.WatchResponse.FromString(answer).cancel_reason for answer in answers)
        return next((count, reason) for count, reason in enumerate(reasons) if reason)

    streams: list = []
    requests = (
        pb.WatchRequest(create_request={"key": b"/k/%07d" % number}).SerializeToString()
        for number in range(100_000)
    )
    with grpc.insecure_channel(pod.member.client_url.removeprefix("http://")) as channel:
        count, reason = await asyncio.to_thread(create_all)
        assert "not enough memory" in reason
        await pod.serves_others()
    pod.report(f"{count} watches, then: {reason}")


@nightly
async def test_many_slow_watchers(pod: Pod) -> None:
    """They fill the budget, so the member may close any of their connections."""
    revision = await pod.fill(2000)
    clients = [pod.connect() for _ in range(10)]
    streams = [WatchStream(clients[number % 10]) for number in range(400)]
    for number, stream in enumerate(streams):
        with suppress(grpc.RpcError, asyncio.InvalidStateError):
            await stream.create(**ALL, prev_kv=number % 2 == 0, start_revision=2 + number % revision)
    last = await pod.fill(KEYS // 2)
    await pod.serves_others()
    for number in (0, 399):
        stream, first, seen = streams[number], 2 + number % revision, []
        while last not in seen:
            try:
                seen += sorted({event.kv.mod_revision for event in (await stream.next()).events})
            except grpc.RpcError:
                assert stream is streams[number], "a client that reads must keep its connection"
                stream = await pod.watch(start_revision=first + len(seen))
        assert seen == list(range(first, last + 1))
    pod.report("400 watchers that don't read; two then read, and get all events")


async def test_members_with_different_budgets_make_the_same_change(
    cluster: Callable[..., ClusterProcesses],
) -> None:
    members = cluster(2, is_started=False)
    members[0].flags["memory-limit-bytes"] = str(128 * 2**20)
    await asyncio.to_thread(members.start)
    small = Pod(members[0])
    revision, client = await small.fill(500), small.connect()
    delete = {"request_delete_range": {**ALL, "range_end": b"/k/0000400", "prev_kv": True}}
    code, message = await client.refused("KV/Txn", pb.TxnRequest(success=[{"request_range": ALL}, delete]))
    assert (code, message) == (EXHAUSTED, "etcdserver: response is too large, although the txn was applied")
    large = Pod(members[1]).connect()
    assert (await large.kv("KV/Range", pb.RangeRequest(**ALL, count_only=True))).count == 100
    hashes = {(each.header.revision, each.hash) for each in (member.hash_kv() for member in members)}
    assert [hashed_at for hashed_at, _ in hashes] == [revision + 1]
    for each in (large, *small.clients):
        await each.channel.close()
