"""Locks as clients see them: one owner at a time, in the order of the calls, and no key is left behind."""

import asyncio
import gc
import tracemalloc
from collections.abc import Awaitable
from typing import Any
from unittest.mock import Mock

import grpc
import pytest
from grpc import aio
from kvnode.api.services.concurrency import contenders as contenders_module
from kvnode.api.services.concurrency.contenders import Contenders
from kvnode.apply.commands import CommandKind, encode_command
from kvnode.base.scheduler import MIN_S
from kvnode.mvcc.watch import WatchHub
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.lock_pb2 import LockRequest, LockResponse, UnlockRequest, UnlockResponse
from kvnode.raft.types import EntryKind
from kvnode.server.errors import RequestTimeoutError
from kvnode.server.memory.client_budget import MemoryBudgetError
from kvtest.members.local_member import LocalMember
from kvtest.members.scheduling import count_time_by_looks
from kvtest.members.secured_member import secured
from kvtest.members.served_member import Client, ServedMember, serve
from kvtest.members.shifted import up
from kvtest.waiting import DEADLINE_S, until

LOCK = "/v3lockpb.Lock/Lock"
UNLOCK = "/v3lockpb.Lock/Unlock"
EXPIRED = (grpc.StatusCode.UNKNOWN, "mutex: session is expired")


