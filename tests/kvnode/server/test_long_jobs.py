"""Pauses each long reader half way, and runs each job that frees or moves its data.

One reader runs at a time, because any open snapshot protects all data. Only compiled code shows some faults.
"""

import asyncio
import errno
import gc
import logging
import os
import threading
from contextlib import suppress
from functools import partial

import grpc
import pytest
from kvnode.apply.applier import Applier
from kvnode.apply.position import read_snapshot_header
from kvnode.base.scheduler import Scheduler
from kvnode.config.settings import DbFileMode
from kvnode.etcd_files.opening import open_snapshot
from kvnode.etcd_scripts.hooks import EtcdScripts
from kvnode.pb import quota_pb2
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.raft.messages import InstallSnapshot
from kvnode.raft.types import Entry, EntryKind
from kvnode.server.member import Member
from kvnode.server.upkeep.quotas import Quotas
from kvnode.storage.engines import DiskEngines
from kvnode.storage.file_systems import can_punch_holes, keeps_punched_space
from kvnode.storage.snapshots import SnapshotWriter
from kvnode.storage.values.references import is_put_key
from kvnode.storage.wal.engine import WalEngine
from kvtest.members.local_member import local_config
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.served_member import serve
from kvtest.members.silence import Silence
from kvtest.waiting import DEADLINE_S, until

pytestmark = [
    pytest.mark.skipif(not hasattr(os, "RWF_NOWAIT"), reason="this Python never prefetches"),
    # A compiled scan that is abandoned leaves it to Python to close its file.
    pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning"),
]

