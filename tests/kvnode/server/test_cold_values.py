"""The event loop reads no value that the kernel has not cached.

A real kernel reads ahead and evicts as it likes. So ``PageCache`` decides which reads of the real files miss.
"""

import asyncio
import errno
import itertools
import os
import random
import threading

import pytest
from kvnode.base.steps import MAX_STEP_S, finish
from kvnode.mvcc.hashing import RevisionHash
from kvnode.pb import rpc_pb2 as pb
from kvnode.server.member import Member
from kvnode.storage.values import files as values
from kvnode.storage.values import page_cache
from kvnode.storage.values import reader as value_reader
from kvtest.members.local_member import local_config
from kvtest.members.served_member import WatchStream, serve
from kvtest.members.silence import Silence
from kvtest.waiting import DEADLINE_S, until

pytestmark = pytest.mark.sources

KEYS = [b"k%03d" % number for number in range(400)]
ALL = {"key": b"k", "range_end": b"l"}


def value_of(key):
    return key * 250


class PageCache:
    """Has only the bytes that a thread has read."""

    def __init__(self, monkeypatch):
        self.waits = self.prefetches = 0
        self.is_fast = threading.Event()
        self.is_fast.set()
        #: Later prefetches wait for ``is_fast``.
        self.fast_prefetches = 0
        self._ranges = []
        self._pread = os.pread
        monkeypatch.setattr(os, "pread", self._read)
        monkeypatch.setattr(os, "preadv", self._read_cached, raising=False)
        monkeypatch.setattr(values, "prefetch", self._prefetch)

    def _prefetch(self, ranges):
        self.prefetches += 1
        if self.prefetches > self.fast_prefetches:
            self.is_fast.wait(DEADLINE_S)
        assert threading.current_thread() is not threading.main_thread()
        self._ranges += ranges

    def _has(self, size, offset):
        return any(start <= offset and offset + size <= stop for _, start, stop in self._ranges)

    def _read(self, descriptor, size, offset):
        self.waits += size == len(value_of(KEYS[0])) and not self._has(size, offset)
        return self._pread(descriptor, size, offset)

    def _read_cached(self, descriptor, buffers, offset, flags):
        if not self._has(len(buffers[0]), offset):
            raise BlockingIOError(errno.EAGAIN, "not cached")
        buffers[0][:] = self._pread(descriptor, len(buffers[0]), offset)
        return len(buffers[0])


@pytest.fixture
async def served(tmp_path, monkeypatch):
    monkeypatch.setattr(value_reader, "_NO_WAIT", 8)  # some builds of Python lack the flag
    config = local_config(
        data_dir=tmp_path,
        disk_reserve_bytes=0,
        unsafe_no_fsync=True,
        max_request_bytes=2**20,
        max_txn_ops=128,
    )
    member = await Member.start(config, Silence())
    await member.ready()
    try:
        async with serve(member) as made:
            keys = random.Random(1).sample(KEYS, len(KEYS))
            for at in range(0, len(keys), 100):
                puts = [{"request_put": {"key": key, "value": value_of(key)}} for key in keys[at : at + 100]]
                await made.client.kv("KV/Txn", pb.TxnRequest(success=puts))
            member.applier.store.resize_cache(0)
            yield made
    finally:
        await member.stop()


@pytest.fixture
def cache(served, monkeypatch):
    made = PageCache(monkeypatch)
    yield made
    made.is_fast.set()
    assert made.prefetches
    assert made.waits == 0


async def watch(served, **options):
    stream = WatchStream(served.client)
    await stream.create(**ALL, **options)
    return stream


async def events_of(stream, count):
    events = []
    while len(events) < count:
        events += (await stream.next()).events
    return events


async def test_gets_share_prefetches_and_delay_nobody(served, cache):
    cache.is_fast.clear()
    gets = asyncio.gather(*(served.client.kv("KV/Range", pb.RangeRequest(key=key)) for key in KEYS[:20]))
    await until(lambda: cache.prefetches)
    await served.put(b"quiet", b"1")
    assert (await served.client.kv("KV/Range", pb.RangeRequest(key=b"quiet"))).count == 1
    cache.is_fast.set()
    assert [answer.kvs[0].value for answer in await gets] == list(map(value_of, KEYS[:20]))
    assert cache.prefetches <= 3


async def test_a_get_survives_a_compaction_during_its_prefetch(served, cache):
    cache.is_fast.clear()
    get = asyncio.create_task(served.client.kv("KV/Range", pb.RangeRequest(key=KEYS[0])))
    await until(lambda: cache.prefetches)
    await served.put(KEYS[0], b"new")
    revision = served.member.applier.store.current_revision
    await served.client.kv("KV/Compact", pb.CompactionRequest(revision=revision, physical=True))
    cache.is_fast.set()
    assert (await get).kvs[0].value == b"new"


async def test_a_watched_deletion_delays_only_its_watcher(served, cache):
    stream = await watch(served, prev_kv=True)
    cache.fast_prefetches = 4
    cache.is_fast.clear()
    await served.client.kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL))
    await served.put(b"kz", b"later")
    assert cache.prefetches <= 5
    cache.is_fast.set()
    *deletions, later = await events_of(stream, len(KEYS) + 1)
    assert [event.prev_kv.value for event in deletions] == list(map(value_of, KEYS))
    assert later.kv.value == b"later"
    assert cache.prefetches <= 8


