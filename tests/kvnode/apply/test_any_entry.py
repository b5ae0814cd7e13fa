"""All members apply any entry the same way, even an invalid one."""

import os
import pickle
import subprocess
import sys

import pytest
from kvnode.apply.applier import AppliedBatch, BrokenCommandError
from kvnode.apply.errors import KeyNotProvidedError, MalformedCommandError, UnknownAlarmError
from kvnode.apply.faults import apply_again
from kvnode.mvcc.store import Store
from kvnode.pb import rpc_pb2 as rpc
from kvnode.raft.types import Entry
from kvnode.status import InternalError
from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.keyspace import alarm_key
from kvtest.hunts.any_log import LogMaker, outcome, run
from kvtest.members.state_machine import StateMachine


@pytest.mark.parametrize("seed", range(12))
@pytest.mark.sample(4)
def test_members_stay_equal_after_a_log_of_random_entries(seed):
    run(seed, entries=150)


@pytest.mark.costly
def test_members_with_different_implementations_of_protobuf_stay_equal():
    entries = [entry for seed in range(5) for entry in _log(seed)]
    log = [entry._replace(index=index) for index, entry in enumerate(entries, 2)]
    environment = {
        **os.environ,
        "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python",
        "PYTHONPATH": os.pathsep.join(sys.path),
        "KVNODE_PURE": "1",
    }
    other = subprocess.run(
        [sys.executable, "-m", "kvtest.hunts.any_log"],
        input=pickle.dumps([tuple(entry) for entry in log]),
        env=environment,
        capture_output=True,
        check=True,
    )
    assert other.stdout.decode().split() == ["python", outcome(log)]


def _log(seed: object) -> list[Entry]:
    maker = LogMaker(f"protobuf {seed}")
    return [maker.entry(index) for index in range(100)]


@pytest.mark.parametrize("alarm", [3, 4, 255, 300, -1, 2**31 - 1])
def test_an_alarm_of_an_unknown_type_is_refused(alarm):
    machine = StateMachine()
    with pytest.raises(UnknownAlarmError):
        machine.do(rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=7, alarm=alarm))
    assert not machine.applier.alarms


def test_stored_alarms_of_unknown_types_are_ignored():
    machine = StateMachine()
    batch = machine.engine.batch()
    for alarm in (rpc.NOSPACE, 3, 4):
        batch.put(alarm_key(7, alarm), b"")
    machine.engine.write(batch)
    machine.reopen()
    assert list(machine.applier.alarms) == [(7, rpc.NOSPACE)]


def test_invalid_requests_are_also_refused_when_they_are_applied():
    machine = StateMachine()
    for request in (rpc.PutRequest(value=b"v"), rpc.DeleteRangeRequest(range_end=b"\0")):
        with pytest.raises(KeyNotProvidedError):
            machine.do(request)
    assert machine.revision == 1


# Errors in the code that applies commands.


def feed(machine: StateMachine, *entries: Entry) -> AppliedBatch:
    """Apply entries like a member."""
    try:
        return machine.feed(*entries)
    except BrokenCommandError as fault:
        machine.applier, batch = apply_again(machine.applier, entries, fault)
        return batch


@pytest.fixture
def broken_store(monkeypatch):
    """A store that fails to put the key "bad"."""
    put = Store.put

    def put_unless_bad(store: Store, key: bytes, value: bytes, lease: int) -> None:
        put(store, key, value, lease)
        if key == b"bad":
            raise ZeroDivisionError

    monkeypatch.setattr(Store, "put", put_unless_bad)


def _put(key: bytes) -> rpc.RequestOp:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key))


@pytest.mark.usefixtures("broken_store")
@pytest.mark.sources
def test_a_command_that_fails_halfway_changes_nothing_and_the_others_are_applied():
    machine = StateMachine()
    machine.put(b"before")
    entries = [
        machine.entry(rpc.PutRequest(key=b"a")),
        machine.entry(
            rpc.PutRequest(key=b"b"),
            rpc.TxnRequest(success=[_put(b"half"), _put(b"bad"), _put(b"other half")]),
            rpc.PutRequest(key=b"c"),
        ),
        machine.entry(rpc.PutRequest(key=b"bad")),
        machine.entry(rpc.PutRequest(key=b"d")),
    ]
    batch = feed(machine, *entries)
    assert isinstance(batch.fault.__cause__, ZeroDivisionError)
    assert {type(answer) for _, answer in batch.results} == {InternalError}
    assert len(batch.results) == 6
    assert batch.skipped_indexes == (entries[1].index, entries[2].index)
    keys = [key for key, _ in machine.applier.store.index.slice(b"", None, 2**30)[0]]
    assert keys == [b"a", b"b", b"before", b"c", b"d"]
    assert machine.put(b"e").header.revision == 7
    one_by_one = StateMachine()
    for entry in machine.log:
        feed(one_by_one, entry)
    assert one_by_one.dump() == machine.dump()


@pytest.mark.sources
def test_a_write_is_applied_even_if_its_answer_can_not_be_created(monkeypatch):
    def fail(*_: object) -> None:
        raise ZeroDivisionError

    machine, other = StateMachine(), StateMachine()
    other.applier.is_local = lambda request_id: False
    machine.put(b"k")
    txn = rpc.TxnRequest(
        success=[_put(b"a"), rpc.RequestOp(request_range=rpc.RangeRequest(key=b"k")), _put(b"b")]
    )
    monkeypatch.setattr("kvnode.read.txn.encode_key", fail)
    entry = machine.entry(txn)
    batch = feed(machine, entry)
    assert [type(answer) for _, answer in batch.results] == [InternalError]
    assert not batch.skipped_indexes
    other.feed(*machine.log)
    assert machine.dump() == other.dump()


@pytest.mark.sources
def test_disk_errors_are_not_treated_as_broken_commands(monkeypatch):
    def fail(*_: object, **__: object) -> None:
        raise StorageCorruptError("state database", "unreadable")

    machine = StateMachine()
    machine.put(b"k")
    monkeypatch.setattr(Store, "scanned_record", fail)
    with pytest.raises(StorageCorruptError):
        machine.put(b"k", prev_kv=True)


def test_the_commands_before_a_truncated_one_are_applied():
    machine = StateMachine()
    entry = machine.entry(rpc.PutRequest(key=b"a"), rpc.PutRequest(key=b"b", value=b"value"))
    results = machine.feed(entry._replace(data=entry.data[:-1])).results
    assert [type(answer) for _, answer in results] == [rpc.PutResponse, MalformedCommandError]
    assert machine.revision == 2