VALUE_BYTES = 1000
PAIRS = {key: key * (VALUE_BYTES // 4) for key in (b"k%03d" % number for number in range(200))}
ALL = {"key": b"k", "range_end": b"l"}
#: Clients retry the first, and know the second as a compaction.
UNDERSTOOD = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.OUT_OF_RANGE)


class Pause:
    """Stops the first thread that reads the second half of the values. None is cached, so a thread must."""

    def __init__(self, monkeypatch):
        self.has_begun = False
        self.ended = threading.Event()
        self._reads = 0
        self._pread = os.pread
        self._monkeypatch = monkeypatch

    def arm(self):
        self._monkeypatch.setattr(os, "pread", self._read)
        self._monkeypatch.setattr(os, "preadv", self._read_cached)
        self._monkeypatch.setattr("kvnode.storage.values.files.prefetch", lambda _: self._wait())

    def _wait(self):
        if self._reads >= len(PAIRS) // 2 and not self.has_begun:
            self.has_begun = True
            self.ended.wait(DEADLINE_S)

    def _read(self, descriptor, size, offset):
        if size == VALUE_BYTES:
            self._reads += 1
            if threading.current_thread() is not threading.main_thread():
                self._wait()
        return self._pread(descriptor, size, offset)

    def _read_cached(self, descriptor, buffers, offset, flags):
        if not self.has_begun:
            raise BlockingIOError(errno.EAGAIN, "not cached")
        data = self._pread(descriptor, len(buffers[0]), offset)
        buffers[0][: len(data)] = data
        return len(data)


class Scene:
    def __init__(self, served, monkeypatch, directory):
        self.served, self.member, self.kv = served, served.member, served.client.kv
        self.monkeypatch, self.directory = monkeypatch, directory
        self.pause = Pause(monkeypatch)
        self.scripts = EtcdScripts(self.member.config)
        self.is_stopped = False

    async def fill(self):
        """Leave the values in files that the log no longer has, with a dead value after each."""
        keys = list(PAIRS)
        await self.served.put(b"first", bytes(5000))
        await self.put_all({name: PAIRS[key] for key in keys for name in (key, b"dead" + key)})
        self.files = list(self.directory.rglob("values/*"))
        await self.served.put(b"first", bytes(500_000))
        await self.served.delete(b"dead", b"g")
        await self.compact()

        async def log_has_moved_on():
            await self.served.delete(b"nothing")
            return all(file.stat().st_nlink == 1 for file in self.files if file.exists())

        await until(log_has_moved_on)
        await self.settle()
        self.member.applier.store.resize_cache(0)
        assert any(file.exists() for file in self.files)

    async def put_all(self, pairs):
        puts = [{"request_put": {"key": key, "value": value}} for key, value in pairs.items()]
        await self.kv("KV/Txn", pb.TxnRequest(success=puts))

    async def compact(self):
        await self.served.compact(self.member.applier.store.current_revision)
        await self.settle()

    async def settle(self):
        """Let the member free all that it dares to."""
        store = self.member.applier.store
        await until(lambda: not store.is_compacting or store.compactor.held)
        await self.member.state.free_space()


def values_in(path, **options):
    with open_snapshot(path, **options) as snapshot:
        pairs = [KeyValue.FromString(record) for key, record in snapshot.records() if is_put_key(key)]
    return {pair.key: pair.value for pair in pairs if pair.key in PAIRS}


# Readers. Each checks its own result.


async def hash_of_keys(scene):
    expected = await scene.kv("Maintenance/HashKV", pb.HashKVRequest())
    scene.pause.arm()
    assert (await scene.kv("Maintenance/HashKV", pb.HashKVRequest())).hash == expected.hash


async def hash_of_state(scene):
    expected = await scene.kv("Maintenance/Hash", pb.HashRequest())
    scene.pause.arm()
    assert (await scene.kv("Maintenance/Hash", pb.HashRequest())).hash == expected.hash


async def snapshot(file_format, scene):
    scene.pause.arm()
    call = scene.served.client.server_stream(
        "/etcdserverpb.Maintenance/Snapshot",
        pb.SnapshotRequest(),
        [("kvcluster-snapshot-format", file_format)],
    )
    path = scene.directory / "saved"
    path.write_bytes(b"".join([pb.SnapshotResponse.FromString(part).blob async for part in call]))
    assert values_in(path) == PAIRS


async def list_in_memory(scene):
    scene.pause.arm()
    assert {
        pair.key: pair.value for pair in (await scene.kv("KV/Range", pb.RangeRequest(**ALL))).kvs
    } == PAIRS


async def list_from_disk(scene):
    answers = scene.member.memory.answers
    answers.add(answers.limit_bytes - 100_000)
    await list_in_memory(scene)


async def catching_up(scene):
    revision = await scene.served.delete(**ALL)
    scene.pause.arm()
    stream = scene.served.watch()
    await stream.create(**ALL, start_revision=revision, prev_kv=True)
    answer = await stream.next()
    if not answer.compact_revision:
        assert {event.kv.key: event.prev_kv.value for event in answer.events} == PAIRS


async def previous_values(scene):
    scene.pause.arm()
    answer = await scene.kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True))
    assert {pair.key: pair.value for pair in answer.prev_kvs} == PAIRS


