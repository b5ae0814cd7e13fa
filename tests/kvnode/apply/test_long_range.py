"""A range that is read in slices returns the same as one that is read at once, despite writes in between."""

import random
from unittest import mock

import pytest
from kvnode.base.steps import finish
from kvnode.mvcc.errors import CompactedError, FutureRevisionError
from kvnode.mvcc.view import StoreView
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read import range_read
from kvnode.read.range_read import RangeRead
from kvnode.read.txn import TxnRead
from kvtest.effort import effort
from kvtest.members.reading import encode_range, execute_read_txn
from kvtest.members.state_machine import StateMachine

KEYS = [b"k%03d" % number for number in range(60)]


@pytest.fixture(params=range(effort(10)))
def chance(request):
    return random.Random(request.param)


@pytest.fixture
def small_slices(monkeypatch):
    monkeypatch.setattr(range_read, "STEP_KEYS", 7)
    monkeypatch.setattr(range_read, "STEP_BYTES", 100)
    monkeypatch.setattr(range_read, "SHORT_BYTES", 100)


def change(machine, chance):
    key = chance.choice(KEYS)
    if chance.random() < 0.25:
        machine.delete(key)
    else:
        machine.put(key, b"v" * chance.randrange(40))


def random_request(machine, chance):
    current = machine.applier.store.current_revision
    start, end = sorted(chance.choices(KEYS, k=2))
    request = rpc.RangeRequest(
        key=chance.choice([b"\0", start]),
        range_end=chance.choice([b"\0", end]),
        limit=chance.choice([0, 0, 1, 6, 7, 8, 13, 1000]),
        revision=chance.choice([0, current, current - 1, chance.randint(1, current)]),
        sort_order=chance.choice(list(rpc.RangeRequest.SortOrder.values())),
        sort_target=chance.choice([rpc.RangeRequest.KEY, *rpc.RangeRequest.SortTarget.values()]),
        keys_only=chance.random() < 0.3,
        count_only=chance.random() < 0.1,
    )
    if chance.random() < 0.3:
        request.min_mod_revision = chance.randint(1, current)
    if chance.random() < 0.1:
        request.max_create_revision = chance.randint(1, current)
    return request


@pytest.mark.costly
def test_a_range_in_slices_returns_the_state_at_its_start(small_slices, chance):
    machine = StateMachine()
    for _ in range(300):
        change(machine, chance)
    store = machine.applier.store
    for _ in range(400):
        request = random_request(machine, chance)
        with mock.patch.multiple(range_read, STEP_KEYS=1000, STEP_BYTES=2**20):
            expected = encode_range(store, request)
        reading = RangeRead(StoreView(store), request)
        header_revision = store.current_revision
        for _ in reading.steps():
            change(machine, chance)
        assert b"".join(reading.parts()) == expected, request
        assert reading.view.revision == header_revision


@pytest.mark.costly
def test_a_transaction_in_slices_returns_the_same(small_slices, chance):
    machine = StateMachine()
    for _ in range(300):
        change(machine, chance)
    store = machine.applier.store
    for _ in range(100):
        branches = [
            [rpc.RequestOp(request_range=random_request(machine, chance)) for _ in range(chance.randrange(7))]
            for _ in range(2)
        ]
        compare = rpc.Compare(key=KEYS[0], target=rpc.Compare.VERSION, result=rpc.Compare.GREATER)
        request = rpc.TxnRequest(success=branches[0], failure=branches[1], compare=[compare])
        expected = execute_read_txn(store, request)
        reading = TxnRead(StoreView(store), request)
        for _ in reading.steps():
            change(machine, chance)
        header = rpc.TxnResponse()
        header.header.revision = reading.view.revision
        assert (
            rpc.TxnResponse.FromString(b"".join([header.SerializeToString(), *reading.parts()])) == expected
        ), request


def test_the_size_of_a_slice_is_limited(small_slices):
    machine = StateMachine()
    for key in KEYS:
        machine.put(key, b"v")
    store = machine.applier.store
    steps = 0
    reading = RangeRead(StoreView(store), rpc.RangeRequest(key=b"\0", range_end=b"\0"))
    for _ in reading.steps():
        steps += 1
    assert steps >= len(KEYS) // 7


def test_a_compaction_between_slices_ends_a_range(small_slices):
    machine = StateMachine()
    for key in KEYS:
        machine.put(key, b"v")
    store = machine.applier.store
    reading = RangeRead(StoreView(store), rpc.RangeRequest(key=b"\0", range_end=b"\0"))
    steps = reading.steps()
    next(steps)
    machine.put(b"a", b"1")
    machine.put(b"a", b"2")
    machine.compact(store.current_revision)
    store.compact_step(1000)
    with pytest.raises(CompactedError):
        finish(steps)


def test_a_future_revision_is_refused_at_once():
    machine = StateMachine()
    machine.put(b"a", b"1")
    with pytest.raises(FutureRevisionError):
        RangeRead(StoreView(machine.applier.store), rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=9))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        pytest.param({}, True, id="all"),
        pytest.param({"range_end": b""}, False, id="one-key"),
        pytest.param({"key": b"k050"}, False, id="few-keys"),
        pytest.param({"limit": 500}, True, id="limit-above"),
        pytest.param({"limit": 10}, False, id="limit-below"),
        pytest.param({"limit": 10, "revision": 70}, False, id="limit-at-a-recent-revision"),
        pytest.param({"count_only": True}, False, id="count"),
        pytest.param({"limit": 10, "sort_target": rpc.RangeRequest.MOD, "sort_order": 1}, True, id="sorted"),
        pytest.param({"limit": 10, "min_mod_revision": 60}, True, id="all-are-filtered"),
        pytest.param({"revision": 70}, True, id="old-revision"),
    ],
)
def test_a_range_yields_only_if_it_reads_many_pairs(monkeypatch, fields, expected):
    monkeypatch.setattr(range_read, "STEP_KEYS", 20)
    machine = StateMachine()
    for key in [*KEYS, *KEYS]:
        machine.put(key, b"v")
    request = rpc.RangeRequest(**{"key": b"\0", "range_end": b"\0", **fields})
    assert bool(list(RangeRead(StoreView(machine.applier.store), request).steps())) == expected


def test_a_range_of_a_few_large_pairs_yields(small_slices):
    machine = StateMachine()
    for key in KEYS[:7]:
        machine.put(key, b"v" * 200)

    def yields(**fields):
        request = rpc.RangeRequest(key=b"\0", range_end=b"\0", **fields)
        return bool(list(RangeRead(StoreView(machine.applier.store), request).steps(1000)))

    assert yields()
    assert not yields(limit=4)
    assert not yields(keys_only=True)
