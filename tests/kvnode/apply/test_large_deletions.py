"""A deletion that writes its tombstones ahead of its batch has the same result as any other."""

from contextlib import closing

import pytest
from kvnode.apply import writes
from kvnode.apply.applier import Applier
from kvnode.mvcc import store
from kvnode.mvcc.events import StoredChanges
from kvnode.mvcc.watch import WatchHub, WatchSpec
from kvnode.pb import rpc_pb2 as pb
from kvnode.storage.leveldb.engine import LevelDbEngine
from kvtest.members.state_machine import StateMachine

ALL = {"key": b"k", "range_end": b"l"}
DELETIONS = {
    "range": pb.DeleteRangeRequest(**ALL, prev_kv=True),
    "lease": pb.LeaseRevokeRequest(ID=7),
    "txn": pb.TxnRequest(
        success=[
            {"request_delete_range": {"key": b"k20", "range_end": b"l"}},
            {"request_put": {"key": b"z"}},
            {"request_delete_range": {"key": b"k", "range_end": b"k20"}},
            {"request_put": {"key": b"y"}},
        ]
    ),
}


class Sink:
    def __init__(self):
        self.events = []

    def deliver(self, watcher, revision, batch):
        self.events += pb.WatchResponse.FromString(batch.encoded).events
        return True


def write_ahead(monkeypatch):
    monkeypatch.setattr(store, "AHEAD_BYTES", 0)
    monkeypatch.setattr(store, "AHEAD_CHANGES", 2)
    monkeypatch.setattr(writes, "RECORDS_PER_STEP", 5)


def filled():
    machine = StateMachine()
    machine.do(pb.LeaseGrantRequest(ID=7, TTL=60))
    machine.batch(*[pb.PutRequest(key=b"k%02d" % (number % 40), lease=7) for number in range(50)])
    return machine


@pytest.mark.parametrize("name", DELETIONS)
def test_answers_records_hashes_and_events_are_the_same(monkeypatch, name):
    def outcome(kind):
        machine = filled()
        hub, sinks = WatchHub(machine.applier.store), [Sink(), Sink(), Sink()]
        for sink, keys in zip(sinks, [(b"a", b"\0"), (b"k15", b"k25"), (b"k33", b"")], strict=True):
            hub.create(WatchSpec(*keys, prev_kv=True), sink)
        answers = machine.batch(pb.PutRequest(key=b"a"), DELETIONS[name], pb.PutRequest(key=b"k33"))
        assert isinstance(machine.batches[-1].changes[1][1], kind)
        list(hub.notify_batch(machine.batches[-1].changes))
        return answers, list(machine.engine.iterate()), [sink.events for sink in sinks]

    expected = outcome(list)
    write_ahead(monkeypatch)
    assert outcome(StoredChanges) == expected


def test_a_crash_at_any_step_leaves_all_keys(monkeypatch, tmp_path):
    write_ahead(monkeypatch)
    machine = filled()
    before, entry = list(machine.engine.iterate()), machine.entry(DELETIONS["lease"])
    with closing(LevelDbEngine(tmp_path / "db", create=True)) as engine:
        engine.load(before)
    for count in range(1, 8):
        with closing(LevelDbEngine(tmp_path / "db", create=False)) as engine:
            assert list(engine.iterate()) == before
            steps = Applier(engine, is_local=bool).steps([entry])
            for _ in range(count):
                next(steps)()
            assert len(list(engine.iterate())) > len(before)
    machine.feed(entry)
    with closing(LevelDbEngine(tmp_path / "db", create=False)) as engine:
        Applier(engine, is_local=bool).apply([entry])
        assert list(engine.iterate()) == list(machine.engine.iterate())
