"""A member behaves the same whatever it has cached, and the cache stays within its limit."""

import gc
import random
import tracemalloc
from array import array
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from kvnode.apply.commands import CommandKind
from kvnode.apply.levels import FEATURE_LEVEL, encode_level
from kvnode.apply.written import as_message
from kvnode.base.steps import finish
from kvnode.mvcc import journal
from kvnode.mvcc.filling import fill_cache
from kvnode.mvcc.record_cache import MAX_BYTES, RecordCache
from kvnode.mvcc.revision import MAIN_SHIFT, pack
from kvnode.mvcc.stored import Records
from kvnode.mvcc.watch import WatchHub, WatchSpec
from kvnode.pb import rpc_pb2 as rpc
from kvnode.pb.history_records_pb2 import LeaderStamp
from kvnode.read.range_read import execute_range
from kvnode.storage.keyspace import REVISION_PREFIX, is_stamp_key, log_entry_key
from kvnode.storage.values.references import joined
from kvtest.members.disk_state import Member
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.state_machine import Raw, StateMachine

KEYS = [b"k%d" % number for number in range(12)]
ALL = {"key": b"\0", "range_end": b"\0"}
#: In LevelDB, held whole beside a reference, and held as a reference.
SIZES = (0, 50, 1000, 6000)


class Twin:
    """A state on real files, with a cache of some size and a watcher."""

    def __init__(self, directory: Path, cache_bytes: int, current_bytes: int) -> None:
        directory.mkdir()
        self.member, self._cache_bytes, self._current_bytes = Member(directory), cache_bytes, current_bytes
        self._events = b""
        self._connect()

    def _connect(self) -> None:
        self.store = self.member.applier.store
        self.store.resize_cache(self._cache_bytes)
        self.store.cache.current.resize(self._current_bytes)
        finish(fill_cache(self.store))
        self.member.applier.is_local = bool
        self._hub = WatchHub(self.store)
        self._hub.create(WatchSpec(b"\0", b"\0", prev_kv=True), self)

    def restart(self) -> None:
        self.member.close()
        self.member.open()
        self._connect()

    def deliver(self, watcher, revision, batch) -> bool:
        self._events += batch.encoded
        return True

    def feed(self, entry) -> tuple:
        """Apply an entry.  Return its answers, its events and the hash."""
        batch = self.member.log.batch()
        batch.put(log_entry_key(entry.index), b"head", entry.data)
        batch.encode()
        self.member.log.write(batch)
        applied, self._events = self.member.applier.apply((entry,)), b""
        list(self._hub.notify_batch(applied.changes))
        return [_comparable(result) for _, result in applied.results], self._events, self.store.rolling.value

    def read(self, key: bytes) -> list:
        requests = (rpc.RangeRequest(key=key), rpc.RangeRequest(**ALL))
        versions = list(filter(None, map(self.store.index.latest, KEYS)))
        with closing(Records(self.store)) as pinned:
            from_disk = pinned.sizes(versions), list(map(joined, pinned.records(versions, 2**40, len(KEYS))))
        return [from_disk, *(execute_range(self.store, request) for request in requests)]

    def stored(self) -> tuple:
        return list(self.member.state.iterate()), self.store.retained_bytes


def _comparable(result: object) -> object:
    return repr(result) if isinstance(result, Exception) else as_message(result)


def _request(chance: random.Random, revision: int) -> object:
    def put() -> dict:
        value = chance.randbytes(chance.choice(SIZES))
        return {"key": chance.choice(KEYS), "value": value, "prev_kv": chance.random() < 0.2}

    draw = chance.random()
    if draw < 0.6:
        return rpc.PutRequest(**put())
    if draw < 0.7:
        return rpc.DeleteRangeRequest(
            key=chance.choice(KEYS), range_end=chance.choice((b"", b"k3")), prev_kv=True
        )
    if draw < 0.8:
        past = {"request_range": {"key": chance.choice(KEYS), "revision": revision}}
        return rpc.TxnRequest(success=[{"request_put": put()}, past, {"request_put": put()}])
    if draw < 0.93:
        stamp = LeaderStamp(time_ms=1000 * revision, term_id=1, history_id=1)
        return Raw(CommandKind.STAMP, stamp.SerializeToString())
    return rpc.CompactionRequest(revision=revision - chance.choice((0, 1, 10, 30)))


