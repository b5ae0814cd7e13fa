"""A move in which the source, the follower or the switch fails."""

import asyncio
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from grpc import StatusCode, aio
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvclient.errors import CompactedError, KvClientError
from kvclient.keys import everything
from kvclient.methods import ALARM
from kvclient.tokens import Credentials
from kvclient.txn import op_put
from kvnode.apply.changes import Change, Kind, encode_events
from kvnode.mvcc.revision import REVISION_MARGIN
from kvnode.pb.follow_pb2 import FollowRequest, FollowState, RelayRequest
from kvnode.pb.kv_pb2 import Event, KeyValue
from kvnode.pb.rpc_pb2 import AlarmRequest, AlarmType
from kvtest.following import caught_up, contents, eventually, following, last_steps
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtools.migrate.fence import Fence
from kvtools.migrate.follower import Follower

Start = Callable[..., ClusterProcesses]
Connect = Callable[..., Client]

pytestmark = [pytest.mark.outside, pytest.mark.slow]
SOURCES = ["etcd", "kvnode", pytest.param("etcd37", marks=pytest.mark.nightly)]


@pytest.mark.parametrize("kind", SOURCES)
async def test_a_new_follower_catches_up_even_if_the_source_has_compacted(
    start: Start, connect: Connect, kind: str
) -> None:
    old, new = start(kind, max_txn_ops="500"), start()
    source, target = connect(old), connect(new)
    lease = (await source.lease.grant(600)).ID
    for key in ("kept", "changed", "deleted", "missed"):
        await source.put(key, "1", lease_id=lease if key == "deleted" else 0)
    async with following(connect(old), connect(new)):
        pass
    await source.delete("missed")
    await source.txn([], [op_put(f"more than the cluster's --max-txn-ops/{n}", "") for n in range(300)])
    async with following(connect(old), connect(new)):
        assert await contents(target) == await contents(source)

    # Only a kvcluster can prove its history after a compaction.
    given_up = 0 if kind == "kvnode" else (await control.status(target)).header.revision
    async with target.watch(everything()) as watcher:
        await source.lease.revoke(lease)
        await source.put("changed", "2", lease_id=(await source.lease.grant(700)).ID)
        await source.compact((await source.put("new", "1")).header.revision, is_physical=True)
        await source.put("after", "1")
        async with following(connect(old), connect(new), replaces_at=given_up):
            assert await contents(target) == await contents(source)
            with pytest.raises(CompactedError):
                await anext(watcher)

            # The cluster is compacted with its source, so it doesn't grow without end.
            await source.compact((await source.put("last", "1")).header.revision, is_physical=True)

            async def is_equal() -> bool:
                return await contents(target) == await contents(source)

            await eventually(is_equal, "the cluster is compacted")
            assert (await control.switch(target)).phase == FollowState.SWITCHED


@pytest.mark.parametrize("later_writes", [0, pytest.param(5, marks=pytest.mark.nightly)])
async def test_the_follower_gives_up_if_the_source_was_restored(
    start: Start, connect: Connect, tmp_path: Path, later_writes: int
) -> None:
    old, new = start("etcd"), start(max_feature_level="2")  # Its forced switch keeps the history.
    source, target = connect(old), connect(new)
    await source.put("key", "saved")
    old.stop()
    shutil.copytree(old[0].data_dir, tmp_path / "copy")
    await asyncio.to_thread(old.start)
    await connect(old).put("key", "lost")
    async with following(connect(old), connect(new)):
        before = await contents(target)
    old.stop()
    old[0].wipe()
    (tmp_path / "copy").rename(old[0].data_dir)
    await asyncio.to_thread(old.start)
    source = connect(old)
    for _ in range(later_writes):
        await source.put("key", "other")

    with pytest.raises(FollowError, match="recreated or restored"):
        await Follower(source, connect(new)).run()
    assert "the replicator has given up" in (await control.status(target)).problem
    await source.put("the source", "goes on")
    await control.force_switch(target)
    assert await contents(target) == before


