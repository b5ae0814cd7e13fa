"""kvnode does not have the correctness bugs that etcd once had. The numbers are those of etcd's issues."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest
from google.protobuf.message import Message
from grpc import aio
from kvclient import everything, prefix
from kvclient._services.client import Client
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.auth_pb2 import Permission
from kvnode.pb.kv_pb2 import Event
from kvtest.effort import effort
from kvtest.members import served_member
from kvtest.members.served_member import WatchStream
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.sim.plan import SimPlan
from kvtest.sim.world import SimWorld
from kvtest.waiting import DEADLINE_S, until
from kvtest.workload import check_kept, equal_hashes, writing

pytestmark = pytest.mark.costly

MakeCluster = Callable[..., ClusterProcesses]
Metadata = Sequence[tuple[str, str]]
#: A leader sends fewer entries than this to a member that does not answer.
MAX_IN_FLIGHT = 300
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[MakeCluster]:
    made: list[ClusterProcesses] = []

    def make(size: int = 3, **flags: str) -> ClusterProcesses:
        given = {name.replace("_", "-"): value for name, value in flags.items()}
        members = ClusterProcesses(tmp_path, size, flags=given)
        made.append(members)
        members.start()
        return members

    yield make
    for members in made:
        members.print_logs()
        members.stop()


@asynccontextmanager
async def raw(member: MemberProcess) -> AsyncIterator[served_member.Client]:
    """Return a client of one member that never repeats a request."""
    client = served_member.Client(member.client_url.removeprefix("http://"))
    try:
        yield client
    finally:
        await client.channel.close()


def kind_of(event: Event) -> tuple[bytes, int, int]:
    """Return the key, revision and type of an event."""
    return event.kv.key, event.kv.mod_revision, event.type


async def events_until(stream: WatchStream, revision: int) -> list[tuple[bytes, int, int]]:
    """Read a stream up to the last event of ``revision`` and check that revisions never decrease."""
    seen: list[tuple[bytes, int, int]] = []
    while not seen or seen[-1][1] < revision:
        response = await stream.next()
        seen += [kind_of(event) for event in response.events]
    revisions = [main for _, main, _ in seen]
    assert revisions == sorted(revisions), "a watch went back in time"
    return seen


@pytest.mark.parametrize("seed", range(4))
def test_14370_a_crash_of_a_single_member_loses_no_acknowledged_write(seed: int) -> None:
    """A simulated crash loses all data that was not synced. SimWorld checks every acknowledged write."""
    plan = SimPlan(voters=1, seconds=12.0, crashes=4.0, repair_s=(0.01, 0.1), slow_disks=0.5, max_members=1)
    world = SimWorld(seed, plan)
    world.run()
    assert world.counts["crash"] >= 3, world.counts
    assert world.counts["acknowledged"] >= 20, world.counts


async def test_14571_a_member_that_starts_from_a_snapshot_knows_users_and_permissions(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3, snapshot_count="10", snapshot_catchup_entries="5", bcrypt_cost="4")
    there = await asyncio.to_thread(trio.leader)
    away = (await asyncio.to_thread(trio.followers))[0]
    async with raw(there) as client:
        for method, request in (
            ("UserAdd", pb.AuthUserAddRequest(name="root", password="p")),
            ("RoleAdd", pb.AuthRoleAddRequest(name="root")),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")),
            ("AuthEnable", pb.AuthEnableRequest()),
        ):
            await call_auth(client, method, request)
        root = await token(client, "root")
        away.kill()
        # The log no longer has these entries when the third member returns.
        permission = Permission(permType=Permission.READWRITE, key=b"k", range_end=b"l")
        for method, request in (
            ("UserAdd", pb.AuthUserAddRequest(name="u", password="p")),
            ("RoleAdd", pb.AuthRoleAddRequest(name="r")),
            ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="r", perm=permission)),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest(user="u", role="r")),
        ):
            await call_auth(client, method, request, root)
        user = await token(client, "u")
        known = (await client.kv("Maintenance/Status", pb.StatusRequest(), root)).raftIndex
        async with asyncio.timeout(DEADLINE_S):
            while there.compacted_index <= known:
                for number in range(10):
                    await client.kv("KV/Put", pb.PutRequest(key=b"k%d" % number), user)
        await asyncio.to_thread(away.restart)
        for _ in range(10):
            await client.kv("KV/Put", pb.PutRequest(key=b"k"), user)
        revision = (await client.kv("KV/Range", pb.RangeRequest(key=b"k"), user)).header.revision
        assert "continuing from the leader's snapshot" in away.log_text
    hashes = set()
    for member in trio:
        async with raw(member) as client:
            root, user = await token(client, "root"), await token(client, "u")
            # Each member accepts exactly the writes that the user has permission for.
            await client.kv("KV/Put", pb.PutRequest(key=b"k"), user)
            code, _ = await client.refused("KV/Put", pb.PutRequest(key=b"other"), user)
            assert code is grpc.StatusCode.PERMISSION_DENIED
            answer = await client.kv("Maintenance/HashKV", pb.HashKVRequest(revision=revision), root)
            hashes.add((answer.hash, answer.compact_revision))
    assert len(hashes) == 1


async def call_auth(
    client: served_member.Client, method: str, request: Message, metadata: Metadata = ()
) -> None:
    await client.call(f"/etcdserverpb.Auth/{method}", request, pb.AuthEnableResponse, metadata)


async def token(client: served_member.Client, name: str) -> Metadata:
    """Log in and return the metadata with the token."""
    request = pb.AuthenticateRequest(name=name, password="p")
    answer = await client.call("/etcdserverpb.Auth/Authenticate", request, pb.AuthenticateResponse)
    return (("token", answer.token),)


async def test_14685_a_crash_during_defragmentation_does_not_change_the_revision(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3)
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:
        for number in range(40):
            await client.put(f"large{number}", bytes([number]) * 100_000)
        async with writing(trio.endpoints) as writers:
            for member in trio:
                await writers[0].more(10)
                defragmenting = asyncio.create_task(client.maintenance.defragment(member.client_url))
                await writers[0].more(1)
                member.kill()
                await asyncio.gather(defragmenting, return_exceptions=True)
                await asyncio.to_thread(member.restart)
        await check_kept(client, writers)
        await equal_hashes(trio)


async def test_15220_progress_never_overtakes_events_of_its_stream(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    async with raw(member) as client, writing([member.client_url], count=4) as writers:
        stream = WatchStream(client)
        await stream.create(**EVERYTHING)
        confirmed = last = reports = 0
        while reports < 200 or min(writer.count for writer in writers) <= 10:
            await stream.send(progress_request=pb.WatchProgressRequest())
            response = await stream.next()
            if response.watch_id == -1:
                reports += 1
                confirmed = response.header.revision
                assert confirmed >= last
            for event in response.events:
                assert event.kv.mod_revision > confirmed, "an event came after the report that confirmed it"
                last = event.kv.mod_revision


async def test_15271_a_watch_on_a_lagging_member_misses_nothing(cluster: MakeCluster) -> None:
    trio = cluster(3, snapshot_count="10", snapshot_catchup_entries="5")
    leader = await asyncio.to_thread(trio.leader)
    lagging = (await asyncio.to_thread(trio.followers))[0]
    others = [member for member in trio if member is not lagging]
    async with raw(lagging) as client, Client([m.client_url for m in others], timeout_s=DEADLINE_S) as writer:
        stream = WatchStream(client)
        await stream.create(**EVERYTHING)
        first = (await writer.put("before", "x")).header.revision
        seen = await events_until(stream, first)
        on_the_way = (await asyncio.to_thread(leader.status)).raftIndex + MAX_IN_FLIGHT
        lagging.pause()
        async with asyncio.timeout(DEADLINE_S):
            while leader.compacted_index <= on_the_way:
                for number in range(10):
                    last = (await writer.put(f"k{number % 5}", str(number))).header.revision
        lagging.resume()
        seen += await events_until(stream, last)
        # This watch starts before the member has caught up, at a revision that it may not have yet.
        late = WatchStream(client)
        await late.create(**EVERYTHING, start_revision=last - 3)
        assert [main for _, main, _ in await events_until(late, last)] == list(range(last - 3, last + 1))
    assert [main for _, main, _ in seen] == list(range(first, last + 1))
    assert "continuing from the leader's snapshot" in lagging.log_text, "it has caught up by its log"


async def test_17529_a_starved_stream_loses_no_events(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    async with raw(member) as client:
        stream = WatchStream(client)
        for number in range(100):
            await stream.create(b"k", b"l", watch_id=number + 1)
        value = b"v" * 2000
        # The stream is not read, and large answers use the same connection.
        for number in range(300):
            revision = (
                await client.kv("KV/Put", pb.PutRequest(key=b"k%d" % number, value=value))
            ).header.revision
            if number % 50 == 0:
                await asyncio.gather(
                    *(client.kv("KV/Range", pb.RangeRequest(**EVERYTHING)) for _ in range(5))
                )
        seen: dict[int, list[int]] = {watch_id: [] for watch_id in range(1, 101)}
        while any(not revisions or revisions[-1] < revision for revisions in seen.values()):
            response = await stream.next()
            seen[response.watch_id] += [event.kv.mod_revision for event in response.events]
    expected = list(range(revision - 299, revision + 1))
    assert [watch_id for watch_id, revisions in seen.items() if revisions != expected] == []


async def test_17780_a_crash_during_compaction_never_lowers_the_revision(cluster: MakeCluster) -> None:
    member = cluster(1)[0]
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        for round_ in range(effort(10)):
            for start in range(0, 400, 100):
                await asyncio.gather(*(client.put(f"k{n % 7}", str(n)) for n in range(start, start + 100)))
            # The last revisions are deletions, so compaction removes all records of them.
            revision = (await client.delete(everything())).header.revision
            await client.compact(revision)
            member.kill()
            await asyncio.to_thread(member.restart)
            assert (await client.range("k")).header.revision == revision, f"round {round_}"
            assert (await client.put("k", "v")).header.revision == revision + 1
            await client.delete("k")


@pytest.mark.parametrize("is_killed", [False, True], ids=["18089-running", "19179-killed"])
async def test_18089_and_19179_a_watch_from_the_compacted_deletion_sees_it(
    cluster: MakeCluster, is_killed: bool
) -> None:
    member = cluster(1)[0]
    for _ in range(effort(5)):
        async with raw(member) as client:
            for number in range(300):
                await client.kv("KV/Put", pb.PutRequest(key=b"k%d" % (number % 9), value=b"v"))
            deletion = await client.kv("KV/DeleteRange", pb.DeleteRangeRequest(key=b"k1"))
            revision = deletion.header.revision
            compaction = pb.CompactionRequest(revision=revision, physical=not is_killed)
            await client.kv("KV/Compact", compaction)
        if is_killed:
            member.kill()
            await asyncio.to_thread(member.restart)
        async with raw(member) as client:
            stream = WatchStream(client)
            await stream.create(b"k1", start_revision=revision)
            assert await events_until(stream, revision) == [(b"k1", revision, Event.DELETE)]


async def test_18667_transactions_that_read_compacted_revisions_end_alike_on_all_members(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3)
    outcomes = {True: 0, False: 0}
    async with Client(trio.endpoints, timeout_s=DEADLINE_S) as client:
        for number in range(30):
            await client.put("k", str(number))

        async def read_and_write(number: int) -> None:
            current = (await client.range("k")).header.revision
            request = pb.TxnRequest()
            request.success.add().request_put.MergeFrom(pb.PutRequest(key=b"written%d" % number))
            # Already compacted, being compacted, and not compacted. Only the second depends on timing.
            behind = (20, 12, 2)[number // 3 % 3]
            request.success.add().request_range.MergeFrom(
                pb.RangeRequest(key=b"k", revision=current - behind)
            )
            async with raw(trio[number % 3]) as direct:
                try:
                    await direct.kv("KV/Txn", request)
                except aio.AioRpcError:
                    outcomes[False] += 1
                else:
                    outcomes[True] += 1

        async def compact() -> None:
            current = (await client.range("k")).header.revision
            await asyncio.gather(client.compact(current - 10), return_exceptions=True)

        for number in range(0, 60, 6):
            await asyncio.gather(*(read_and_write(number + n) for n in range(6)), compact())
            if number == 30:
                trio[2].kill()
                await asyncio.to_thread(trio[2].restart)
        for member in trio:
            member.kill()
        await asyncio.to_thread(trio.start)
        await equal_hashes(trio)
        written = (await client.range(prefix("written"), count_only=True)).count
    assert written == outcomes[True]
    assert min(outcomes.values()) > 0, f"only one of both outcomes was tried: {outcomes}"


async def test_20221_a_watch_from_a_future_revision_gets_nothing_older(cluster: MakeCluster) -> None:
    member = cluster(1, watch_progress_notify_interval="100ms")[0]
    async with raw(member) as client:
        stream = WatchStream(client)
        now = (await client.kv("KV/Put", pb.PutRequest(key=b"k"))).header.revision
        await stream.create(b"k", start_revision=now + 5, progress_notify=True, watch_id=1)
        await stream.create(b"other", progress_notify=True, watch_id=2)
        for _ in range(8):
            revision = (await client.kv("KV/Put", pb.PutRequest(key=b"k"))).header.revision
            await stream.send(progress_request=pb.WatchProgressRequest())
            # The progress of the other watch shows that time has passed.
            if revision < now + 5:
                response = await stream.next()
                assert (response.watch_id, list(response.events)) == (2, [])
        seen: list[int] = []
        while not seen or seen[-1] < revision:
            response = await stream.next()
            seen += [event.kv.mod_revision for event in response.events]
            assert response.watch_id == 2 or response.header.revision >= now + 5
    assert seen == [now + 5, now + 6, now + 7, now + 8]


@pytest.mark.impatient
async def test_20418_and_21378_a_leader_that_was_frozen_returns_no_stale_data(cluster: MakeCluster) -> None:
    trio = cluster(3)
    read = 0
    for round_ in range(3):
        old = await asyncio.to_thread(trio.leader)
        others = [member.client_url for member in trio if member is not old]
        async with raw(old) as direct, Client(others, timeout_s=DEADLINE_S) as client:
            # Reads are in flight when the leader is frozen, and answers when it continues.
            early = [asyncio.create_task(direct.kv("KV/Range", pb.RangeRequest(key=b"k"))) for _ in range(20)]
            old.pause()
            late = [asyncio.create_task(direct.kv("KV/Range", pb.RangeRequest(key=b"k"))) for _ in range(20)]
            revision = (await client.put("k", str(round_))).header.revision
            after = [asyncio.create_task(direct.kv("KV/Range", pb.RangeRequest(key=b"k"))) for _ in range(20)]
            old.resume()
            answers = await asyncio.gather(*after, return_exceptions=True)
            await asyncio.gather(*early, *late, return_exceptions=True)
        for answer in answers:
            if isinstance(answer, pb.RangeResponse):
                assert answer.kvs[0].mod_revision == revision
                read += 1
    assert read > 0


async def test_21694_a_learner_with_new_peer_urls_is_still_a_learner(cluster: MakeCluster) -> None:
    trio = cluster(3)
    async with raw(trio[0]) as client:
        added: list[int] = []

        async def add() -> bool:
            # A quorum has to be connected for five seconds before.
            request = pb.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True)
            with contextlib.suppress(aio.AioRpcError):
                added.append((await client.kv("Cluster/MemberAdd", request)).member.ID)
            return bool(added)

        await until(add, what="a learner can be added")
        request = pb.MemberUpdateRequest(ID=added[0], peerURLs=["http://127.0.0.1:2"])
        await client.kv("Cluster/MemberUpdate", request)
    for member in trio:
        async with raw(member) as client:
            listed = await client.kv("Cluster/MemberList", pb.MemberListRequest(linearizable=True))
            [learner] = [each for each in listed.members if added[0] == each.ID]
            assert (learner.isLearner, list(learner.peerURLs)) == (True, ["http://127.0.0.1:2"])


@pytest.mark.impatient
async def test_15247_a_leader_that_was_frozen_revokes_no_lease_of_the_next_leader(
    cluster: MakeCluster,
) -> None:
    trio = cluster(3)
    old = await asyncio.to_thread(trio.leader)
    others = [member.client_url for member in trio if member is not old]
    async with Client(others, timeout_s=DEADLINE_S) as client:
        lease_id = (await client.lease.grant(3)).ID
        await client.put("k", "v", lease_id=lease_id)
        old.pause()
        begun_s = asyncio.get_running_loop().time()
        # By the clock of the frozen leader, the lease expires.
        while asyncio.get_running_loop().time() < begun_s + 5.0:
            assert (await client.lease.keep_alive_once(lease_id)).TTL == 3
            await asyncio.sleep(0.05)
        old.resume()
        revision = (await client.put("other", "v")).header.revision
        await until(lambda: old.status().header.revision >= revision, what="the old leader follows")
        assert (await client.lease.keep_alive_once(lease_id)).TTL == 3
        assert await client.get("k") is not None
        await equal_hashes(trio)
