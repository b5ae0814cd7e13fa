"""Special cases and limits of transactions. `test_requests_like_etcd` compares their answers with etcd's."""

import pytest
from kvnode.apply.errors import TooManyOpsError
from kvnode.apply.txn import check_comparisons, execute_branch
from kvnode.apply.writes import KeyWriter
from kvnode.base.steps import finish
from kvnode.mvcc.errors import CompactedError
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read import range_read
from kvnode.read.txn import RangeReader, choose_branch
from kvtest.members.reading import execute_read_txn
from kvtest.members.state_machine import StateMachine

EQUAL, VERSION = rpc.Compare.EQUAL, rpc.Compare.VERSION


def put(key, value=b"v", **fields):
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, **fields))


def delete(key, range_end=b"", **fields):
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=range_end, **fields))


def get(key, range_end=b"", **fields):
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key, range_end=range_end, **fields))


def nested(success=(), failure=(), compare=()):
    return rpc.RequestOp(request_txn=rpc.TxnRequest(success=success, failure=failure, compare=compare))


@pytest.fixture
def machine():
    """A machine with a at revision 2, and b at 3 and 4 (version 2)."""
    machine = StateMachine()
    machine.put(b"a", b"1")
    machine.put(b"b", b"1")
    machine.put(b"b", b"2")
    return machine


def txn(machine, success=(), failure=(), compare=()):
    return machine.do(rpc.TxnRequest(success=success, failure=failure, compare=compare))


@pytest.mark.parametrize("step_keys", [pytest.param(1000, id="at-once"), pytest.param(1, id="in-slices")])
def test_a_range_returns_earlier_writes_of_its_transaction(machine, monkeypatch, step_keys):
    monkeypatch.setattr(range_read, "STEP_KEYS", step_keys)
    response = txn(machine, [put(b"x", b"new"), delete(b"a"), get(b"a", b"z"), put(b"y")])
    found = response.responses[2].response_range
    assert [(pair.key, pair.mod_revision) for pair in found.kvs] == [(b"b", 4), (b"x", 5)]
    assert found.count == 2


def test_a_transaction_can_delete_a_range_and_put_one_of_its_keys(machine):
    txn(machine, [delete(b"a", b"\0"), put(b"b", b"", ignore_value=True)])
    (pair,) = txn(machine, [get(b"\0", b"\0")]).responses[0].response_range.kvs
    assert (pair.key, pair.create_revision, pair.version, pair.value) == (b"b", 5, 1, b"")
    machine.compact(5)
    machine.reopen()
    assert txn(machine, [get(b"\0", b"\0")]).responses[0].response_range.count == 1


def test_members_without_the_client_reach_the_same_state(machine):
    follower = StateMachine()
    follower.applier.is_local = lambda request_id: False
    txn(machine, [put(b"x"), nested([delete(b"a"), get(b"b")])], [])
    results = follower.feed(*machine.log).results
    assert (results, follower.dump()) == ([], machine.dump())


def test_a_read_only_transaction_does_not_need_the_log(machine):
    store = machine.applier.store
    request = rpc.TxnRequest(
        compare=[rpc.Compare(key=b"a", target=VERSION, result=EQUAL, version=1)],
        success=[get(b"a"), get(b"b", revision=3)],
    )
    response = execute_read_txn(store, request)
    assert response.header.revision == 4
    assert [each.response_range.kvs[0].value for each in response.responses] == [b"1", b"1"]
    assert response.responses[1].response_range.header.revision == 4
    machine.compact(4)
    with pytest.raises(CompactedError):
        execute_read_txn(store, request)


def test_ranges_that_exceed_the_size_of_a_response_are_not_read(machine):
    store, response = machine.applier.store, rpc.TxnResponse()
    branch = finish(choose_branch(store, rpc.TxnRequest(success=[get(b"a"), get(b"b")])))
    reader = RangeReader(store, room_bytes=1)
    finish(
        execute_branch(
            store, branch, reader, KeyWriter(store, machine.applier.lessor, machine.applier.quotas), response
        )
    )
    assert reader.room_bytes < 0
    assert [len(each.response_range.kvs) for each in response.responses] == [1, 0]


def test_the_number_of_compared_keys_is_limited(machine, monkeypatch):
    monkeypatch.setattr("kvnode.apply.txn.MAX_COMPARED_KEYS", 5)
    every = rpc.Compare(key=b"a", range_end=b"\x00", target=VERSION, result=EQUAL, version=1)
    keys = machine.applier.store.index.count(b"a", None)
    check_comparisons(machine.applier.store, rpc.TxnRequest(compare=[every] * (5 // keys)))
    inner = rpc.TxnRequest(compare=[every] * (5 // keys))
    with pytest.raises(TooManyOpsError):
        check_comparisons(
            machine.applier.store,
            rpc.TxnRequest(compare=[every], success=[rpc.RequestOp(request_txn=inner)]),
        )


def test_a_read_only_transaction_may_return_more_than_one_that_writes(machine):
    machine.put(b"large", bytes(45 * 2**20))
    response = execute_read_txn(machine.applier.store, rpc.TxnRequest(success=[get(b"large")] * 3))
    assert [len(each.response_range.kvs) for each in response.responses] == [1] * 3
