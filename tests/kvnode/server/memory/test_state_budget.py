"""In a full memory, what grows is refused, and everything else goes on.

A real member runs in this process.  Its plan has small rows for the data, so that few keys fill them.
"""

import asyncio
import itertools
from types import SimpleNamespace

import pytest
from kvnode.api.server import Services
from kvnode.api.wrapped_call import AwaitedCall
from kvnode.apply.commands import CommandKind
from kvnode.apply.footprint import footprint_of
from kvnode.base.steps import finish
from kvnode.config.node import NodeConfig
from kvnode.mvcc.view import StoreView
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.member import Member
from kvnode.server.memory import client_budget as memory
from kvnode.server.memory import effective_plan
from kvnode.server.memory import limit as memory_limit
from kvnode.server.upkeep import memory_monitor
from kvnode.server.upkeep.quota_compaction import Shortage
from kvnode.status import KvError, ReasonCode
from kvtest.members.local_member import local_config
from kvtest.members.silence import Silence
from kvtest.memory_limit import small_plan
from kvtest.waiting import DEADLINE_S, until

LIMIT_BYTES = 2**27


class Site:
    def __init__(self, directory):
        self.directory, self.limit_bytes, self.member = directory, LIMIT_BYTES, None

    async def start(self, **flags):
        await self.stop()
        config = local_config(data_dir=self.directory, disk_reserve_bytes=0, unsafe_no_fsync=True, **flags)
        self.member = await Member.start(config, Silence())
        await self.member.ready()
        self.services, self.budget = Services(self.member), self.member.memory.state
        self.store = self.member.applier.store

    async def stop(self):
        if self.member is not None:
            self.services.close()
            await self.member.stop()

    async def ask(self, request, host="10.0.0.1"):
        name = type(request).__name__.removesuffix("Request").removeprefix("Auth").removesuffix("ion")
        call = AwaitedCall(
            SimpleNamespace(peer=f"{host}:1", metadata={}, common_name=None, is_cancelled=False)
        )
        [method] = (each for each in self.services.methods if each.path.endswith(f"/{name}"))
        method.handler(request.SerializeToString(), call)
        answer = await call.answer
        self.budget.measure()
        return answer

    async def flood(self, load, first=0):
        """Return the number of the first request that is refused."""
        with pytest.raises(KvError, match="reason=MemoryFull"):  # noqa: PT012
            for number in itertools.count(first):
                await self.ask(load(number))
        return number

    async def fill(self, size_bytes):
        while self.budget.needed_bytes < size_bytes:
            await self.ask(puts(b"/registry/secrets/", len(self.store) // 5))

    async def run_kubernetes(self):
        lease = pb.LeaseGrantResponse.FromString(await self.ask(pb.LeaseGrantRequest(TTL=15))).ID
        await self.ask(pb.PutRequest(key=b"/registry/masterleases/a", lease=lease))
        for key in (b"/registry/leases/kube-system/scheduler", b"/registry/pods/web", b"compact_rev_key"):
            await self.ask(pb.PutRequest(key=key))
        await self.ask(pb.LeaseRevokeRequest(ID=lease))

    async def delete(self, prefix):
        await self.ask(pb.DeleteRangeRequest(key=prefix, range_end=prefix + b"\xff"))
        return self.store.current_revision


@pytest.fixture
async def site(tmp_path, monkeypatch):
    site = Site(tmp_path)
    monkeypatch.setattr(NodeConfig, "request_timeout_s", DEADLINE_S)
    monkeypatch.setattr(memory, "memory_limit_bytes", lambda *_: site.limit_bytes)
    for module in memory, effective_plan:
        monkeypatch.setattr(module, "plan_for", small_plan)
    monkeypatch.setattr(memory_limit, "used_bytes", lambda: 0)
    yield site
    await site.stop()


def puts(prefix, number, **fields):
    keys = [b"%b%04d-%d" % (prefix, number, n) + bytes(1000) for n in range(5)]
    return pb.TxnRequest(success=[{"request_put": {"key": key, "value": b"v", **fields}} for key in keys])


LOADS = {
    "events": lambda number: puts(b"/registry/events/", number, lease=1),
    "rewritten objects": lambda number: puts(b"/registry/secrets/", number),
    "ever new folders": lambda number: puts(b"/jobs/%d/" % number, 0),
    "keys without folders": lambda number: puts(b"session:", number),
    "leases": lambda number: pb.LeaseGrantRequest(TTL=3600),
    "roles": lambda number: pb.AuthRoleAddRequest(name=str(number)),
}


@pytest.mark.parametrize("name", LOADS)
async def test_the_rest_of_a_client_goes_on_beside_what_it_floods(site, name):
    await site.start()
    await site.ask(pb.LeaseGrantRequest(ID=1, TTL=3600))
    await site.fill(site.budget.plan.data - 10_000)
    assert ReasonCode.MEMORY_LOW.numbers_in(site.budget.warning)["needed_bytes"] > LIMIT_BYTES
    number = await site.flood(LOADS[name])
    assert site.budget.plan.data < site.budget.needed_bytes < site.budget.plan.capacity
    for _ in range(30):  # more leases than an owner may hold at a time
        await site.run_kubernetes()
        finish(site.budget.settle())
    assert await site.flood(LOADS[name], number) == number
    await site.ask(LOADS[name](number), host="10.0.0.2")
    assert site.budget.heaviest()[0][0] == b"host 10.0.0.1"


async def test_a_write_waits_for_the_compaction_that_makes_room(site):
    await site.start()
    await site.fill(site.budget.plan.data * 2 // 3)
    number = await site.flood(LOADS["rewritten objects"])
    await site.ask(pb.CompactionRequest(revision=site.store.current_revision))
    await site.ask(LOADS["rewritten objects"](number))
    assert site.member.memory.held_bytes == 0


async def stall_a_compaction(site):
    """Fill the memory, and hold up its compaction as a slow reader does. Return a write that has to wait."""
    await site.start()
    await site.fill(site.budget.plan.data * 2 // 3)
    number = await site.flood(LOADS["rewritten objects"])
    view = StoreView(site.store)
    view.oldest_revision = 1
    view.hold()
    await site.ask(pb.CompactionRequest(revision=site.store.current_revision))
    return view, LOADS["rewritten objects"](number)


async def test_a_write_behind_a_stalled_compaction_goes_on_once_there_is_room(site):
    view, request = await stall_a_compaction(site)
    write = asyncio.ensure_future(site.ask(request))
    await until(lambda: site.member.quota_compaction._waiting[Shortage.MEMORY])
    site.limit_bytes = 8 * LIMIT_BYTES
    await write
    assert site.store.is_compacting
    view.release()


async def test_a_write_that_a_stalled_compaction_cannot_help_is_told_why(site, monkeypatch):
    view, request = await stall_a_compaction(site)
    monkeypatch.setattr(NodeConfig, "request_timeout_s", 0.1)
    revision = site.store.current_revision
    with pytest.raises(KvError, match="reason=MemoryFull"):
        await site.ask(request)
    assert site.store.current_revision == revision
    view.release()


async def test_deleting_earns_neither_blame_nor_room(site):
    await site.start()
    number = await site.flood(LOADS["rewritten objects"])
    await site.ask(pb.DeleteRangeRequest(key=b"/", range_end=b"/registry/secrets/0010"), host="worker")
    finish(site.budget.settle())
    assert [client for client, _ in site.budget.heaviest()] == [b"host 10.0.0.1"]
    assert await site.flood(LOADS["rewritten objects"], number) == number
    await site.ask(pb.LeaseGrantRequest(TTL=60), host="worker")


async def test_protected_history_goes_only_for_a_refused_write_and_only_as_far_as_it_helps(site):
    await site.start(quota_compaction=True, quota_compaction_min_revisions=100_000)
    await site.fill(site.budget.plan.data)
    deletions = [await site.delete(b"/registry/secrets/00%d" % tenth) for tenth in range(6)]
    assert not await site.member.quota_compaction._free_memory()
    await site.run_kubernetes()
    assert site.store.compact_revision < 0
    for number in range(10):
        await site.ask(puts(b"/queue/jobs/", number))
    assert site.store.compact_revision in deletions[:4]
    assert site.budget.refusals == 0


async def test_protected_history_stays_if_it_would_not_make_room(site):
    await site.start(quota_compaction=True, quota_compaction_min_revisions=100_000)
    await site.ask(pb.PutRequest(key=b"precious"))
    await site.delete(b"precious")
    await site.flood(LOADS["rewritten objects"])
    assert site.store.compact_revision < 0


async def test_history_alone_gets_nobody_refused_if_the_member_may_compact(site):
    await site.start(quota_compaction=True, quota_compaction_min_revisions=10)
    for number in range(250):
        await site.ask(puts(b"/queue/jobs/", number))
        await site.delete(b"/queue/")
    assert site.member.stats.quota_compactions > 0


async def test_the_limit_is_followed_in_both_directions(site):
    await site.start()
    number = await site.flood(LOADS["rewritten objects"])
    site.limit_bytes = 8 * LIMIT_BYTES
    await until(lambda: not site.budget.warning)
    assert site.member.memory.answers.limit_bytes > LIMIT_BYTES
    await site.fill(2 * site.budget.needed_bytes)
    site.limit_bytes = LIMIT_BYTES

    async def is_full():
        return await site.ask(pb.PutRequest(key=b"any")) and site.budget.is_full

    await until(is_full)
    assert site.member.memory.total_bytes == site.member.memory.plan.clients
    assert await site.flood(LOADS["rewritten objects"], 10 * number) == 10 * number


async def test_more_data_than_the_capacity_still_takes_light_writes_after_an_upgrade(site, monkeypatch):
    monkeypatch.setattr(memory_monitor, "inheritance_at_start", lambda *_, **__: 0)
    await site.start(memory_limit_bytes=8 * LIMIT_BYTES)
    await site.fill(small_plan(LIMIT_BYTES).capacity * 1.1)
    await site.start()
    assert site.budget.is_full
    await site.run_kubernetes()


async def test_restarts_give_a_refused_client_no_way_to_exceed_the_capacity(site):
    number = 0
    for _ in range(8):
        await site.start()
        number = await site.flood(LOADS["ever new folders"], number)
    assert site.budget.needed_bytes < site.budget.plan.capacity
    await site.run_kubernetes()


async def test_keys_count_the_same_at_the_revision_of_a_restore(site):
    await site.start()
    await site.fill(50_000)
    await site.stop()
    site.store.current_revision += 2**40
    assert footprint_of(site.member.applier) == site.budget.footprint


async def test_a_swap_that_loses_beside_unread_answers_is_told_so(site):
    await site.start()
    value, budget = bytes(1_200_000), site.member.memory
    await site.ask(pb.PutRequest(key=b"k", value=value))
    swap = pb.TxnRequest(
        compare=[{"key": b"k", "target": "MOD", "mod_revision": 1}],
        success=[{"request_put": {"key": b"k", "value": b"v"}}],
        failure=[{"request_range": {"key": b"k"}}],
    )
    budget.answers.add(budget.total_bytes)
    for answer in map(pb.TxnResponse.FromString, await asyncio.gather(*(site.ask(swap) for _ in range(5)))):
        assert (answer.succeeded, answer.responses[0].response_range.kvs[0].value) == (False, value)
    budget.answers.add(-budget.total_bytes)
    swap.failure.extend([swap.failure[0]] * 9)
    with pytest.raises(KvError) as refused:
        await site.ask(swap)
    assert refused.value.message == "etcdserver: response is too large"
    assert not site.store.compactor.held


async def test_the_cache_gives_way_to_a_crowded_process_and_to_the_data(site, monkeypatch):
    monkeypatch.setattr(memory_monitor, "inheritance_at_start", lambda *_, **__: 0)
    await site.start(memory_limit_bytes=2 * LIMIT_BYTES)
    await site.fill(small_plan(LIMIT_BYTES).capacity)
    plan, cache = site.member.memory.plan, site.store.cache
    assert (cache.limit_bytes, cache.memory_bytes > 10_000) == (plan.spare, True)
    crowded_bytes = plan.soft_limit + plan.spare + cache.current.memory_bytes
    for used_bytes, limit_bytes in ((crowded_bytes, 0), (0, plan.spare)):
        monkeypatch.setattr(memory_limit, "used_bytes", lambda used_bytes=used_bytes: used_bytes)
        await site.ask(pb.PutRequest(key=b"k"))
        await until(lambda limit_bytes=limit_bytes: cache.limit_bytes == limit_bytes)
        assert bool(cache.current.limit_bytes) == bool(limit_bytes)
    await site.start()
    await site.run_kubernetes()
    await until(lambda: site.store.cache.limit_bytes == site.store.cache.memory_bytes == 0)


async def test_a_client_gets_the_records_memory_at_once_and_they_return_without_a_write(site, monkeypatch):
    await site.start()
    await site.fill(small_plan(LIMIT_BYTES).data // 4)
    memory, current = site.member.memory, site.store.cache.current
    await until(lambda: current.memory_bytes > 10_000)
    wanted_bytes = 4 << 20
    others_bytes = memory.plan.soft_limit - wanted_bytes - 1000
    monkeypatch.setattr(memory_limit, "used_bytes", lambda: others_bytes + current.memory_bytes)
    assert not memory.process_has_room(2 * wanted_bytes)
    assert current.memory_bytes > 10_000
    memory.answers.take(wanted_bytes)
    assert current.memory_bytes <= 1000
    others_bytes = memory.plan.soft_limit
    await until(lambda: current.limit_bytes == 0)
    memory.answers.add(-wanted_bytes)
    others_bytes = 0
    await until(lambda: current.memory_bytes > 10_000)


@pytest.mark.parametrize(("row", "is_old", "inherits"), [("capacity", 0, 1), ("data", 1, 1), ("data", 0, 0)])
async def test_a_store_that_opens_too_full_keeps_its_room_until_it_shrinks(site, row, is_old, inherits):
    usual = small_plan(LIMIT_BYTES)
    await site.start(memory_limit_bytes=2 * LIMIT_BYTES)
    await site.fill(getattr(usual, row) + 20_000)
    if is_old:
        await site.stop()
        next(site.directory.rglob("inherited-memory")).unlink()
    await site.start()
    assert (await site.flood(lambda number: puts(b"/more/", number)) > 10) == inherits
    await site.ask(pb.CompactionRequest(revision=await site.delete(b"/")))
    await until(lambda: site.budget.plan == usual)


async def test_a_restart_gives_a_flood_no_more_room(site):
    await site.start()
    await site.flood(lambda number: puts(b"/flood/", number))
    await site.start()
    assert site.budget.is_full
    assert (site.member.memory.inherited_bytes, site.budget.plan) == (0, small_plan(LIMIT_BYTES))


async def test_a_store_keeps_its_inherited_room_across_a_restart(site):
    usual = small_plan(LIMIT_BYTES)
    await site.start(memory_limit_bytes=2 * LIMIT_BYTES)
    await site.fill(usual.capacity + 20_000)
    for _ in range(2):
        await site.start()
        assert site.budget.plan.capacity > usual.capacity


async def test_members_share_the_room_of_a_full_store_and_a_compaction_keeps_it(site, monkeypatch):
    monkeypatch.setattr(memory_monitor, "plan_for", small_plan)
    usual = small_plan(LIMIT_BYTES)
    await site.start()
    await site.fill(usual.warning + 10_000)
    job, raised = site.member._memory_monitor, small_plan(LIMIT_BYTES, 100_000)
    job._take_answer(2, LIMIT_BYTES, raised.data, 100_000)
    job._take_answer(3, LIMIT_BYTES, usual.data, 0)
    assert site.budget.plan == job._plans[3] == raised
    await site.ask(pb.CompactionRequest(revision=await site.delete(b"/"), physical=True))
    await until(lambda: site.budget.plan == usual)
    site.store.pruned_bytes = usual.data  # as just before the end of a long compaction
    site.budget.measure()
    job._take_answer(2, LIMIT_BYTES, raised.data, 100_000)
    job._measure()
    assert site.budget.plan == raised


async def test_a_job_sleeps_until_a_change_gives_it_work(site):
    await site.start()
    looks, state = [], site.member.state

    def has_work():
        looks.append(site.store.current_revision)
        return looks[-1] > 1

    job = asyncio.create_task(state.sleep(0, has_work))
    for _ in range(100):
        await asyncio.sleep(0)
    assert 0 < len(looks) < 10, "a starting member may still apply a few entries of its own"
    await site.ask(pb.PutRequest(key=b"k"))
    await until(job.done)


async def test_the_keys_of_a_lease_are_listed_only_if_the_process_has_room(site, monkeypatch):
    site.limit_bytes = 64 * LIMIT_BYTES
    await site.start(memory_limit_bytes=LIMIT_BYTES)
    for lease, count in (1, 1), (2, 12):
        await site.ask(pb.LeaseGrantRequest(ID=lease, TTL=3600))
        for number in range(count):
            await site.ask(pb.PutRequest(key=b"%d/%d" % (lease, number) + bytes(100_000), lease=lease))
    large = pb.LeaseTimeToLiveRequest(ID=2, keys=True)
    assert len(pb.LeaseTimeToLiveResponse.FromString(await site.ask(large)).keys) == 12
    monkeypatch.setattr(memory_limit, "used_bytes", lambda: site.member.memory.plan.soft_limit - 2**20)
    with pytest.raises(KvError, match="ask without the lease's keys"):
        await site.ask(large)
    with pytest.raises(KvError, match="ask without the lease's keys"):
        await site.member.leases.time_to_live(2, keys=True)  # as the leader answers for another member
    await site.ask(pb.LeaseTimeToLiveRequest(ID=2))
    await site.ask(pb.LeaseTimeToLiveRequest(ID=1, keys=True))


async def test_nothing_is_measured_at_rest(site):
    await site.start(quota_compaction=True)
    await site.ask(pb.PutRequest(key=b"k"))
    [compactor] = site.member.state.wakeups
    await until(lambda: compactor._waiters and site.member.memory.has_changed._waiters)


async def test_small_writes_are_measured_later_and_many_at_once(site, monkeypatch):
    monkeypatch.setattr(memory_monitor, "QUIET_S", 3600.0)
    await site.start()
    has_changed = site.member.memory.has_changed
    await until(lambda: has_changed._waiters and not has_changed.is_set())
    await site.ask(pb.PutRequest(key=b"small"))
    assert not has_changed.is_set()

    # Not through a service, which measures by itself.
    large = pb.PutRequest(key=b"k" * memory_monitor.QUIET_BYTES).SerializeToString()
    await site.member.consensus.propose_and_wait(CommandKind.PUT, large)
    await until(lambda: site.budget.footprint.keys > memory_monitor.QUIET_BYTES)

    monkeypatch.setattr(memory_monitor, "QUIET_S", 0.01)
    before_bytes = site.budget.footprint.keys
    await site.member.consensus.propose_and_wait(CommandKind.PUT, pb.PutRequest(key=b"l").SerializeToString())
    await until(lambda: site.budget.footprint.keys != before_bytes)
