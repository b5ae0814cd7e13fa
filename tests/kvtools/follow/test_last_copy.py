"""A standby keeps its copy whatever becomes of the source, and knows how old it is."""

import asyncio
import json
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError, OtherSourceError
from kvclient.errors import KvClientError
from kvclient.keys import everything
from kvclient.methods import ROLE_LIST, TXN
from kvnode.pb.follow_pb2 import FollowRequest, FollowState
from kvnode.pb.rpc_pb2 import AuthRoleListRequest, TxnRequest
from kvnode.server.memory.plan import plan_for
from kvtest.following import contents, eventually, following, kvctl, last_steps
from kvtest.memory_limit import on_small_machine
from kvtest.processes import ClusterProcesses, server_command
from kvtest.waiting import DEADLINE_S
from kvtools.migrate.follower import Follower

Start = Callable[..., ClusterProcesses]
Connect = Callable[..., Client]

pytestmark = [pytest.mark.outside, pytest.mark.slow]


async def restart(cluster: ClusterProcesses, *, wipes: bool = False) -> None:
    await asyncio.to_thread(cluster.stop)
    if wipes:
        cluster[0].wipe()
    await asyncio.to_thread(cluster.start)


async def write_and_compact(client: Client, *keys: str, value: bytes = b"") -> None:
    revisions = [(await client.put(key, value)).header.revision for key in keys]
    await client.compact(revisions[-1], is_physical=True)


async def die_after(step: str, source: Client, new: ClusterProcesses) -> None:
    """Run a follower until it has taken the step with this name once."""

    class Dying(Client):
        async def call(self, method, request, **options):  # type: ignore[no-untyped-def]
            response = await super().call(method, request, **options)
            if isinstance(request, FollowRequest) and FollowRequest.Step.Name(request.step) == step:
                raise RuntimeError("the follower dies")
            return response

    async with Dying(new.endpoints, timeout_s=DEADLINE_S) as dying:
        with pytest.raises(RuntimeError, match="dies"):
            await Follower(source, dying).run()


async def keys_of(client: Client) -> list[bytes]:
    return [pair.key for pair in (await client.range(everything(), is_serializable=True)).kvs]


@pytest.mark.parametrize("kind", ["kvnode", "etcd"])
async def test_only_a_person_gives_up_the_copy_of_a_wiped_source(
    start: Start, connect: Connect, kind: str
) -> None:
    old, new = start(kind), start()
    source, target = connect(old), connect(new)
    await source.put("order", "1")
    async with following(source, target) as follower:
        await restart(old, wipes=True)
        with suppress(KvClientError):
            await target.put("passed on", "1", timeout_s=1)
        with pytest.raises(OtherSourceError):
            await follower
    assert await keys_of(source) == []

    await write_and_compact(source, *["beat"] * 5)
    await restart(new)
    for other_revision in (0, 3):
        with pytest.raises(FollowError, match="The copy is kept"):
            await Follower(source, target, replaces_at=other_revision).run()
    with pytest.raises(FollowError, match="The copy is kept"):
        await last_steps(target)  # without giving the copy up
    assert await keys_of(target) == [b"order"]

    async with following(source, target, replaces_at=2):
        assert await contents(target) == await contents(source)
    async with following(source, target):
        assert not control.has_verdict((await control.status(target)).state)


async def test_two_histories_are_not_mixed_even_on_a_persons_word(start: Start, connect: Connect) -> None:
    old, new = start("etcd"), start()
    source, target = connect(old), connect(new)
    await source.put("order", "1")
    async with following(source, target):
        pass
    await restart(old, wipes=True)
    await write_and_compact(source, "at the revision of the order", "b", "c")
    with pytest.raises(OtherSourceError, match=r"can no longer be compared.*--replace-copy-at=2"):
        await Follower(source, target).run()
    with pytest.raises(OtherSourceError, match=r"differ from the copy's.*start with a new cluster"):
        await Follower(source, target, replaces_at=2).run()
    assert await keys_of(target) == [b"order"]


async def test_users_are_read_again_after_the_sources_disk_went_back(
    start: Start, connect: Connect, tmp_path: Path
) -> None:
    old = start("etcd")
    source, target = connect(old), connect(start())
    old.stop()
    shutil.copytree(old[0].data_dir, tmp_path / "saved")
    for role in ("lost", "present"):
        await asyncio.to_thread(old.start)
        await source.auth.add_role(role)
        async with following(source, target):
            assert list((await target.call(ROLE_LIST, AuthRoleListRequest())).roles) == [role]
        old.stop()
        old[0].wipe()
        shutil.copytree(tmp_path / "saved", old[0].data_dir)


@pytest.mark.parametrize(("last", "left"), [("STAGE", [b"old"]), ("UNSTAGE", [b"a", b"b", b"c"])])
async def test_an_interrupted_refill_leaves_a_whole_copy(
    start: Start, connect: Connect, last: str, left: list[bytes]
) -> None:
    old, new = start(), start()
    source, target = connect(old), connect(new)
    await source.put("old", "1")
    async with following(source, target):
        pass
    await source.delete("old")
    await write_and_compact(source, "a", "b", "c", value=bytes(500_000))
    await die_after(last, source, new)
    old.stop()
    await restart(new)
    state = await control.force_switch(target)
    assert (state.phase, state.staged_steps, await keys_of(target)) == (FollowState.SWITCHED, 0, left)


