"""The current records are exact, stay within their limit, and come back after they were dropped."""

import random
import tracemalloc

import pytest
from kvnode.base.steps import finish
from kvnode.mvcc import current_records, store
from kvnode.mvcc.current_records import CurrentRecords
from kvnode.mvcc.filling import fill_cache
from kvnode.mvcc.revision import pack
from kvnode.pb import rpc_pb2 as rpc
from kvtest.members.state_machine import StateMachine

LIMIT_BYTES = 2**20


def with_room(limit_bytes=LIMIT_BYTES):
    current = CurrentRecords()
    current.resize(limit_bytes)
    return current


@pytest.mark.parametrize("first", [1, 2**38 - 100, 2**63 - 2**20])
@pytest.mark.parametrize("seed", range(3))
def test_they_behave_like_a_dictionary(first, seed, monkeypatch):
    monkeypatch.setattr(current_records, "BLOCK_RECORDS", [2, 5, 64][seed])
    chance, current, model = random.Random(seed), with_room(), {}
    # Revisions 255 apart have the same tag.
    known = [pack(first + 51 * chance.randrange(200), chance.choice([0, 1, 255])) for _ in range(400)]
    for _ in range(3000):
        packed = chance.choice(known)
        if packed in model:
            assert current.get(packed) == model[packed]
            if chance.random() < 0.6:
                assert current.pop(packed) == model.pop(packed)
        else:
            assert (current.get(packed), current.pop(packed)) == (b"", b"")
            model[packed] = chance.randbytes(chance.choice([1, 100, 2048]))
            assert current.add(packed, model[packed])
    assert [current.pop(packed) for packed in model] == list(model.values())
    assert (current.memory_bytes, current.is_incomplete) == (0, False)


@pytest.mark.parametrize("size", [20, 130, 2000])
@pytest.mark.parametrize("kept_share", [1, 0.6, 0.02])
def test_they_count_their_memory(size, kept_share):
    chance = random.Random(size)
    tracemalloc.start()
    try:
        current, count = with_room(), 0
        while current.add(pack(2**40 + count, 0), bytes(size)):
            count += 1
        for number in range(count):
            if chance.random() > kept_share:
                current.pop(pack(2**40 + number, 0))
        traces = tracemalloc.take_snapshot().filter_traces(
            [tracemalloc.Filter(True, name) for name in (__file__, current_records.__file__)]
        )
    finally:
        tracemalloc.stop()
    assert sum(trace.size for trace in traces.traces) - 5000 <= current.memory_bytes <= LIMIT_BYTES
    assert count * size > LIMIT_BYTES // 2.1
    assert current.is_incomplete


def cached_keys(machine, keys):
    state = machine.applier.store
    return [key for key in keys if state.cache.get(state.index.latest(key))]


def test_dropped_records_come_back_although_keys_change_meanwhile():
    machine, keys = StateMachine(), [b"%04d" % number for number in range(700)]
    state = machine.applier.store
    current = state.cache.current
    state.resize_cache(0)
    for key in keys + keys[::2]:
        machine.put(key)
    assert (cached_keys(machine, keys), current.is_worth_filling) == ([], False)
    for limit_bytes in 10_000, LIMIT_BYTES:
        current.resize(limit_bytes)
        assert current.is_worth_filling
        for number, _ in enumerate(fill_cache(state)):
            machine.put(keys[-number])
        assert not current.is_worth_filling
    assert cached_keys(machine, keys) == keys
    before_bytes = current.memory_bytes
    finish(fill_cache(state))
    assert current.memory_bytes == before_bytes


@pytest.mark.parametrize("is_large", [False, True])
def test_deleted_keys_leave_no_record(is_large, monkeypatch):
    if is_large:
        monkeypatch.setattr(store, "AHEAD_BYTES", 0)
    machine, keys = StateMachine(), [b"%04d" % number for number in range(100)]
    state = machine.applier.store
    state.cache.current.resize(LIMIT_BYTES)
    for key in keys + keys[::2]:
        machine.put(key)
    machine.applier.apply((machine.entry(rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0")),))
    state.resize_cache(0)  # busy keys would now be handed on
    assert (len(state), state.cache.current.memory_bytes) == (0, 0)
