"""Compares KeyIndex with plain dictionaries."""

import tracemalloc
from functools import partial

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvnode.mvcc import key_blocks, key_index
from kvnode.mvcc.index_copy import decode_keys, encode_keys
from kvnode.mvcc.key_index import KeyIndex
from kvnode.mvcc.revision import pack

#: A flip has only the start of this key.
LONG = b"d" * (key_index.FLIP_KEY_BYTES + 1)
#: One change per revision: a key, and whether it is a put.
HISTORIES = st.lists(
    st.tuples(st.sampled_from([b"a", b"b", b"c", LONG]), st.sampled_from([True, True, False])), max_size=40
)
RANGES = st.tuples(
    st.sampled_from([b"\0", b"a", b"b", b"bb", LONG]), st.sampled_from([None, b"b", b"c", LONG, b"z"])
)


@pytest.fixture(autouse=True, scope="module")
def _small_blocks():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_blocks, "BLOCK_KEYS", 2)
        yield


def count_at(index, *at):
    count = index.known_count_at(*at)
    return len(list(index.versions_at(*at))) if count is None else count


def _replay(history, revision=1):
    """Return an index and the live keys (key -> packed revision) at every revision."""
    index = KeyIndex()
    states = {revision: {}}
    changes = {}
    for key, is_put in history:
        live = dict(states[revision])
        if not is_put and key not in live:
            continue
        revision += 1
        packed = pack(revision, 0, not is_put)
        if is_put:
            index.put(key, revision, packed)
            live[key] = packed
        else:
            index.delete(key, revision, packed)
            del live[key]
        changes[revision] = (key, packed)
        states[revision] = live
    return index, states, changes


def _inside(live, start, stop):
    return sorted((k, p) for k, p in live.items() if k >= start and (stop is None or k < stop))


@given(HISTORIES, RANGES)
def test_the_index_can_read_every_revision(history, bounds):
    index, states, _ = _replay(history)
    for revision, live in states.items():
        expected = _inside(live, *bounds)
        assert list(index.versions_at(*bounds, revision)) == expected
        assert list(index.versions_at(*bounds, revision, reverse=True)) == expected[::-1]
        assert count_at(index, *bounds, revision) == len(expected)
    newest = _inside(states[max(states)], *bounds)
    assert [(key, index.latest(key)) for key, _ in index.slice(*bounds, 100)[0]] == newest
    assert index.slice_with_meta(*bounds, 100)[0] == [(key, *index.meta(key)) for key, _ in newest]
    assert index.count(*bounds) == len(newest)


@given(HISTORIES, RANGES, st.integers(1, 3), st.booleans())
def test_slices_add_up_to_the_range(history, bounds, limit, reverse):
    def walk(take):
        (start, stop), found = bounds, []
        while True:
            some, last = take(start, stop, limit=limit, reverse=reverse)
            assert len(some) <= limit
            found += some
            if last is None:
                return found[::-1] if reverse else found
            start, stop = (start, last) if reverse else (last + b"\0", stop)

    index, states, _ = _replay(history)
    for revision, live in states.items():
        assert walk(partial(index.slice_at, revision=revision)) == _inside(live, *bounds)
    assert walk(index.slice) == _inside(states[max(states)], *bounds)


@given(HISTORIES, RANGES)
@pytest.mark.sources
def test_counts_are_exact_even_for_revisions_without_a_stored_count(history, bounds):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_index, "FLIPS_KEPT", 3)
        index, states, _ = _replay(history)
        for revision, live in states.items():
            assert count_at(index, *bounds, revision) == len(_inside(live, *bounds))


def test_long_keys_take_no_memory_once_they_are_deleted_and_compacted():
    index = KeyIndex()
    tracemalloc.start()
    try:
        for revision in range(2, 202, 2):
            key = b"%100000d" % revision
            index.put(key, revision, pack(revision, 0))
            index.delete(key, revision + 1, pack(revision + 1, 0, True))
            index.prune(key, revision + 2)
        assert tracemalloc.get_traced_memory()[0] < 1_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("dropped", [10, 99_999], ids=["few", "all-but-one"])
def test_pruning_makes_no_object_for_each_version(dropped):
    """Objects for millions of versions of one key would stop the event loop for seconds."""
    index, versions = KeyIndex(), 100_000
    for revision in range(2, versions + 2):
        index.put(b"counter", revision, pack(revision, 0))
    tracemalloc.start()
    try:
        assert len(index.prune(b"counter", dropped + 2)) == dropped
        assert tracemalloc.get_traced_memory()[1] < 16 * versions
    finally:
        tracemalloc.stop()


@given(HISTORIES, st.integers(1, 40), st.integers(1, 40))
def test_pruning_does_not_change_later_revisions(history, first, second):
    index, states, changes = _replay(history)
    current = max(states)
    retained = {packed for _, packed in changes.values()}
    for compact_revision in sorted({min(first, current), min(second, current)}):
        for key in (b"a", b"b", b"c", LONG):
            retained -= set(index.prune(key, compact_revision))
        for revision in range(compact_revision, current + 1):
            expected = sorted(states[revision].items())
            assert list(index.versions_at(b"\0", None, revision)) == expected
        # Later changes and the versions at that revision are kept.
        assert retained == {
            packed
            for revision, (_, packed) in changes.items()
            if revision > compact_revision or packed in states[compact_revision].values()
        }
        assert all(index.retains(key, packed) == (packed in retained) for key, packed in changes.values())