@pytest.mark.parametrize("seed", range(2))
def test_members_with_different_caches_do_the_same(tmp_path: Path, monkeypatch, seed: int) -> None:
    monkeypatch.setattr(journal, "PAGE_ENTRIES", 7)
    chance, source = random.Random(seed), StateMachine()
    level = encode_level(FEATURE_LEVEL, source.applier.membership.members)
    sizes = ((0, 0), (0, MAX_BYTES), (6000, 2000), (MAX_BYTES, 0), (6000, MAX_BYTES))
    twins = [Twin(tmp_path / str(number), *size) for number, size in enumerate(sizes)]
    *steady, restarted = twins
    requests: list = [Raw(CommandKind.FEATURE_LEVEL, level)]
    had_stamps = False
    for number in range(1, 151):
        entry, key, limit = source.entry(*requests), chance.choice(KEYS), chance.randrange(1, 8)
        outcomes = [(twin.feed(entry), twin.read(key)) for twin in twins]
        assert all(outcome == outcomes[0] for outcome in outcomes), f"entry {number}"
        for twin in twins:
            twin.store.compact_step(limit)
            while number % 10 == 0 and twin.store.compact_step(100):
                pass
        if number % 10 == 0:
            states = [twin.stored() for twin in twins]
            assert all(state == states[0] for state in states), f"after entry {number}"
            had_stamps |= any(
                key.startswith(REVISION_PREFIX) and is_stamp_key(key) for key, _ in states[0][0]
            )
            assert len({twin.member.state._values.used_bytes for twin in steady}) == 1
        if number % 40 == 0:
            restarted.restart()
        if number % 60 == 0:
            for twin in twins:  # this moves values into LevelDB, and frees the space that references name
                twin.member.compact_log(entry.index)
                while finish(twin.member.state.free_space(values_only=True)):
                    pass
        requests = [_request(chance, restarted.store.current_revision) for _ in range(chance.randrange(1, 5))]
    assert had_stamps
    assert steady[-1].member.state.moved_revision
    assert [twin.store.cache.memory_bytes > 0 for twin in twins] == [False, False, True, True, True]
    assert [twin.store.cache.current.memory_bytes > 0 for twin in twins[:2]] == [False, True]
    for twin in twins:
        twin.member.close()


@pytest.mark.parametrize("cache_bytes", [0, MAX_BYTES])
def test_no_read_follows_a_cached_reference_to_a_value_that_has_moved(
    tmp_path: Path, cache_bytes: int
) -> None:
    source, twin = StateMachine(), Twin(tmp_path / "member", cache_bytes, MAX_BYTES)
    with closing(twin.member):
        twin.feed(source.entry(rpc.PutRequest(key=b"early", value=bytes(100_000))))  # it fills its file
        for key in KEYS * 2:
            twin.feed(source.entry(rpc.PutRequest(key=key, value=key * 250)))
            for _ in range(10):
                twin.feed(source.entry(rpc.PutRequest(key=b"garbage", value=bytes(6000))))
        twin.feed(entry := source.entry(rpc.CompactionRequest(revision=twin.store.current_revision)))
        while twin.store.compact_step(100):
            pass
        before = twin.read(KEYS[5])
        twin.member.compact_log(entry.index)
        while finish(twin.member.state.free_space(values_only=True)):
            pass
        assert twin.member.state.moved_revision >= twin.store.index.latest(KEYS[5]) >> MAIN_SHIFT
        assert twin.read(KEYS[5]) == before
        versions = [twin.store.index.latest(key) for key in (b"early", KEYS[5])]
        references = list(map(twin.store.cache.live, versions))
        assert list(map(twin.member.state.has_moved, references)) == [False, True]


@pytest.mark.sources
def test_updates_of_busy_keys_and_their_compaction_read_no_record(monkeypatch) -> None:
    machine = StateMachine()
    hub, events = WatchHub(machine.applier.store), []
    sink = SimpleNamespace(deliver=lambda watcher, revision, batch: events.extend(batch.events) is None)
    for key in KEYS * 2:
        machine.put(key)
    machine.compact(machine.revision)
    hub.create(WatchSpec(b"\0", b"\0", prev_kv=True), sink)
    read, stubs = [], MemoryEngine.stubs

    def recording(engine, start, stop):
        for row in stubs(engine, start, stop):
            read.append(row[0])
            yield row

    monkeypatch.setattr(MemoryEngine, "get", lambda _, key: pytest.fail(f"{key} was read"))
    monkeypatch.setattr(MemoryEngine, "stubs", recording)
    machine.batch(*(rpc.PutRequest(key=key) for key in KEYS * 3))
    list(hub.notify_batch(machine.batches[-1].changes))
    machine.compact(machine.revision)
    assert [event.previous is not None for event in events] == [True] * 3 * len(KEYS)
    assert len(machine.revisions()) == len(KEYS)
    assert len(read) == 2, "only the record and the seal at which the last compaction has ended"


@pytest.mark.parametrize(("keys", "value_bytes"), [(100, 10), (3000, 10), (3000, 1000), (10**6, 10)])
def test_the_cache_takes_no_more_memory_than_its_limit(keys: int, value_bytes: int) -> None:
    limit_bytes, latest = 2**19, array("Q", bytes(8 * keys))
    gc.collect()
    tracemalloc.start()
    try:
        cache = RecordCache()
        cache.resize(limit_bytes)
        for revision in range(2, 10_000):
            number, record = revision % keys, b"\x0a%d" % revision + bytes(value_bytes)
            if latest[number]:
                cache.update(b"key/%020d" % number, pack(revision, 0), latest[number], record, record)
            else:
                cache.create(b"key/%020d" % number, pack(revision, 0), record, record, False)
            latest[number] = pack(revision, 0)
            cache.trim()
        # This file and the cache's modules, but not what other threads have allocated.
        own = [tracemalloc.Filter(True, "*/mvcc/*")]
        used_bytes = sum(trace.size for trace in tracemalloc.take_snapshot().filter_traces(own).traces)
    finally:
        tracemalloc.stop()
    assert cache.memory_bytes <= limit_bytes
    assert 0 < used_bytes < 1.25 * cache.memory_bytes, "uncompiled, each number is an object too"
