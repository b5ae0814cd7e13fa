"""A view shows one revision, whatever is written or compacted later."""

import pytest
from kvnode.mvcc.errors import CompactedError, FutureRevisionError
from kvnode.mvcc.records import parse_record
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.pb import rpc_pb2 as rpc
from kvtest.members.state_machine import StateMachine


def _written(times: int) -> StateMachine:
    machine = StateMachine()
    _write(machine, times)
    return machine


def _write(machine: StateMachine, times: int) -> None:
    for _ in range(times):
        machine.put(b"k", b"%d" % (machine.revision + 1))


def _read(view: StoreView, revision: int = 0) -> int:
    store = view.check()
    return int(parse_record(store.record(store.index.at(b"k", view.choose(revision)))).value)


def _compact(machine: StateMachine) -> Store:
    """Compact to the current revision, and delete as much as the views allow."""
    machine.compact(machine.revision, finish=False)
    return _delete(machine.applier.store)


def _delete(store: Store) -> Store:
    for _ in range(100):
        store.compact_step(1)
    return store


def test_a_view_has_the_revisions_of_its_start() -> None:
    machine = _written(5)
    machine.compact(3)
    view = StoreView(machine.applier.store)
    _write(machine, 2)
    machine.compact(5, finish=False)
    assert (_read(view), _read(view, 3)) == (6, 3)
    with pytest.raises(CompactedError):
        view.choose(2)
    with pytest.raises(FutureRevisionError):
        view.choose(7)


def test_a_view_that_is_not_held_fails_once_its_records_may_be_gone() -> None:
    machine = _written(5)
    view = StoreView(machine.applier.store)
    _write(machine, 1)
    assert not _compact(machine).is_compacting
    with pytest.raises(CompactedError):
        view.check()


def test_a_compaction_waits_only_for_held_views_that_are_older() -> None:
    machine = _written(5)
    with StoreView(machine.applier.store) as view:
        assert not _compact(machine).is_compacting
        _write(machine, 1)
        assert _compact(machine).is_compacting
        assert _read(view) == 6
    assert not _delete(machine.applier.store).is_compacting
    assert len(machine.revisions()) == 1


def test_readers_that_overlap_cannot_delay_a_compaction_forever() -> None:
    machine = _written(5)
    older = StoreView(machine.applier.store).__enter__()
    for _ in range(10):
        _write(machine, 3)
        store = _compact(machine)
        newer = StoreView(store).__enter__()
        _write(machine, 3)
        _compact(machine)
        assert _read(older) == older.revision
        older.__exit__(None, None, None)
        assert older.revision < _delete(store).compacted_revision <= newer.revision
        older = newer
    machine.reopen()
    assert not _delete(machine.applier.store).is_compacting
    assert len(machine.revisions()) == 1


def test_a_view_does_not_see_an_open_batch() -> None:
    machine = StateMachine()
    machine.put(b"k", b"1")
    machine.batch(*(rpc.PutRequest(key=b"k%d" % number) for number in range(5000)))
    store, revision = machine.applier.store, machine.revision
    deletion = rpc.DeleteRangeRequest(key=b"k", range_end=b"l")
    steps = 0
    for _ in machine.applier.steps([machine.entry(rpc.CompactionRequest(revision=9), deletion)]):
        view = StoreView(store)
        assert (view.revision, view.compact_revision, _read(view, 2)) == (revision, -1, 1)
        assert not store.is_latest(view.revision)
        steps += 1
    assert steps > 1
    assert store.is_latest(StoreView(store).revision)


def test_the_records_of_a_compaction_stay_while_a_batch_is_open() -> None:
    machine = _written(5)
    store, revision = machine.applier.store, machine.revision
    machine.compact(revision, finish=False)
    store.begin(machine.engine.batch())
    store.put(b"k", b"new", 0)
    store.compact(store.commit())
    assert (store.writer_revision, store.writer_compact_revision) == (revision + 1, revision + 1)
    assert (store.current_revision, store.compact_revision) == (revision, revision)
    assert store.compact_step(1000)
    assert not store.operations.compacted


def test_a_view_goes_on_in_the_store_that_replaces_its_own() -> None:
    machine = _written(5)
    store = machine.applier.store
    with StoreView(store) as view:
        machine.reopen()
        store.replacement = machine.applier.store
        assert view.check() is machine.applier.store
        _write(machine, 1)
        assert _compact(machine).is_compacting
        assert _read(view) == 6
    assert not _delete(machine.applier.store).is_compacting
