"""A long command is applied in steps. In between, reads return the state before it."""

import pytest
from kvnode.apply import writes
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.written import as_message
from kvnode.auth.caller import MEMBER
from kvnode.base import steps
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read import txn
from kvnode.read.range_read import RangeRead, encode_key, execute_range
from kvtest.members.reading import execute_read_txn
from kvtest.members.state_machine import AsUser, Request, StateMachine

KEYS = 20
EACH = [b"k%02d" % number for number in range(KEYS)]
EVERYTHING = rpc.RangeRequest(key=b"\0", range_end=b"\0")
ONLY_KEYS = rpc.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True, sort_target="MOD")
DELETE_ALL = rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0", prev_kv=True)
ALL_ARE_NEW = rpc.Compare(
    key=b"\0", range_end=b"\0", target=rpc.Compare.VERSION, result=rpc.Compare.EQUAL, version=1
)
LONG = {
    "a deletion": DELETE_ALL,
    "a user's deletion": AsUser(MEMBER, DELETE_ALL),
    "a transaction": rpc.TxnRequest(
        compare=[ALL_ARE_NEW],
        success=[
            rpc.RequestOp(request_delete_range=DELETE_ALL),
            rpc.RequestOp(request_range=EVERYTHING),
            rpc.RequestOp(request_put=rpc.PutRequest(key=b"new")),
        ],
    ),
    "many short deletions": rpc.TxnRequest(
        success=[{"request_delete_range": {"key": key, "range_end": key + b"x"}} for key in EACH]
    ),
    "many short comparisons": rpc.TxnRequest(
        compare=[{"key": key, "range_end": key + b"x", "version": 1} for key in EACH]
    ),
    "many nested comparisons": rpc.TxnRequest(
        success=[{"request_txn": {"compare": [{"key": key, "target": "VALUE"}]}} for key in EACH]
    ),
    "puts that keep values": rpc.TxnRequest(
        success=[{"request_put": {"key": key, "ignore_value": True}} for key in EACH]
    ),
    "puts that return values": rpc.TxnRequest(
        success=[{"request_put": {"key": key, "prev_kv": True}} for key in EACH]
    ),
    "the end of a lease": rpc.LeaseRevokeRequest(ID=7),
}


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> StateMachine:
    monkeypatch.setattr(txn, "ITEMS_PER_STEP", 3)
    monkeypatch.setattr(writes, "RECORDS_PER_STEP", 3)
    monkeypatch.setattr(writes, "STEP_VALUES", 3)
    monkeypatch.setattr(steps, "ITEMS_PER_STEP", 3)
    machine = StateMachine()
    machine.do(rpc.LeaseGrantRequest(ID=7, TTL=60))
    for number in range(KEYS):
        machine.put(b"k%02d" % number, lease=7)
    return machine


def read_everything(store: Store) -> list[object]:
    """Read all keys in every way that clients can."""
    revision = store.current_revision
    return [
        revision,
        execute_range(store, EVERYTHING),
        encode_key(StoreView(store), b"k00"),
        execute_read_txn(store, rpc.TxnRequest(compare=[ALL_ARE_NEW])),
    ]


@pytest.mark.parametrize("request_", LONG.values(), ids=LONG)
@pytest.mark.sources
def test_between_the_steps_of_a_command_reads_return_the_state_before_it(
    machine: StateMachine, request_: Request
) -> None:
    before = read_everything(machine.applier.store)
    # The put in the same entry is hidden, too, because a batch becomes visible at once.
    steps = machine.applier.steps([machine.entry(rpc.PutRequest(key=b"first", lease=7), request_)])
    count = 0
    while True:
        try:
            next(steps)
        except StopIteration as done:
            batch = done.value
            break
        count += 1
        assert read_everything(machine.applier.store) == before
        assert machine.applier.applied_index == machine.log[-1].index - 1
    assert count >= KEYS // 3

    at_once = StateMachine()
    at_once.feed(*machine.log[:-1])
    assert at_once.feed(machine.log[-1]).results == batch.results
    assert read_everything(at_once.applier.store) == read_everything(machine.applier.store) != before