@given(HISTORIES)
def test_an_index_can_be_rebuilt_from_the_records(history):
    index, states, changes = _replay(history)
    rebuilt = KeyIndex()
    facts = {}
    for revision, (key, packed) in changes.items():
        if packed & 1:
            facts.pop(key)
            rebuilt.adopt(key, revision, packed, 0, 0)
        else:
            create, version = facts.get(key, (revision, 0))
            facts[key] = (create, version + 1)
            rebuilt.adopt(key, revision, packed, create, version + 1)
    for key in (b"a", b"b", b"c", LONG):
        assert rebuilt.meta(key) == index.meta(key)
        for revision in states:
            assert rebuilt.at(key, revision) == index.at(key, revision)
    assert rebuilt.slice(b"\0", None, 100) == index.slice(b"\0", None, 100)


@given(HISTORIES)
def test_the_version_of_a_key_counts_puts_since_its_last_deletion(history):
    index, _, changes = _replay(history)
    expected = {}
    for revision, (key, packed) in changes.items():
        if packed & 1:
            del expected[key]
        else:
            _, create, version = expected.get(key, (0, revision, 0))
            expected[key] = (packed, create, version + 1)
    assert {key: index.meta(key) for key in (b"a", b"b", b"c", LONG)} == {
        key: expected.get(key, (0, 0, 0)) for key in (b"a", b"b", b"c", LONG)
    }


def test_a_change_has_the_revision_that_it_replaced():
    index = KeyIndex()
    index.put(b"k", 2, pack(2, 0))
    index.put(b"k", 3, pack(3, 0))
    index.delete(b"k", 4, pack(4, 0, True))
    index.put(b"k", 5, pack(5, 0))
    assert [index.previous(b"k", p) for p in (pack(2, 0), pack(3, 0), pack(4, 0, True), pack(5, 0))] == [
        0,
        pack(2, 0),
        pack(3, 0),
        0,
    ]


def test_very_large_revisions_work():
    index = KeyIndex()
    huge = 2**50
    index.put(b"k", 2, pack(2, 0))
    index.put(b"k", 3, pack(3, 0))
    index.put(b"k", huge, pack(huge, 0))
    index.put(b"k", huge + 1, pack(huge + 1, 0))
    index.put(b"n", huge + 2, pack(huge + 2, 0))
    index.put(b"n", huge + 3, pack(huge + 3, 0))
    assert index.at(b"k", 3) == pack(3, 0)
    assert index.at(b"k", huge) == pack(huge, 0)
    assert index.meta(b"n") == (pack(huge + 3, 0), huge + 2, 2)
    assert index.prune(b"k", huge) == [pack(2, 0), pack(3, 0)]
    assert index.meta(b"k") == (pack(huge + 1, 0), 2, 4)


def test_long_keys_count_until_they_are_compacted_and_after_a_start():
    index, restored = KeyIndex(), KeyIndex()
    live, dead = b"a" * 5000, b"b" * 6000
    for main, key in enumerate((live, live, dead, b"short"), 2):
        index.put(key, main, pack(main, 0))
    index.delete(dead, 6, pack(6, 0) | 1)
    restored.restore_copy(index.copy(b"", 100, 6, {})[0], 0)
    restored.restored([], 6)
    for each in (index, restored):
        assert each.long_key_bytes == 11_000
        each.prune(live, 7)
        each.prune(dead, 7)
        assert each.long_key_bytes == 5000


@given(HISTORIES, st.sampled_from([1, 2**38 - 5, 2**63 - 50]), st.integers(0, 40), st.integers(0, 40))
def test_a_copy_and_the_later_changes_give_the_same_index_at_any_revision(history, first, one, other):
    index, states, changes = _replay(history, first)
    compacted, saved = sorted(min(first + count, max(states)) for count in (one, other))
    restored, start = KeyIndex(), b""
    while start is not None:
        piece, start = index.copy(start, 1, saved, {b"a": -7})
        decoded = decode_keys(encode_keys(piece, saved), saved)
        assert list(decoded.leases) == piece.leases
        restored.restore_copy(decoded, compacted)
    for revision, (key, packed) in changes.items():
        if revision > saved:
            restored.adopt(key, revision, packed, revision, 1)
    for revision in range(compacted, max(states) + 1):
        assert dict(restored.versions_at(b"", None, revision)) == states[revision]
    for each in (index, restored):
        for key, _ in changes.values():
            each.prune(key, max(states))
        assert each.history_bytes(first) == each.deleted_bytes == 0


@given(HISTORIES, st.integers(0, 10), st.integers(0, 10), st.sampled_from([1, 2**26]))
def test_sorting_the_changes_first_gives_the_same_index(history, skipped, unsorted, version):
    _, states, changes = _replay(history)
    rows = [(key, (packed, main, version)) for main, (key, packed) in changes.items()][skipped:]
    expected, index = KeyIndex(), KeyIndex()
    for key, facts in rows:
        expected.adopt(key, facts[1], *facts)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_index, "_UNSORTED_CHANGES", unsorted)
        index.restore_changes(rows)
    assert index.slice_with_meta(b"", None, 9) == expected.slice_with_meta(b"", None, 9)
    for revision in states:
        assert index.slice_at(b"", None, revision, 9) == expected.slice_at(b"", None, revision, 9)
        assert count_at(index, b"", None, revision) == count_at(expected, b"", None, revision)
