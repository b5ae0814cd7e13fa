"""Compaction works in steps, survives restarts, and does not change what clients can read."""

import pytest
from kvnode.base.steps import finish
from kvnode.mvcc.errors import CompactedError, FutureRevisionError
from kvnode.mvcc.hashing import RevisionHash
from kvnode.mvcc.revision import parse_key
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read.range_read import execute_range
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import seal_key
from kvtest.members.memory_engine import MemoryEngine
from kvtest.members.state_machine import StateMachine


def _machine(puts):
    machine = StateMachine()
    for key in puts:
        if key.startswith("-"):
            machine.delete(key[1:].encode())
        else:
            machine.put(key.encode())
    return machine


def _revisions(machine):
    """Return the revisions of the stored records."""
    return [parse_key(key) >> 26 for key in machine.revisions()]


def _range(machine, revision=0):
    return execute_range(
        machine.applier.store, rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
    )


def test_a_compaction_keeps_the_latest_version_of_each_key():
    machine = _machine(["a", "b", "a", "a", "b"])
    machine.compact(5)
    assert _revisions(machine) == [3, 5, 6]
    assert machine.applier.store.compacted_revision == 5


def test_a_compaction_keeps_a_deletion_only_at_its_own_revision():
    machine = _machine(["a", "-a", "b"])
    machine.compact(3)
    assert _revisions(machine) == [3, 4]
    machine.compact(4)
    assert _revisions(machine) == [4]


def test_a_kept_deletion_can_be_compacted_after_a_restart():
    machine = _machine(["a", "-a", "b"])
    machine.compact(3)
    machine.reopen()
    machine.compact(4)
    assert _revisions(machine) == [4]


def test_the_compacted_revision_can_be_read_but_no_older_one():
    machine = _machine(["a", "a", "a"])
    before = _range(machine, 3)
    machine.compact(3, finish=False)
    assert _range(machine, 3) == before
    with pytest.raises(CompactedError, match="required revision has been compacted"):
        _range(machine, 2)


@pytest.mark.parametrize("revision", [-1, 2, 3])
def test_a_second_compaction_must_have_a_higher_revision(revision):
    machine = _machine(["a", "a", "a"])
    machine.compact(3)
    with pytest.raises(CompactedError):
        machine.compact(revision)


def test_future_revisions_can_not_be_compacted():
    machine = _machine(["a"])
    with pytest.raises(FutureRevisionError):
        machine.compact(3)
    machine.compact(2)


def test_the_result_does_not_depend_on_the_size_of_steps():
    keys = ["a", "b", "a", "-a", "c", "b", "a", "c", "-b", "a"]
    whole, sliced = _machine(keys), _machine(keys)
    whole.compact(10, finish=False)
    while whole.applier.store.compact_step(1000):
        pass
    sliced.compact(10, finish=False)
    while sliced.applier.store.compact_step(1):
        pass
    assert whole.dump() == sliced.dump()


def test_a_step_covers_fewer_large_records():
    machine = StateMachine()
    for _ in range(20):
        machine.put(b"a", b"v" * 2**20)
    machine.compact(machine.revision, finish=False)
    assert machine.applier.store.compact_step(100)
    assert 15 < len(_revisions(machine)) < 20


@pytest.mark.parametrize("steps", range(12))
def test_a_compaction_is_completed_after_a_restart(steps):
    keys = ["a", "b", "a", "-a", "c", "b", "a", "c", "-b", "a"]
    whole, cut = _machine(keys), _machine(keys)
    whole.compact(10)
    cut.compact(10, finish=False)
    for _ in range(steps):
        cut.applier.store.compact_step(1)
    cut.reopen()
    while cut.applier.store.compact_step(2):
        pass
    assert cut.dump() == whole.dump()
    assert cut.applier.store.is_compacting is False


def test_after_a_restart_a_step_deletes_only_what_is_left():
    """The saved index still has all versions. A step that deleted them again could take seconds."""
    machine = _machine(["a"] * 50)
    saved = list(machine.applier.store.copy_index()[1])
    machine.compact(51, finish=False)
    for _ in range(3):
        machine.applier.store.compact_step(10)
    left = len(_revisions(machine))
    machine.reopen(saved)
    store = machine.applier.store
    before = store.operations.compacted
    store.compact_step(1)
    assert (store.operations.compacted - before, len(_revisions(machine))) == (1, left - 1)


def test_only_records_that_exist_are_sought(monkeypatch):
    """Seeking a deleted record passes all deletions after it.  An interrupted compaction leaves many."""
    machine = _machine(["a", "b", "c"])
    machine.compact(4)
    for key in (b"a", b"b", b"c"):
        machine.put(key)
    saved = list(machine.applier.store.copy_index()[1])
    machine.compact(7, finish=False)
    machine.applier.store.compact_step(4)
    assert _revisions(machine)[0] > 2
    machine.reopen(saved)
    sought, stubs_at = [], MemoryEngine.stubs_at

    def recording(engine, keys):
        sought.extend(parse_key(key) >> 26 for key in keys)
        return stubs_at(engine, keys)

    monkeypatch.setattr(MemoryEngine, "stubs_at", recording)
    while machine.applier.store.compact_step(2):
        pass
    assert (sought, _revisions(machine)) == ([], [5, 6, 7])
    machine.put(b"a")
    machine.compact(8)
    assert (sought, _revisions(machine)) == ([5], [6, 7, 8])


def test_a_second_compaction_can_start_during_the_first():
    keys = ["a", "b", "a", "-a", "c", "b", "a", "c", "-b", "a"]
    whole, raised = _machine(keys), _machine(keys)
    whole.compact(10)
    raised.compact(6, finish=False)
    raised.applier.store.compact_step(2)
    raised.compact(10)
    assert raised.revisions().keys() == whole.revisions().keys()