@pytest.mark.sources
def test_a_restart_between_steps_returns_to_the_state_before_the_command(machine: StateMachine) -> None:
    before = read_everything(machine.applier.store)
    entry = machine.entry(DELETE_ALL)
    next(machine.applier.steps([entry]))
    machine.reopen()
    assert read_everything(machine.applier.store) == before
    machine.feed(entry)
    assert not len(machine.applier.store)


@pytest.mark.parametrize(
    "request_",
    [
        pytest.param(DELETE_ALL, id="a deletion that returns them"),
        pytest.param(
            rpc.TxnRequest(
                compare=[
                    rpc.Compare(
                        key=b"\0",
                        range_end=b"\0",
                        target=rpc.Compare.VALUE,
                        result=rpc.Compare.EQUAL,
                        value=b"v",
                    )
                ],
                success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"new"))],
            ),
            id="a comparison",
        ),
    ],
)
def test_a_command_that_reads_values_reads_few_in_a_step(request_: Request) -> None:
    machine = StateMachine()
    for number in range(200):
        machine.put(b"%d" % number, b"v")
    assert len(list(machine.applier.steps([machine.entry(request_)]))) >= 5


@pytest.mark.parametrize(
    "request_",
    [
        pytest.param(rpc.DeleteRangeRequest(key=b"\0", range_end=b"\0"), id="a deletion"),
        pytest.param(rpc.TxnRequest(compare=[ALL_ARE_NEW]), id="a comparison"),
        pytest.param(rpc.LeaseRevokeRequest(ID=7), id="the end of a lease"),
        pytest.param(rpc.TxnRequest(success=[{"request_range": ONLY_KEYS}]), id="a range"),
    ],
)
def test_a_step_handles_few_long_keys(request_: Request) -> None:
    machine = StateMachine()
    machine.do(rpc.LeaseGrantRequest(ID=7, TTL=60))
    for key in EACH:
        machine.put(key.ljust(steps.STEP_KEY_BYTES // 2), lease=7)
    assert len(list(machine.applier.steps([machine.entry(request_)]))) >= KEYS // 2 - 1


@pytest.mark.sources
def test_a_short_page_behind_many_deleted_keys_is_not_read_at_once(
    machine: StateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvnode.read.range_read.STEP_KEYS", KEYS // 2)
    machine.do(DELETE_ALL)
    machine.put(b"last")
    store = machine.applier.store
    page = rpc.RangeRequest(key=b"\0", range_end=b"\0", limit=1, revision=store.current_revision)
    machine.put(b"later")
    assert len(list(RangeRead(StoreView(store), page).steps())) >= 2


def test_keys_are_sorted_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "ITEMS_PER_STEP", 10)
    keys = {b"%d" % number for number in range(95)}
    taken = list(steps.sort_in_steps(keys))
    assert len(taken) == 2 * 10
    assert steps.finish(steps.sort_in_steps(keys)) == sorted(keys)


def test_ranges_beyond_the_room_of_their_batch_are_read_afterwards() -> None:
    machine = StateMachine()
    machine.applier.store.answer_limit_bytes = 150_000
    machine.put(b"large", bytes(100_000))
    large, small = (
        rpc.TxnRequest(success=[{"request_put": {"key": b"small"}}, {"request_range": {"key": key}}])
        for key in (b"large", b"small")
    )
    for _ in range(2):
        results = machine.applier.apply([machine.entry(large, large, small)]).results
        assert [type(each) for _, each in results] == [rpc.TxnResponse, DeferredRanges, rpc.TxnResponse]
        assert len(as_message(results[1][1]).responses[1].response_range.kvs[0].value) == 100_000


def test_a_key_that_is_read_afterwards_has_its_value_at_its_place_in_the_transaction() -> None:
    machine = StateMachine()
    machine.applier.store.answer_limit_bytes = 0
    machine.put(b"k", bytes(100_000))
    get, other = {"request_range": {"key": b"k"}}, {"request_put": {"key": b"other"}}
    request = rpc.TxnRequest(success=[get, other, get, {"request_put": {"key": b"k", "value": b"v"}}, get])
    [(_, late)] = machine.applier.apply([machine.entry(request)]).results
    machine.put(b"k", b"later")
    sizes = [len(op.response_range.kvs[0].value) for op in as_message(late).responses[::2]]
    assert sizes == [100_000, 100_000, 1]
