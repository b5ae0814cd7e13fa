"""Long lists of small values that were written in another order than that of their keys."""

import random
from contextlib import closing
from itertools import pairwise

import pytest
from kvnode.mvcc import scanned
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvnode.read.range_read import RangeRead, execute_range
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvnode.storage.wal.engine import WalEngine
from kvtest.members.state_machine import StateMachine

KEYS = 8000
OLD_REVISION = KEYS // 100 + 1
ALL = {"key": b"\0", "range_end": b"\0"}
SCANNED = [
    {},
    {"revision": OLD_REVISION},
    {"sort_order": "DESCEND"},
    {"limit": KEYS - 500},
    {"sort_target": "VERSION", "sort_order": "ASCEND"},
    {"sort_target": "VALUE", "sort_order": "ASCEND"},
    {"sort_target": "VALUE", "sort_order": "DESCEND", "limit": 10},
]
LOOKED_UP = [
    {"sort_target": "MOD", "sort_order": "DESCEND", "limit": 3000},
    {"keys_only": True},
    {"limit": 1500},
    {"min_mod_revision": OLD_REVISION},
    {"count_only": True},
]


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """The same data in memory, where nothing is scanned, and in LevelDB's tables."""
    chance, machine, folder = random.Random(1), StateMachine(), tmp_path_factory.mktemp("state")
    keys = [b"%05d" % number for number in chance.sample(range(KEYS), KEYS)]
    for at in range(0, KEYS, 100):
        puts = [{"key": key, "value": chance.randbytes(chance.randrange(400))} for key in keys[at : at + 100]]
        machine.do(TxnRequest(success=[{"request_put": put} for put in puts]))
    for key in keys[:50]:
        machine.put(key, chance.randbytes(2000))  # in a file for large values
    for key in keys[50:100]:
        machine.delete(key)
    with (
        closing(WalEngine(folder / "log", create=True)) as log,
        closing(LevelDbEngine(folder / "state", create=True, log=log)) as engine,
    ):
        engine.load(list(machine.engine.iterate()))
        engine.compact_range()
        yield machine.applier.store, Store(engine)


def read_in_steps(store, options):
    """Return the answer, and the memory of the scan after each step."""
    read, held = RangeRead(StoreView(store), RangeRequest(**ALL, **options)), []
    for step in read.steps():
        held.append(read._scanned.held_bytes)
        if step:
            step()
    return b"".join(read.parts()), [*held, read._scanned.held_bytes]


@pytest.mark.parametrize("options", SCANNED + LOOKED_UP, ids=str)
def test_only_a_list_that_reads_most_records_scans(stores, options):
    answer, held = read_in_steps(stores[1], options)
    assert answer == read_in_steps(stores[0], options)[0]
    assert (max(held) > 100 * KEYS) == (options in SCANNED)
    assert held[-1] == 0


def test_a_scan_takes_short_steps(stores):
    held = read_in_steps(stores[1], {})[1]
    assert max(after - before for before, after in pairwise(held)) < max(held) / 3


@pytest.mark.sources
@pytest.mark.parametrize(("limit", "value"), [("MAX_RECORDS", 5000), ("MAX_BYTES", 900_000)])
def test_a_scan_is_bounded(stores, monkeypatch, limit, value):
    expected, unbounded = read_in_steps(stores[1], {})
    monkeypatch.setattr(scanned, limit, value)
    answer, held = read_in_steps(stores[1], {})
    assert answer == expected
    assert 0 < max(held) < 0.8 * max(unbounded)


def test_a_list_that_is_left_on_disk_drops_its_scan(stores):
    read = RangeRead(StoreView(stores[1]), RangeRequest(**ALL))
    for _ in read.steps():
        if read._scanned.held_bytes > 100 * KEYS:
            read.leave_on_disk()
        assert not (read.is_on_disk and read._scanned.held_bytes)
    assert read.is_on_disk
    assert len(read.stored.versions) == execute_range(stores[0], RangeRequest(**ALL, count_only=True)).count