async def counting_a_quota(scene):
    """The count reads no values, so it pauses between two of its commands."""
    has_to_count, pause = Quotas._has_to_count, scene.pause

    def unless_paused(quotas):
        if pause.has_begun and not pause.ended.is_set():
            return False
        pause.has_begun |= has_to_count(quotas)
        return has_to_count(quotas)

    async def counted():
        request = quota_pb2.QuotaUsageRequest()
        answer = await call("/kvcluster.Quotas/Usage", request, quota_pb2.QuotaUsageResponse)
        return not answer.is_counting and answer

    scene.monkeypatch.setattr(Quotas, "_has_to_count", unless_paused)
    scene.monkeypatch.setattr("kvnode.server.upkeep.quotas.SLICE_KEYS", len(PAIRS) // 4)
    await scene.put_all({b"k-%d" % number: b"" for number in range(1000)})  # a new rule counts some at once
    call = scene.served.client.call
    rule = quota_pb2.QuotaSetRequest(rule={"prefix": b"k", "max_keys": 1000, "report_only": True})
    await call("/kvcluster.Quotas/Set", rule, quota_pb2.QuotaSetResponse)
    await until(pause.ended.is_set)
    usages = (await until(counted)).usages
    pairs = (await scene.kv("KV/Range", pb.RangeRequest(**ALL))).kvs
    assert sum(usage.used_keys for usage in usages) == len(pairs)
    assert sum(usage.used_bytes for usage in usages) == sum(len(pair.key + pair.value) for pair in pairs)


async def etcd_file(scene):
    scene.pause.arm()
    starting = asyncio.create_task(scene.scripts.start(scene.member))
    await until(lambda: scene.pause.has_begun)
    starting.cancel()  # the job goes on, as after a start that has waited long enough
    await until(lambda: not scene.member.stats.is_db_file_behind or scene.is_stopped)
    if not scene.is_stopped:
        pairs = (await scene.kv("KV/Range", pb.RangeRequest(**ALL))).kvs
        found = values_in(scene.member.config.data_dir / "member/snap/db", checks_hash=False)
        assert found.items() >= {(pair.key, pair.value) for pair in pairs}


# Jobs. After each, no old file is needed any longer.


async def compaction(scene):
    await scene.put_all(dict.fromkeys(PAIRS, b"new"))
    await scene.compact()


async def moving_values(scene):
    scene.monkeypatch.setattr("kvnode.storage.values.space.SPARE_BYTES", -(2**30))
    await scene.settle()


async def defragmentation(scene):
    await scene.kv("Maintenance/Defragment", pb.DefragmentRequest())


async def large_deletion(scene):
    await scene.put_all({b"kz%d" % number: b"" for number in range(2500)})
    await scene.served.delete(**ALL)
    await scene.compact()


async def received_snapshot(scene):
    member, copy = scene.member, MemoryEngine()
    await member.state.written()
    copy.load(list(member.applier.engine.iterate()))
    leader, term = Applier(copy, is_local=lambda _: False), member.consensus.node.term + 1
    leader.apply([Entry(term, leader.applied_index + ahead, EntryKind.NORMAL, b"") for ahead in range(1, 50)])
    header = read_snapshot_header(copy, 1)

    async def chunks():
        for chunk in SnapshotWriter(copy.snapshot(), header, chunk_bytes=2**20):
            yield chunk

    replaced = member.applier.engine
    await member.snapshots.receive(InstallSnapshot(1, member.member_id, term, header.metadata), chunks())
    assert member.applier.engine is not replaced
    await member.state.thread.run(lambda: None)  # that thread closes the replaced database
    member.consensus.campaign()


async def stop(scene):
    scene.is_stopped = True
    scene.served.services.close()
    await scene.served.server.stop(0)

    async def last_changes():
        if scene.scripts.stop_s:  # the stop waits for etcd's file
            scene.pause.ended.set()
        await scene.scripts.stop()

    await scene.member.stop(last_changes)


READERS = {
    "hash of keys": hash_of_keys,
    "hash of the state": hash_of_state,
    "our snapshot": partial(snapshot, "kvcluster"),
    "etcd's snapshot": partial(snapshot, "etcd"),
    "list": list_in_memory,
    "list from disk": list_from_disk,
    "watch": catching_up,
    "previous values": previous_values,
    "quota": counting_a_quota,
    "etcd's file": etcd_file,
}
JOBS = (compaction, moving_values, defragmentation, large_deletion, received_snapshot, stop)


@pytest.fixture
async def scene(tmp_path, monkeypatch, caplog):
    if keeps_punched_space(tmp_path) or not can_punch_holes(tmp_path):
        pytest.skip("this file system keeps no values in the log's files")
    monkeypatch.setattr(DiskEngines, "log", staticmethod(partial(WalEngine, segment_bytes=2**19)))
    monkeypatch.setattr("kvnode.server.core.state.FREE_PAUSE_S", 0.002)
    monkeypatch.setattr("kvnode.server.core.state.READER_POLL_S", 0.01)
    monkeypatch.setattr("kvnode.server.upkeep.quotas.POLL_INTERVAL_S", 0.1)
    config = local_config(
        data_dir=tmp_path / "data",
        disk_reserve_bytes=0,
        unsafe_no_fsync=True,
        max_txn_ops=5000,
        snapshot_count=2,
        snapshot_catchup_entries=0,
        etcd_db_file=DbFileMode.ALWAYS,
    )
    member = await Member.start(config, Silence())
    await member.ready()
    gc.disable()  # a member collects rarely, so no space may wait for that
    async with serve(member) as served:
        made = Scene(served, monkeypatch, tmp_path)
        try:
            await made.fill()
            yield made
        finally:
            gc.enable()
            made.pause.ended.set()
            await member.stop(made.scripts.stop)
    assert not member.consensus.failure.is_reported
    records = [*caplog.get_records("call"), *caplog.records]
    assert not [record for record in records if record.exc_info or record.levelno >= logging.ERROR]


async def paused(scene, reader):
    reading = asyncio.create_task(READERS[reader](scene))
    await until(lambda: scene.pause.has_begun or reading.done())
    assert not reading.done(), reading.result()
    return reading


async def space_is_freed(scene):
    await until(lambda: not any(file.exists() for file in scene.files), "the old files are deleted")


@pytest.mark.parametrize("job", JOBS)
@pytest.mark.parametrize("reader", READERS)
@pytest.mark.sample(7)
async def test_a_paused_reader_ends_well(scene, reader, job):
    reading = await paused(scene, reader)
    await job(scene)
    scene.pause.ended.set()
    try:
        await reading
    except grpc.aio.AioRpcError as error:
        if error.code() not in UNDERSTOOD or job in (moving_values, defragmentation):
            raise
    if job is not stop:
        await space_is_freed(scene)


@pytest.mark.parametrize("reader", READERS)
async def test_an_abandoned_reader_keeps_no_space(scene, reader):
    reading = await paused(scene, reader)
    await moving_values(scene)
    reading.cancel()
    with suppress(asyncio.CancelledError):
        await reading
    await scene.served.delete(b"nothing")  # arrives after the cancellation
    scene.pause.ended.set()
    await space_is_freed(scene)


async def release_space(scene):
    await scene.served.delete(**ALL)
    await scene.served.compact(scene.member.applier.store.current_revision)
    await until(lambda: not scene.member.applier.store.is_compacting)


@pytest.fixture(params=[20, 10**9])
def skipped_passes(request, monkeypatch):
    """Must come before ``scene``, whose member reads it."""
    monkeypatch.setattr("kvnode.server.core.state.SKIPPED_PASSES", request.param)
    return request.param


async def test_freeing_space_waits_for_a_large_list_but_not_for_ever(skipped_passes, scene):
    scene.monkeypatch.setattr("kvnode.server.core.state.RESPONSE_GAP_S", 10 * DEADLINE_S)
    scene.pause.ended.set()
    await list_from_disk(scene)
    await release_space(scene)
    if skipped_passes > 20:
        for _ in range(100):
            await scene.served.delete(b"nothing")
        assert any(file.exists() for file in scene.files)
        await defragmentation(scene)
    await space_is_freed(scene)


@pytest.mark.parametrize("skipped_passes", [10**9], indirect=True)
async def test_a_nearly_full_disk_does_not_wait_for_a_large_list(skipped_passes, scene):
    scene.monkeypatch.setattr("kvnode.server.core.state.RESPONSE_GAP_S", 10 * DEADLINE_S)
    scene.member.state.note_large_response()
    await release_space(scene)
    stats = scene.member.stats

    def is_freed_on_a_full_disk():
        stats.disk_free_bytes, stats.disk_reserve_bytes = 3, 2
        return not any(file.exists() for file in scene.files)

    await until(is_freed_on_a_full_disk)


@pytest.mark.parametrize("steps", range(1, 4))
async def test_a_pass_that_ends_early_for_a_large_response_keeps_no_space(scene, steps):
    enqueue, taken = Scheduler._enqueue_after, []

    def interrupting(scheduler, work, step):
        if work.thread and callable(step):
            taken.append(step)
            if len(taken) == steps:
                scene.member.state.note_large_response()
        enqueue(scheduler, work, step)

    scene.monkeypatch.setattr(Scheduler, "_enqueue_after", interrupting)
    await release_space(scene)
    await space_is_freed(scene)
    assert len(taken) >= steps