async def test_an_interrupted_first_fill_goes_on_only_with_the_same_history(
    start: Start, connect: Connect
) -> None:
    old, first, second = start("etcd"), start(), start()
    source = connect(old)
    await write_and_compact(source, "a", "b", value=bytes(300_000))
    for new in (first, second):
        await die_after("FILL", source, new)
    async with following(source, target := connect(first)):
        assert await contents(target) == await contents(source)
    assert (await control.force_switch(target)).was_forced
    await restart(old, wipes=True)
    await write_and_compact(source, "x", "y")
    await die_after("END_FILL", source, second)
    with pytest.raises(FollowError, match="no replicator has verified"):
        await control.force_switch(connect(second))
    with pytest.raises(OtherSourceError, match="differs from the copy's"):
        await Follower(source, connect(second)).run()
    with pytest.raises(FollowError, match="data is incomplete"):
        await control.force_switch(connect(second))


@pytest.mark.parametrize("is_same", [True, False])
async def test_a_doubt_that_was_stored_below_level_2_still_counts(
    start: Start, connect: Connect, is_same: bool
) -> None:
    old = start("level-1")
    source, target = connect(old), connect(start())
    await source.put("order", "1")
    async with following(source, target):
        pass
    state = (await control.status(target)).state
    attach = FollowState(source_id=state.source_id, follower=1, attempt=control.UNCHECKED + 1)
    await control.step(target, FollowRequest(step=FollowRequest.ATTACH, attempt=state.attempt, attach=attach))
    with pytest.raises(FollowError, match="no replicator has verified"):
        await control.force_switch(target)
    if is_same:
        async with following(source, target):
            pass
        assert (await control.force_switch(target)).was_forced
    else:
        await restart(old, wipes=True)
        await source.put("other", "1")
        with pytest.raises(OtherSourceError, match="the copy is unusable"):
            await Follower(source, target).run()


async def test_a_cluster_below_level_2_follows_once_it_does_as_told(start: Start, connect: Connect) -> None:
    source, new = connect(start()), start("level-1", feature_level_delay="0s")
    target = connect(new)
    await source.put("order", "1")
    with pytest.raises(FollowError, match=r"needs feature level 2.*Remove a lower --max-feature-level"):
        await Follower(source, target).run()
    assert (await control.status(target)).state.phase == FollowState.NONE

    async def has_level() -> bool:
        return (await control.status(target)).has_level_2

    del new[0].flags["max-feature-level"]
    await restart(new)
    await eventually(has_level, "the members raise the level")
    async with following(source, target):
        assert await keys_of(target) == [b"order"]


@pytest.mark.nightly
async def test_a_standby_waits_for_more_memory(start: Start, connect: Connect) -> None:
    source, standby = connect(start()), start()
    standby.members[0].command = on_small_machine(128 << 20)
    await restart(standby)

    async def has_caught_up() -> bool:
        return (await control.status(target)).header.revision == revision

    async def tells() -> bool:
        return "doesn't fit into memory" in (await control.status(target)).problem

    async with following(source, target := connect(standby)):
        for _ in range(plan_for(128 << 20).capacity // (100 * 4000) + 1):
            puts = [{"request_put": {"key": os.urandom(4000)}} for _ in range(100)]
            revision = (await source.call(TXN, TxnRequest(success=puts))).header.revision
        await eventually(tells, "the status names the memory")
        assert not await has_caught_up()
        standby.members[0].command = server_command()
        await restart(standby)
        await eventually(has_caught_up, "the standby follows again")


async def test_a_refill_that_exceeds_the_quota_never_begins(start: Start, connect: Connect) -> None:
    source, target = connect(start()), connect(start(quota_backend_bytes="2000000"))
    await source.put("old", "1")
    async with following(source, target):
        pass
    await write_and_compact(source, *"abc", value=bytes(1_000_000))

    async def tells() -> bool:
        return "doesn't fit into the quota" in (await control.status(target)).problem

    follower = asyncio.create_task(Follower(source, target).run())
    await eventually(tells, "the status names the quota")
    await control.force_switch(target)
    await follower
    assert await keys_of(target) == [b"old"]


async def test_a_restart_does_not_make_the_copy_look_fresh(start: Start, connect: Connect) -> None:
    old, new = start(), start()
    target = connect(new)

    async def has_noted() -> bool:
        return (await control.status(target)).state.synced_ms > 0

    async with following(connect(old), target):
        await eventually(has_noted, "the cluster stores when it was up to date")
    await last_steps(target)
    lost_s = time.time()
    await restart(new)
    age_s = time.time() - lost_s
    found = await control.status(target)
    assert found.lag_s >= age_s
    shown = json.loads((await kvctl(new, "migrate", "switch", "--force", "-w", "json")).stdout)
    assert (shown["was_forced"], shown["is_lag_known"]) == (True, True)
    assert shown["lag_s"] >= found.lag_s