async def test_a_refused_switch_leaves_the_source_in_charge(start: Start, connect: Connect) -> None:
    old, new = start("etcd"), start()
    source, target = connect(old), connect(new)
    await source.put("key", "1")
    async with following(connect(old), connect(new), max_pause_s=0.0):
        with pytest.raises(FollowError, match="--max-pause"):
            await control.switch(target)
        await target.put("key", "2")

    # The copy of one revision goes wrong.
    steps = await last_steps(target)
    revision = (await source.put("other", "right")).header.revision
    wrong = KeyValue(key=b"other", value=b"wrong", create_revision=revision, mod_revision=revision, version=1)
    change = Change(Kind.EVENTS, revision, 0, encode_events([Event(kv=wrong)]))
    await steps.send(FollowRequest(step=FollowRequest.CHANGES, data=change.encode()))
    # The next follower finds the same keys, and only the hashes show the difference.
    revision = (await source.delete("other")).header.revision
    deletion = Event(type=Event.DELETE, kv=KeyValue(key=b"other", mod_revision=revision))
    change = Change(Kind.EVENTS, revision, 0, encode_events([deletion]))
    await steps.send(FollowRequest(step=FollowRequest.CHANGES, data=change.encode()))
    async with following(connect(old), connect(new)):
        with pytest.raises(FollowError, match="the hashes differ"):
            await control.switch(target)
        await source.put("key", "3")

        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=AlarmType.CORRUPT)
        await source.call(ALARM, alarm)
        with pytest.raises(FollowError, match="the source has a CORRUPT alarm"):
            await control.switch(target, skips_hash=True)
        (raised,) = (await source.maintenance.alarms()).alarms
        await source.maintenance.disarm(raised)
        await control.switch(target, skips_hash=True)


async def test_a_switch_is_refused_if_the_source_still_takes_writes(start: Start, connect: Connect) -> None:
    old, new = start("etcd"), start()
    target = connect(new)

    class Disarming(Client):
        """A client of a source whose alarms somebody disarms at once."""

        async def call(self, method, request, **options):  # type: ignore[no-untyped-def]
            response = await super().call(method, request, **options)
            if method is ALARM and request.action == AlarmRequest.ACTIVATE:
                await self.maintenance.disarm(response.alarms[0])
            return response

    async with Disarming(old.endpoints, timeout_s=DEADLINE_S) as source, following(source, connect(new)):
        with pytest.raises(FollowError, match="the source still takes writes"):
            await control.switch(target)
        revision = (await target.put("key", "1")).header.revision
        assert (await source.get("key")).mod_revision == revision


async def test_a_switch_is_refused_if_another_cluster_takes_the_writes(
    start: Start, connect: Connect
) -> None:
    first, second, third = start("etcd"), start(), start()

    class Racing(Client):
        """A client of a source that another follower stops at the same moment."""

        async def call(self, method, request, **options):  # type: ignore[no-untyped-def]
            if method is ALARM and request.action == AlarmRequest.ACTIVATE:
                other = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm=AlarmType.CORRUPT)
                await super().call(ALARM, other)
            return await super().call(method, request, **options)

    async with Racing(first.endpoints, timeout_s=DEADLINE_S) as source, following(source, connect(second)):
        async with following(connect(second), connect(third)):
            with pytest.raises(FollowError, match="the source itself follows"):
                await control.switch(connect(third))
        with pytest.raises(FollowError, match="another cluster has taken over"):
            await control.switch(connect(second))
        assert [alarm.memberID for alarm in (await source.maintenance.alarms()).alarms] == [1]