async def test_no_compaction_overtakes_queued_events(served, cache, monkeypatch):
    monkeypatch.setattr("kvnode.mvcc.watch._NOTIFY_PREFETCHES", 0)
    stream = await watch(served, prev_kv=True)
    cache.is_fast.clear()
    for digit in range(4):
        revision = await served.delete(b"k%d" % digit, b"k%d" % (digit + 1))
    await served.client.kv("KV/Compact", pb.CompactionRequest(revision=revision, physical=True))
    cache.is_fast.set()
    assert [event.prev_kv.value for event in await events_of(stream, len(KEYS))] == list(map(value_of, KEYS))


async def test_events_that_must_be_sent_whole_wait_for_memory(served, cache, monkeypatch):
    monkeypatch.setattr("kvnode.api.from_disk.sender_in_parts", lambda _: None)
    stream, answers = await watch(served, prev_kv=True), served.member.memory.answers
    answers.add(others_bytes := answers.limit_bytes)
    await served.delete(**ALL)
    await until(lambda: answers.refusals)
    answers.add(-others_bytes)
    assert [event.prev_kv.value for event in await events_of(stream, len(KEYS))] == list(map(value_of, KEYS))


async def test_watched_updates(served, cache):
    stream = await watch(served, prev_kv=True)
    await asyncio.gather(*(served.put(key, b"new") for key in KEYS[:50]))
    found = {event.kv.key: event.prev_kv.value for event in await events_of(stream, 50)}
    assert found == {key: value_of(key) for key in KEYS[:50]}


async def test_a_watch_from_an_old_revision(served, cache):
    events = await events_of(await watch(served, start_revision=1), len(KEYS))
    assert {event.kv.key: event.kv.value for event in events} == {key: value_of(key) for key in KEYS}
    assert cache.prefetches == 1


async def test_previous_pairs_from_an_old_revision(served, cache):
    revision = (await served.client.kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL))).header.revision
    events = await events_of(await watch(served, start_revision=revision, prev_kv=True), len(KEYS))
    assert [event.prev_kv.value for event in events] == list(map(value_of, KEYS))
    assert cache.prefetches <= 8


async def test_previous_pairs_in_answers_delay_no_write_or_compaction(served, cache):
    await served.client.kv("KV/Range", pb.RangeRequest(key=KEYS[5]))  # one cached pair among the others
    put = await served.client.kv("KV/Put", pb.PutRequest(key=KEYS[0], value=b"new", prev_kv=True))
    assert put.prev_kv.value == value_of(KEYS[0])
    cache.is_fast.clear()
    deletion = asyncio.create_task(
        served.client.kv("KV/DeleteRange", pb.DeleteRangeRequest(**ALL, prev_kv=True))
    )
    await until(lambda: cache.prefetches == 3)
    await served.client.kv(
        "KV/Compact", pb.CompactionRequest(revision=put.header.revision + 1, physical=True)
    )
    cache.is_fast.set()
    assert [pair.value for pair in (await deletion).prev_kvs] == [b"new", *map(value_of, KEYS[1:])]


@pytest.mark.parametrize("writes", [[], [{"request_put": {"key": KEYS[2], "ignore_value": True}}]])
async def test_transactions(served, cache, writes):
    compare = [
        {"key": KEYS[0], "target": "VALUE", "value": value_of(KEYS[0])},
        {"key": b"k1", "range_end": b"k2", "target": "VALUE", "result": "GREATER", "value": b"k1"},
    ]
    reads = [{"request_range": {"key": key}} for key in KEYS[1:3]]
    answer = await served.client.kv("KV/Txn", pb.TxnRequest(compare=compare, success=writes + reads))
    assert [op.response_range.kvs[0].value for op in answer.responses[-2:]] == list(map(value_of, KEYS[1:3]))


async def test_a_put_that_keeps_its_value(served, cache):
    await served.client.kv("KV/Put", pb.PutRequest(key=KEYS[0], ignore_value=True))
    (pair,) = (await served.client.kv("KV/Range", pb.RangeRequest(key=KEYS[0]))).kvs
    assert (pair.value, pair.version) == (value_of(KEYS[0]), 2)


async def test_a_hash_is_the_same(served, monkeypatch):
    cache = PageCache(monkeypatch)
    cold, warm = [await served.member.state.hash_kv(0) for _ in range(2)]
    assert cold == warm
    assert (cache.prefetches, cache.waits) == (1, 0)


async def test_slow_reads_end_a_step_early(served, monkeypatch):
    PageCache(monkeypatch)
    store = served.member.applier.store
    with monkeypatch.context() as patch:
        patch.setattr(store.operations, "clock", itertools.count(0, MAX_STEP_S * 0.3).__next__)
        assert len(list(RevisionHash(store).steps())) >= len(KEYS) / 4


@pytest.mark.parametrize(("room_mib", "expected"), [(0, []), (1, [2]), (3, [4, 2]), (100, [4, 4])])
def test_warming_skips_holes_and_missing_files_and_keeps_its_room(tmp_path, monkeypatch, room_mib, expected):
    read = []

    class Counted(page_cache.FileIO):
        def readinto(self, buffer):
            read.append(self.name)
            return super().readinto(buffer)

    monkeypatch.setattr(page_cache, "FileIO", Counted)
    for name in "ab":
        with (tmp_path / name).open("wb") as file:
            file.seek(10 << 20)
            file.write(b"x" * (2 << 20))
    finish(page_cache.warm([str(tmp_path / name) for name in ("gone", "a", "b")], room_mib << 20))
    assert [len(list(reads)) for _, reads in itertools.groupby(read)] == expected