async def grant(served: ServedMember, *lease_ids: int, ttl_s: int = 60) -> None:
    for lease_id in lease_ids:
        await served.client.kv("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl_s, ID=lease_id))


async def revoke(served: ServedMember, lease_id: int) -> None:
    await served.client.kv("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id))


async def lock(served: ServedMember, name: bytes, lease_id: int = 0) -> LockResponse:
    return await served.client.call(LOCK, LockRequest(name=name, lease=lease_id), LockResponse)


async def unlock(served: ServedMember, key: bytes) -> UnlockResponse:
    return await served.client.call(UNLOCK, UnlockRequest(key=key), UnlockResponse)


def begin(served: ServedMember, name: bytes, lease_id: int) -> Any:
    """Start a call that may wait and can be cancelled."""
    return served.client.method(LOCK)(LockRequest(name=name, lease=lease_id).SerializeToString())


async def queue(served: ServedMember, name: bytes, lease_id: int) -> Any:
    """Start a call and return when it is in the queue."""
    call = begin(served, name, lease_id)
    await until(lambda: has_key(served, name + b"/%x" % lease_id))
    return call


def has_key(served: ServedMember, key: bytes) -> bool:
    return served.member.applier.store.index.latest(key) != 0


async def key_of(call: Awaitable[bytes]) -> bytes:
    async with asyncio.timeout(DEADLINE_S):
        return LockResponse.FromString(await call).key


async def failure(call: Awaitable[bytes]) -> tuple[grpc.StatusCode, str | None]:
    with pytest.raises(aio.AioRpcError) as raised:
        async with asyncio.timeout(DEADLINE_S):
            await call
    return raised.value.code(), raised.value.details()


async def refused(served: ServedMember, path: str, request: Any) -> tuple[grpc.StatusCode, str | None]:
    return await failure(served.client.method(path)(request.SerializeToString()))


async def test_the_key_is_the_name_and_the_lease_in_hexadecimal(served: ServedMember) -> None:
    await grant(served, 0xABC)
    response = await lock(served, b"n", 0xABC)
    assert response.key == b"n/abc"
    assert (response.header.revision, response.header.raft_term) == (2, 2)
    found = await served.client.kv("KV/Range", pb.RangeRequest(key=b"n/abc"))
    assert (found.kvs[0].lease, found.kvs[0].value) == (0xABC, b"")


async def test_without_a_lease_the_server_grants_one_for_a_minute(served: ServedMember) -> None:
    response = await lock(served, b"n")
    lease_id = int(response.key.removeprefix(b"n/"), 16)
    life = await served.client.kv("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=lease_id))
    assert life.grantedTTL == 60


async def test_locking_again_with_the_same_lease_keeps_the_lock(served: ServedMember) -> None:
    await grant(served, 1, 2)
    first = await lock(served, b"n", 1)
    again = await lock(served, b"n", 1)
    assert (again.key, again.header.revision) == (first.key, first.header.revision)
    waiting = await queue(served, b"n", 2)
    assert (await lock(served, b"n", 1)).key == first.key
    assert not waiting.done()
    waiting.cancel()


async def test_a_queue_needs_no_memory_for_events(served: ServedMember) -> None:
    await grant(served, 1, 2, 3, 4)
    await lock(served, b"n", 1)
    lost, first, second = [await queue(served, b"n", lease_id) for lease_id in (2, 3, 4)]
    hub = served.member.hub
    await until(lambda: hub.count_watchers(b"n/1") == 1)
    hub.encoded_limit_bytes = 0
    await served.client.kv("KV/DeleteRange", pb.DeleteRangeRequest(key=b"n/1", range_end=b"n/3"))
    assert await failure(lost) == EXPIRED
    held = await key_of(first)
    assert (len(hub), second.done()) == (1, False)
    await unlock(served, held)
    assert await key_of(second) == b"n/4"


async def test_waiters_get_the_lock_in_the_order_in_which_they_asked(served: ServedMember) -> None:
    await grant(served, 9, 3, 5, 1)
    held = (await lock(served, b"n", 9)).key
    waiting = [await queue(served, b"n", lease_id) for lease_id in (3, 5, 1)]
    for call, expected in zip(waiting, (b"n/3", b"n/5", b"n/1"), strict=True):
        assert not call.done()
        await unlock(served, held)
        held = await key_of(call)
        assert held == expected


async def test_unlocking_returns_the_revision_even_without_such_a_key(served: ServedMember) -> None:
    await grant(served, 1)
    await lock(served, b"n", 1)
    assert (await unlock(served, b"nothing")).header.revision == 2
    assert (await unlock(served, b"n/1")).header.revision == 3


async def test_a_waiter_that_leaves_the_queue_wakes_no_other(served: ServedMember) -> None:
    await grant(served, 1, 2, 3)
    await lock(served, b"n", 1)
    middle = await queue(served, b"n", 2)
    last = await queue(served, b"n", 3)
    middle.cancel()
    await until(lambda: not has_key(served, b"n/2"))
    assert not last.done()
    await unlock(served, b"n/1")
    assert await key_of(last) == b"n/3"


@pytest.mark.parametrize("gives_up_by", ["cancelling", "deadline", "hanging-up"])
async def test_a_waiter_that_gives_up_leaves_no_key(served: ServedMember, gives_up_by: str) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    client = Client(f"127.0.0.1:{served.port}")
    try:
        request = LockRequest(name=b"n", lease=2).SerializeToString()
        # On a busy machine, a short deadline may pass before the key is seen.
        for timeout_s in (0.3, 3, 30):
            waiting = client.method(LOCK)(request, timeout=timeout_s if gives_up_by == "deadline" else None)
            await until(lambda call=waiting: has_key(served, b"n/2") or call.done())
            if has_key(served, b"n/2"):
                break
        assert has_key(served, b"n/2")
        if gives_up_by == "cancelling":
            waiting.cancel()
        elif gives_up_by == "hanging-up":
            await client.channel.close()
        await until(lambda: not has_key(served, b"n/2"))
        assert has_key(served, b"n/1")
    finally:
        await client.channel.close()


async def test_a_call_that_is_cancelled_while_its_key_is_written_leaves_no_key() -> None:
    member = _SlowMember()
    async with serve(member) as served:
        await grant(served, 1)
        member.holds_writes = True
        call = begin(served, b"n", 1)
        await until(lambda: len(member.held_writes) == 1)
        call.cancel()
        await until(lambda: served.server.stats.methods[LOCK].handled[1] == 1)
        member.release_writes()
        await until(lambda: member.applier.store.current_revision == up(3))
        assert not has_key(served, b"n/1")


async def test_an_owner_whose_second_call_is_cancelled_early_stays_owner() -> None:
    member = _SlowMember()
    async with serve(member) as served:
        await grant(served, 1)
        await lock(served, b"n", 1)
        member.holds_writes = True
        call = begin(served, b"n", 1)
        await until(lambda: len(member.held_writes) == 1)
        call.cancel()
        await until(lambda: served.server.stats.methods[LOCK].handled[1] == 1)
        member.release_writes()
        await served.put(b"after")
        assert has_key(served, b"n/1")


@pytest.mark.parametrize("ends_by", ["revocation", "expiry"])
async def test_a_lease_that_ends_gives_the_lock_to_the_next(served: ServedMember, ends_by: str) -> None:
    await grant(served, 1, ttl_s=5)
    await grant(served, 2, ttl_s=600)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    if ends_by == "revocation":
        await revoke(served, 1)
    else:
        lessor = served.member.applier.lessor
        assert lessor.expired(0.0, 1) == []  # starts the clocks of both leases
        served.member.expire_leases(10.0)
    assert await key_of(waiting) == b"n/2"


async def test_a_waiter_whose_own_lease_ends_fails_at_once(served: ServedMember) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    await revoke(served, 2)
    assert await failure(waiting) == EXPIRED
    assert has_key(served, b"n/1")


async def test_a_waiter_whose_key_is_deleted_with_the_owners_gets_no_lock(served: ServedMember) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    # Both keys are deleted in one revision or one turn of the event loop, so the second never gets the lock.
    await served.delete(b"n/", b"n0")
    assert await failure(waiting) == EXPIRED


@pytest.mark.parametrize("lease_id", [999, -5])
async def test_an_unknown_lease_locks_nothing(served: ServedMember, lease_id: int) -> None:
    assert await refused(served, LOCK, LockRequest(name=b"n", lease=lease_id)) == (
        grpc.StatusCode.UNKNOWN,
        "etcdserver: requested lease not found",
    )
    assert len(served.member.applier.store.index) == 0


async def test_a_name_that_is_too_long_is_refused(served: ServedMember) -> None:
    await grant(served, 1)
    assert await refused(served, LOCK, LockRequest(name=b"n" * 1_600_000, lease=1)) == (
        grpc.StatusCode.UNKNOWN,
        "etcdserver: request is too large",
    )


async def test_a_learner_locks_nothing(served: ServedMember) -> None:
    served.member.state.is_learner = True
    assert await refused(served, LOCK, LockRequest(name=b"n")) == (
        grpc.StatusCode.FAILED_PRECONDITION,
        "etcdserver: rpc not supported for learner",
    )


async def test_a_stopping_member_fails_waiting_calls_and_removes_their_keys(served: ServedMember) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    served.services.close()
    stopped = (grpc.StatusCode.UNAVAILABLE, "etcdserver: server stopped")
    assert await failure(waiting) == stopped
    await until(lambda: not has_key(served, b"n/2"))
    assert await refused(served, LOCK, LockRequest(name=b"n", lease=2)) == stopped


async def test_waiting_continues_when_the_leader_changes(served: ServedMember) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    served.member.set_leader(0)
    served.member.set_leader(0xB2)
    await unlock(served, b"n/1")
    assert await key_of(waiting) == b"n/2"


async def test_a_lock_that_can_not_be_confirmed_is_released(served: ServedMember) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    served.member.holds_reads = True
    await unlock(served, b"n/1")
    await until(lambda: bool(served.member._held))
    # The waiting read fails, but the key can still be removed.
    served.member.failure = RequestTimeoutError()
    released = asyncio.ensure_future(waiting)
    served.member.release()
    served.member.failure = None
    assert await failure(released) == (grpc.StatusCode.UNKNOWN, "etcdserver: request timed out")
    await until(lambda: not has_key(served, b"n/2"))


async def test_with_hasleader_a_member_without_one_refuses(served: ServedMember) -> None:
    served.member.set_leader(0)
    call = served.client.method(LOCK)(
        LockRequest(name=b"n").SerializeToString(), metadata=(("hasleader", "true"),)
    )
    assert await failure(call) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")


async def test_a_waiter_that_gives_up_leaves_no_key_even_if_its_user_was_deleted() -> None:
    async with secured() as site:
        served = site.served
        await site.by("both", "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60))
        await site.by("both", "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=2, TTL=60))
        metadata = await site.as_user("both")
        method = served.client.method(LOCK)
        await method(LockRequest(name=b"rl", lease=1).SerializeToString(), metadata=metadata)
        waiting = method(LockRequest(name=b"rl", lease=2).SerializeToString(), metadata=metadata)
        await until(lambda: has_key(served, b"rl/2"))
        await site.administer("UserDelete", pb.AuthUserDeleteRequest(name="both"))
        waiting.cancel()
        await until(lambda: not has_key(served, b"rl/2"))


async def test_a_user_who_lost_the_permission_while_waiting_gets_no_lock() -> None:
    async with secured() as site:
        served = site.served
        for lease_id in (1, 2):
            await site.by("both", "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease_id, TTL=60))
        metadata = await site.as_user("both")
        method = served.client.method(LOCK)
        await method(LockRequest(name=b"rl", lease=1).SerializeToString(), metadata=metadata)
        waiting = method(LockRequest(name=b"rl", lease=2).SerializeToString(), metadata=metadata)
        await until(lambda: has_key(served, b"rl/2"))
        await site.administer("UserRevokeRole", pb.AuthUserRevokeRoleRequest(name="both", role="both"))
        await site.by("root", "KV/DeleteRange", pb.DeleteRangeRequest(key=b"rl/1"))
        code, message = await failure(waiting)
        assert code is grpc.StatusCode.UNKNOWN
        assert message in ("etcdserver: permission denied", "etcdserver: invalid auth token")
        await until(lambda: not has_key(served, b"rl/2"))


@pytest.mark.costly
async def test_five_hundred_waiters_share_one_watch_and_are_served_in_order(served: ServedMember) -> None:
    count = 500
    await grant(served, *range(1, count + 2))
    await lock(served, b"n", 1)
    calls = [await queue(served, b"n", lease_id) for lease_id in range(2, count + 2)]
    assert len(served.member.hub) == 1
    key = b"n/1"
    for call in calls:
        await unlock(served, key)
        key = await key_of(call)
    assert key == b"n/%x" % (count + 1)
    assert len(served.member.hub) == 0


async def test_waiting_survives_a_state_replaced_by_a_snapshot() -> None:
    member = LocalMember()
    contenders = Contenders(member)
    put(member, b"n/1")
    put(member, b"n/2")
    put(member, b"n/3")
    first = asyncio.ensure_future(contenders.turn(b"n/", b"n/2", up(3)))
    second = asyncio.ensure_future(contenders.turn(b"n/", b"n/3", up(4)))
    await until(lambda: len(member.hub) == 1)
    # In the other state the keys of the owner and the second waiter are deleted and compacted.
    other = LocalMember()
    for key in (b"n/1", b"n/2", b"n/3"):
        put(other, key)
    for key in (b"n/1", b"n/3"):
        delete(other, key)
    put(other, b"x")
    compact = pb.CompactionRequest(revision=up(7)).SerializeToString()
    other.apply(EntryKind.NORMAL, encode_command(CommandKind.COMPACT, 1, compact))
    replace_state(member.hub, member, other)
    async with asyncio.timeout(DEADLINE_S):
        assert await first is True
        assert await second is False
    assert len(contenders) == 0
    assert len(member.hub) == 0


async def test_a_call_right_after_a_snapshot_has_replaced_the_state_waits_too() -> None:
    """The earlier waiters' watch has not caught up yet, so it does not know the new key."""
    member = LocalMember()
    contenders = Contenders(member)
    put(member, b"n/1")
    put(member, b"n/2")
    first = asyncio.ensure_future(contenders.turn(b"n/", b"n/2", up(3)))
    await until(lambda: len(member.hub) == 1)
    member.hub.reset(member.applier.store)
    put(member, b"n/3")
    second = asyncio.ensure_future(contenders.turn(b"n/", b"n/3", up(4)))
    await asyncio.sleep(0)
    assert len(member.hub) == 1
    async with asyncio.timeout(DEADLINE_S):
        for key, waiting in ((b"n/1", first), (b"n/2", second)):
            assert not waiting.done()
            delete(member, key)
            assert await waiting is True
    assert len(member.hub) == 0


async def test_a_long_queue_is_read_in_several_turns_while_it_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The name may be a prefix of all keys: reading 150,000 at once took 1.6 s."""
    monkeypatch.setattr(contenders_module, "RECORDS_PER_STEP", 5)
    count_time_by_looks(MIN_S)
    member = LocalMember()
    contenders = Contenders(member)
    for number in range(50):
        put(member, b"n/%02d" % number)
    last = asyncio.ensure_future(contenders.turn(b"n/", b"n/49", up(51)))
    lost = asyncio.ensure_future(contenders.turn(b"n/", b"n/25", up(27)))
    for turn in range(8):
        await asyncio.sleep(0)
        assert len(member.hub) == 0, "some keys are still to be read"
        delete(member, b"n/%02d" % (48 - turn))
        delete(member, b"n/%02d" % turn)
    put(member, b"n/60")
    later = asyncio.ensure_future(contenders.turn(b"n/", b"n/60", member.applier.store.current_revision))
    async with asyncio.timeout(DEADLINE_S):
        # n/25 goes first, so that it is never the oldest key, however soon the watch catches up.
        for number in (25, *range(8, 25), *range(26, 41)):
            assert not last.done()
            delete(member, b"n/%02d" % number)
            await asyncio.sleep(0)
        assert (await lost, await last) == (False, True)
        assert not later.done()
        delete(member, b"n/49")
        assert await later is True
    assert len(member.hub) == 0


def put(member: LocalMember, key: bytes) -> None:
    payload = pb.PutRequest(key=key).SerializeToString()
    member.apply(EntryKind.NORMAL, encode_command(CommandKind.PUT, 1, payload))


def delete(member: LocalMember, key: bytes) -> None:
    payload = pb.DeleteRangeRequest(key=key).SerializeToString()
    member.apply(EntryKind.NORMAL, encode_command(CommandKind.DELETE_RANGE, 1, payload))


def replace_state(hub: WatchHub, member: LocalMember, other: LocalMember) -> None:
    member.consensus.replica.applier = other.applier
    hub.reset(other.applier.store)


class _SlowMember(LocalMember):
    """A member whose writes can be delayed."""

    def __init__(self) -> None:
        super().__init__()
        self.holds_writes = False
        self.held_writes: list[tuple[Any, ...]] = []

    def propose(self, *write: Any) -> None:
        if self.holds_writes:
            self.held_writes.append(write)
        else:
            super().propose(*write)

    def release_writes(self) -> None:
        self.holds_writes = False
        for write in self.held_writes:
            self.propose(*write)


async def test_keys_that_come_and_go_take_no_memory_while_the_owner_stays() -> None:
    """A lock that is held for a day may see millions of them."""
    member = LocalMember()
    contenders = Contenders(member)
    put(member, b"n/1")
    put(member, b"n/2")
    waiting = asyncio.ensure_future(contenders.turn(b"n/", b"n/2", up(3)))
    await until(lambda: len(member.hub) == 1)
    for _ in range(100):
        put(member, b"n/3")
        delete(member, b"n/3")
    assert len(contenders._queues[b"n/"]._order) < 30
    delete(member, b"n/1")
    async with asyncio.timeout(DEADLINE_S):
        assert await waiting is True


async def test_queues_take_no_more_memory_than_they_are_charged() -> None:
    member, names = LocalMember(), [b"%d/" % number for number in range(20)]
    contenders, watches = Contenders(member), member.memory.watches
    for name in names:
        for number in range(20):
            put(member, name + bytes(3000) + b"%d" % number)
        put(member, name + b"last")
    tracemalloc.start()
    try:
        waiting = [
            asyncio.ensure_future(contenders.turn(name, name + b"last", up(22 + 21 * at)))
            for at, name in enumerate(names)
        ]
        await until(lambda: len(member.hub) == len(names))
        gc.collect()
        real_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert not any(each.done() for each in waiting)
    assert real_bytes < watches.held_bytes + len(names) * 4096  # a call's stream counts as that much
    watches.add(2 * watches.limit_bytes)
    with pytest.raises(MemoryBudgetError, match="wait for fewer locks"):
        await contenders.turn(b"other/", b"other/1", 1)
    watches.add(-2 * watches.limit_bytes)
    for each in waiting:
        each.cancel()
    await until(lambda: len(contenders) == 0)
    assert watches.held_bytes == 0


async def test_a_long_queue_keeps_few_keys_and_its_order() -> None:
    member = LocalMember()
    contenders = Contenders(member)
    keys = [b"n/%03d" % number for number in range(200, 0, -1)]
    waiting = {}
    for place, key in enumerate(keys):
        put(member, key)
        if place in (100, 150, 199):
            waiting[key] = asyncio.ensure_future(contenders.turn(b"n/", key, up(place + 2)))
            await until(lambda: len(member.hub) == 1)
    delete(member, lost := keys.pop(150))
    async with asyncio.timeout(DEADLINE_S):
        assert await waiting.pop(lost) is False
        for key in keys:
            assert len(contenders._queues[b"n/"]._create_revisions) <= contenders_module.FEW_KEYS
            if key in waiting:
                assert await waiting.pop(key) is True
            await asyncio.sleep(0)
            assert not any(each.done() for each in waiting.values())
            delete(member, key)


@pytest.mark.parametrize("error", [RequestTimeoutError(), ZeroDivisionError("a bug")], ids=repr)
async def test_a_failure_to_delete_the_key_of_a_waiter_is_logged(
    served: ServedMember, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, error: Exception
) -> None:
    await grant(served, 1, 2)
    await lock(served, b"n", 1)
    waiting = await queue(served, b"n", 2)
    monkeypatch.setattr(served.member, "propose", Mock(side_effect=error))
    waiting.cancel()
    await until(lambda: str(error) in caplog.text)