@pytest.mark.parametrize("kind", SOURCES)
async def test_the_next_follower_undoes_or_finishes_a_switch(
    start: Start, connect: Connect, kind: str
) -> None:
    old, new = start(kind), start()
    source, target = connect(old), connect(new)

    async def stop_in_a_switch() -> int:
        async with following(connect(old), connect(new)):
            pass
        steps = await last_steps(target)
        await source.put("not copied yet", "1")
        switch_id = await control.ask_switch(target)
        await steps.send(FollowRequest(step=FollowRequest.FENCE, switch_id=switch_id))
        await Fence(source, switch_id).put_up("the new cluster")
        return switch_id

    refusal = FollowRequest(step=FollowRequest.REFUSE_SWITCH, switch_id=await stop_in_a_switch())
    await control.step(target, refusal)
    await stop_in_a_switch()  # its put shows that the source takes writes again
    state = await Follower(connect(old), connect(new), max_pause_s=90.0).run()
    assert state.switched_revision == 3
    assert (await target.get("not copied yet")).version == 2
    with pytest.raises(KvClientError, match="was switched to" if kind == "kvnode" else "corrupt cluster"):
        await source.put("late", "1")


@pytest.mark.nightly
async def test_a_standby_says_that_its_source_is_gone_and_takes_over(start: Start, connect: Connect) -> None:
    old, new = start(), start()
    source, target = connect(old), connect(new)
    async with following(connect(old), connect(new), passes_on=False) as follower:
        await source.put("key", "1", lease_id=(await source.lease.grant(600)).ID)
        await caught_up(source, target)
        before = await contents(source)
        old.stop()

        async def lags() -> bool:
            return (await control.status(target)).lag_s > 1

        await eventually(lags, "the lag grows")
        assert (await target.get("key")).value == b"1"
        state = await control.force_switch(target)
        skipped_to = state.switched_revision + REVISION_MARGIN
        after = before | {"revision": skipped_to, "hash": (before["hash"][0], skipped_to)}
        assert await contents(target) == after
        assert (await target.put("key", "2")).header.revision == skipped_to + 1
        assert (await follower).was_forced


@pytest.mark.nightly
async def test_following_goes_on_if_a_member_of_the_source_falls_silent(
    start: Start, connect: Connect
) -> None:
    old, new = start("etcd", size=3), start()
    target = connect(new)
    async with Client(old.endpoints, timeout_s=5.0) as source, following(source, connect(new)):
        old[0].pause()
        await eventually(lambda: target.put("key", "1"), "a write passes")
        assert await contents(target) == await contents(connect(old[1]))


async def test_the_status_says_why_the_first_follower_cannot_begin(start: Start, connect: Connect) -> None:
    target = connect(new := start())

    async def tells() -> bool:
        return "the replicator can't continue" in (await control.status(target)).problem

    async with Client(f"http://127.0.0.1:{free_port()}", timeout_s=0.1) as source:
        running = asyncio.create_task(Follower(source, connect(new)).run())
        try:
            await eventually(tells, "the status has the problem")
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)


async def test_an_open_relay_ends_without_the_role_root(start: Start, connect: Connect) -> None:
    new = start(bcrypt_cost="4")
    root = connect(new, credentials=Credentials("root", "secret"))
    for name in ("root", "ann"):
        await root.auth.add_user(name, "secret")
        await root.auth.grant_role(name, "root")
    await root.auth.enable()
    token = await connect(new, credentials=Credentials("ann", "secret"))._connections.tokens.current()
    async with aio.insecure_channel(new[0].client_url.removeprefix("http://")) as channel:
        relay = channel.stream_stream("/kvcluster.Follow/Relay", RelayRequest.SerializeToString)
        call = relay(metadata=(("token", token),))

        async def is_heard() -> bool:
            await call.write(RelayRequest(follower=1, problem="heard"))
            return (await control.status(root)).problem == "heard"

        await eventually(is_heard, "the member takes the report")
        await root.auth.revoke_role("ann", "root")
        with suppress(aio.AioRpcError, asyncio.InvalidStateError):
            await call.write(RelayRequest(is_leaving=True))
        assert await call.code() is not StatusCode.OK
