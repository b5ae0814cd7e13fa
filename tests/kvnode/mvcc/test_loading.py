"""A start replays changes by slices, and ends with the index that the member had."""

import random

import pytest
from kvnode.mvcc.store import Store
from kvnode.pb import rpc_pb2 as rpc
from kvtest.effort import effort
from kvtest.members.state_machine import StateMachine


def change(machine, chance):
    first, lease = chance.randrange(900), chance.randrange(3)
    keys = [b"%03d" % number for number in range(first, first + 99, chance.choice([1, 1, 3]))]
    puts = [
        rpc.LeaseGrantRequest(ID=lease or 3, TTL=60),
        *(rpc.PutRequest(key=key, lease=lease) for key in keys),
    ]
    deletions = [rpc.DeleteRangeRequest(key=keys[0], range_end=keys[-1])], [rpc.LeaseRevokeRequest(ID=lease)]
    machine.feed(machine.entry(*chance.choice([puts, puts, puts, *deletions])))


def content(store):
    revisions = range(store.current_revision, max(store.compact_revision, 0), -150)
    versions = [list(store.index.versions_at(b"", None, revision)) for revision in revisions]
    for revision, found in zip(revisions, versions, strict=True):
        assert store.index.known_count_at(b"", None, revision) in (None, len(found))
    return versions, store.index.slice_with_meta(b"", None, 1000), store.leases, store.retained_bytes


@pytest.mark.parametrize("seed", range(effort(15)))
def test_a_saved_index_serves_until_a_later_compaction_reaches_it(seed):
    machine, chance = StateMachine(), random.Random(seed)
    store = machine.applier.store
    for _ in range(12):
        change(machine, chance)
    revision, pieces = store.copy_index(200)
    saved = []
    for piece in pieces:
        saved.append(piece)
        change(machine, chance)
    for _ in range(8):
        change(machine, chance)
    assert content(Store(machine.engine, saved_index=saved)) == content(store)
    machine.feed(machine.entry(rpc.CompactionRequest(revision=store.current_revision - 1)))
    used = []
    while not used or store.is_compacting:  # with a restart after each step, which gets further each time
        store.compact_step(1 + 300 * len(used))
        started = Store(machine.engine, saved_index=saved)
        assert content(started) == content(store)
        used.append(started.saved_revision)
        store = started
    assert (used[0], used[-1]) == (revision, None)