def test_a_second_compaction_removes_deletions_that_the_first_kept():
    whole, raised = StateMachine(), StateMachine()
    for machine in (whole, raised):
        machine.put(b"a")
        machine.put(b"b")
        machine.delete(b"a", b"z")
        machine.put(b"c")
    whole.compact(5)
    raised.compact(4, finish=False)
    raised.applier.store.compact_step(3)
    raised.compact(5)
    assert _revisions(raised) == _revisions(whole) == [5]


def test_the_seal_of_a_revision_without_changes_is_deleted():
    """A standby makes such a revision at the end of a fill."""
    machine = _machine(["a"])
    store, batch = machine.applier.store, machine.engine.batch()
    store.begin(batch)
    store.move_to(10, 1)
    store.commit()
    store.complete(machine.applier.applied_index, 1)
    machine.engine.write(batch)
    store.end()
    machine.put(b"a")
    machine.compact(11)
    assert machine.engine.get(seal_key(10)) is None


def test_writes_during_a_compaction_are_kept():
    machine = _machine(["a", "a", "a"])
    machine.compact(4, finish=False)
    machine.applier.store.compact_step(1)
    machine.put(b"a")
    machine.delete(b"a")
    while machine.applier.store.compact_step(1):
        pass
    assert _revisions(machine) == [4, 5, 6]


def test_retained_bytes_is_the_size_of_all_records():
    machine = _machine(["a", "b", "a", "-a", "c", "b", "a"])

    def stored():
        return sum(len(key) + len(value) for key, value in machine.revisions().items())

    assert machine.applier.store.retained_bytes == stored()
    machine.compact(7)
    assert machine.applier.store.retained_bytes == stored()
    machine.reopen()
    assert machine.applier.store.retained_bytes == stored()


def test_records_left_by_an_earlier_compaction_are_deleted_once():
    machine = _machine(["a", "b"])
    machine.compact(3)
    machine.reopen()
    machine.put(b"a")
    machine.put(b"b")
    store = machine.applier.store
    machine.compact(5)
    assert store.operations.compacted == 2
    assert _revisions(machine) == [4, 5]
    assert store.retained_bytes == sum(len(key) + len(value) for key, value in machine.revisions().items())


def test_the_hash_is_that_of_etcd_for_the_same_history():
    """etcd 3.6.14 returns these numbers for: put a=1, put b=2, put a=3, delete b, compact 3."""
    machine = StateMachine()
    assert machine.hash() == 1084519789
    machine.put(b"a", b"1")
    machine.put(b"b", b"2")
    machine.put(b"a", b"3")
    machine.delete(b"b")
    assert [machine.hash(revision) for revision in (2, 3, 4, 5)] == [
        2587454935,
        1827592406,
        2069675932,
        1125682900,
    ]
    machine.compact(3)
    assert [machine.hash(revision) for revision in (4, 5)] == [1107643163, 1468967122]


def test_the_hash_does_not_depend_on_the_progress_of_a_compaction():
    keys = ["a", "b", "a", "-a", "c", "b", "a", "c", "-b", "a"]
    machine = _machine(keys)
    machine.compact(8, finish=False)
    expected = {revision: machine.hash(revision) for revision in range(8, 12)}
    while machine.applier.store.compact_step(1):
        assert {revision: machine.hash(revision) for revision in range(8, 12)} == expected
    assert {revision: machine.hash(revision) for revision in range(8, 12)} == expected
    machine.reopen()
    assert {revision: machine.hash(revision) for revision in range(8, 12)} == expected


def test_a_hash_in_slices_covers_the_state_at_its_start():
    machine = _machine(["a", "b", "a", "c"])
    expected = machine.hash()
    sliced = RevisionHash(machine.applier.store)
    steps = sliced.steps(1)
    next(steps)
    machine.put(b"a")
    machine.compact(4)
    assert (finish(steps), sliced.revision, sliced.compact_revision) == (expected, 5, -1)


def test_a_hash_fails_if_its_revision_is_compacted():
    machine = _machine(["a", "b", "a", "c"])
    steps = RevisionHash(machine.applier.store, 3).steps(1)
    next(steps)
    machine.compact(4)
    with pytest.raises(CompactedError):
        next(steps)


@pytest.mark.parametrize(("revision", "error"), [(6, FutureRevisionError), (2, CompactedError)])
def test_a_hash_of_an_unreadable_revision_is_refused(revision, error):
    machine = _machine(["a", "b", "a", "c"])
    machine.compact(3)
    with pytest.raises(error):
        RevisionHash(machine.applier.store, revision)


def test_different_values_have_different_hashes():
    first, second = StateMachine(), StateMachine()
    first.put(b"a", b"1")
    second.put(b"a", b"2")
    assert first.hash() != second.hash()


def test_a_missing_record_is_reported_as_damage():
    machine = _machine(["a"])
    machine.reopen()
    batch = machine.engine.batch()
    (db_key,) = machine.revisions()
    batch.delete(db_key)
    machine.engine.write(batch)
    with pytest.raises(StorageCorruptError):
        _range(machine)


def test_a_copy_of_the_index_from_before_a_compaction_is_ignored() -> None:
    machine = StateMachine()
    machine.put(b"a")
    _, pieces = machine.applier.store.copy_index()
    copy = list(pieces)
    machine.delete(b"a")
    machine.put(b"b")
    machine.compact(machine.revision)  # deletes the tombstone of "a"
    machine.reopen(copy)
    keys = [key for key, _ in machine.applier.store.index.slice(b"", None, 2**30)[0]]
    assert keys == [b"b"]
