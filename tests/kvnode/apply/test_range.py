"""Reads of ranges: what they cost, and counts after a restart.

`test_requests_like_etcd` and the model compare their answers.
"""

import pytest
from kvnode.mvcc import key_index
from kvnode.pb import kv_pb2
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read.range_read import execute_range
from kvtest.members.reading import encode_range
from kvtest.members.state_machine import StateMachine


@pytest.fixture
def machine():
    """A machine with a at revisions 2 and 6, b at 3, c at 4 (deleted at 7), and d at 5 and 8."""
    machine = StateMachine()
    for key, value in ((b"a", b"1"), (b"b", b"9"), (b"c", b"3"), (b"d", b"4"), (b"a", b"5")):
        machine.put(key, value)
    machine.delete(b"c")
    machine.put(b"d", b"2")
    return machine


def get(machine, key=b"\0", range_end=b"\0", **fields):
    return execute_range(machine.applier.store, rpc.RangeRequest(key=key, range_end=range_end, **fields))


def test_encode_range_returns_the_same_as_execute_range(machine):
    request = rpc.RangeRequest(key=b"\0", range_end=b"\0", limit=2)
    header = rpc.RangeResponse(header=rpc.ResponseHeader(revision=8))
    encoded = header.SerializeToString() + encode_range(machine.applier.store, request)
    assert rpc.RangeResponse.FromString(encoded) == get(machine, limit=2)


def test_a_page_reads_only_its_own_records(machine):
    """This is true at the current revision and at an older one."""
    for number in range(2000):
        machine.put(b"n%04d" % number)
    machine.reopen()
    store = machine.applier.store
    reads = []
    engine_get = machine.engine.get
    store.engine = _Counting(engine_get, reads)
    get(machine, b"n", b"o", limit=3)
    get(machine, b"n", b"o", limit=3, revision=machine.revision - 5)
    assert len(reads) == 6


class _Counting:
    def __init__(self, get, reads):
        self._get = get
        self._reads = reads

    def get(self, key):
        self._reads.append(key)
        return self._get(key)

    def get_many(self, keys, room_bytes, blocking_reads, references=None):
        return [self.get(key) for key in keys]


# Of the last three changes that made a key appear or disappear, the first was at revision 4.
@pytest.mark.parametrize(("kept", "known_since"), [(3, 3), (1000, 2)])
@pytest.mark.sources
def test_counts_at_recent_revisions_are_known_after_a_restart(machine, monkeypatch, kept, known_since):
    monkeypatch.setattr(key_index, "FLIPS_KEPT", kept)
    counts = {revision: get(machine, revision=revision).count for revision in range(2, 9)}
    machine.reopen()
    assert {revision: get(machine, revision=revision).count for revision in range(2, 9)} == counts
    index = machine.applier.store.index
    known = [revision for revision in counts if index.known_count_at(b"a", None, revision) is not None]
    assert known == [revision for revision in counts if revision >= known_since]


def test_counts_below_a_compaction_are_unknown_after_a_restart(machine):
    machine.compact(7)
    machine.reopen()
    index = machine.applier.store.index
    assert index.known_count_at(b"a", None, 6) is None
    assert index.known_count_at(b"a", None, 7) == get(machine, revision=7).count


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"keys_only": True}, id="keys-only"),
        pytest.param({"min_create_revision": 100}, id="filtered"),
        pytest.param({"sort_target": rpc.RangeRequest.VERSION, "keys_only": True}, id="sorted"),
    ],
)
def test_large_old_values_that_the_response_lacks_are_not_read(machine, monkeypatch, fields):
    """Reading 1000 of 1 MB stopped the event loop for 0.4 s."""
    expected = get(machine, revision=5, **fields)
    machine.reopen()

    class WithoutValues:
        """Keeps all values elsewhere, and refuses to read them."""

        def stub(self, key):
            pair = kv_pb2.KeyValue.FromString(machine.engine.get(key))
            pair.ClearField("value")
            return pair.SerializeToString(), 10**6

    monkeypatch.setattr(machine.applier.store, "engine", WithoutValues())
    assert get(machine, revision=5, **fields) == expected
