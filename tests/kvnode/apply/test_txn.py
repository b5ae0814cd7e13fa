"""Special cases and limits of transactions. `test_requests_like_etcd` compares their answers with etcd's."""

import random
from unittest import mock

import pytest
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.errors import TooManyOpsError
from kvnode.apply.txn import check_comparisons, execute_branch
from kvnode.apply.writes import KeyWriter
from kvnode.base.steps import finish
from kvnode.mvcc.errors import CompactedError
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read import range_read
from kvnode.read.txn import RangesTooLargeError, choose_branch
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


@pytest.mark.parametrize("seed", range(4))
def test_ranges_that_are_read_after_later_writes_equal_those_that_are_read_in_place(seed):
    rng = random.Random(seed)
    keys = [b"%02d" % number for number in range(12)]

    def some_range():
        return get(
            *sorted(rng.sample(keys, 2)),
            limit=rng.choice((0, 2)),
            sort_order=rng.randrange(3),
            sort_target=rng.randrange(4),
            keys_only=rng.random() < 0.3,
            min_create_revision=rng.choice((0, 0, 9)),
        )

    requests = []
    for number in range(40):
        cut = rng.randrange(3, 10)
        ops = [put(key, b"%d" % number) for key in rng.sample(keys[:cut], 3)]
        ops += [delete(keys[cut], keys[cut + 2]), some_range(), some_range(), nested([some_range()])]
        keys.append(b"%02d" % (len(keys) % 12) + b"x" * (number + 1))
        keys.sort()
        requests.append(rpc.TxnRequest(success=rng.sample(ops, len(ops))))
    responses = []
    for step_keys in (1000, 1):
        machine = StateMachine()
        with mock.patch.object(range_read, "STEP_KEYS", step_keys):
            responses.append([result for _, result in machine.feed(machine.entry(*requests)).results])
    assert responses[0] == responses[1]
    assert all(response.succeeded for response in responses[0])


@pytest.mark.sources
def test_comparisons_of_overlapping_ranges_read_each_value_once(machine):
    machine.put(b"c", b"3")
    spans = [(b"a", b"\0"), (b"a", b"c"), (b"b", b"d"), (b"c", b"d"), (b"d", b"\0"), (b"c", b"a")]
    cases = [(span, result, value) for span in spans for result in range(4) for value in (b"1", b"3")]
    compares = [
        rpc.Compare(key=start, range_end=end, target="VALUE", result=result, value=value)
        for (start, end), result, value in cases
    ]
    store = machine.applier.store
    with mock.patch.object(type(store), "scanned_record", side_effect=store.scanned_record) as read:
        response = txn(machine, [nested(compare=[each]) for each in compares])
    assert read.call_count == 3
    for ((start, end), result, wanted), answer in zip(cases, response.responses, strict=True):
        pairs = {b"a": b"1", b"b": b"2", b"c": b"3"}
        values = [value for key, value in pairs.items() if start <= key and (end == b"\0" or key < end)]
        holds = [
            (value == wanted, value > wanted, value < wanted, value != wanted)[result] for value in values
        ]
        assert answer.response_txn.succeeded == (bool(holds) and all(holds))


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
    ranges = DeferredRanges(store, room_bytes=1)
    finish(
        execute_branch(
            store, branch, ranges, KeyWriter(store, machine.applier.lessor, machine.applier.quotas), response
        )
    )
    with pytest.raises(RangesTooLargeError):
        finish(ranges.steps(limit_bytes=1))
    assert [len(each.response_range.kvs) for each in response.responses] == [1, 0]


@pytest.mark.sources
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
