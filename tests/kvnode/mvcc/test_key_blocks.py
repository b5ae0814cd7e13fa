"""Compares KeyBlocks with a plain dictionary."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvnode.mvcc import key_blocks
from kvnode.mvcc.key_blocks import KeyBlocks, items_of
from kvnode.mvcc.revision import pack

#: Only a few different bytes, so that keys repeat and are prefixes of others.
KEYS = st.binary(max_size=4).map(lambda key: bytes(byte % 3 for byte in key))
#: Keys to add (True) or to remove.
CHANGES = st.lists(st.tuples(KEYS, st.sampled_from([True, True, False])), max_size=80)
UNKNOWN = (0, 0, 0)


@pytest.fixture(autouse=True, scope="module", params=[1, 2, 5])
def _small_blocks(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(key_blocks, "BLOCK_KEYS", request.param)
        patch.setattr(key_blocks, "GROUP_BLOCKS", 3)
        yield


def _changed(changes):
    """Return blocks after some changes, and the expected facts."""
    blocks, expected = KeyBlocks(), {}
    for number, (key, is_added) in enumerate(changes, 2):
        facts = pack(number, 0), number, 1
        if is_added:
            assert blocks.add(key, facts) == expected.get(key, UNKNOWN)
            expected.setdefault(key, facts)
        else:
            blocks.remove(key)
            expected.pop(key, None)
    return blocks, expected


def _check(blocks, expected):
    assert len(blocks) == len(expected)
    assert list(blocks.items(b"", None)) == [(key, expected[key][0]) for key in sorted(expected)]
    assert {key: blocks.meta(key) for key in expected} == expected
    # Removed keys don't stay in memory as separators.
    separators = [key for group in blocks._groups for key in group.first_keys]
    assert {*separators[1:], *blocks._first_keys[1:]} <= set(expected)


@given(CHANGES, KEYS, KEYS)
def test_ranges_and_counts_match_a_dictionary(changes, start, stop):
    blocks, expected = _changed(changes)
    _check(blocks, expected)
    assert blocks.meta(start) == expected.get(start, UNKNOWN)
    assert blocks.count_before(start) == sum(key < start for key in expected)
    inside = [(key, expected[key][0]) for key in sorted(expected) if start <= key < stop]
    assert list(blocks.items(start, stop)) == inside
    assert list(blocks.items(start, stop, reverse=True)) == inside[::-1]


@given(CHANGES, KEYS, KEYS, st.sampled_from(["nothing", "add", "add_many", "remove"]))
def test_a_key_that_was_missed_is_added_in_its_place_whatever_came_between(changes, key, other, between):
    blocks, expected = _changed(changes)
    facts = pack(100, 0), 100, 1
    assert blocks.meta(key) == expected.get(key, UNKNOWN)
    if between == "remove":
        blocks.remove(other)
        expected.pop(other, None)
    elif between == "add":
        assert blocks.add(other, facts) == expected.get(other, UNKNOWN)
        expected.setdefault(other, facts)
    elif between == "add_many":
        new = [other + bytes((last,)) for last in range(3, 9)]
        blocks.add_many(new, [facts] * len(new))
        expected |= dict.fromkeys(new, facts)
    assert blocks.add(key, facts) == expected.get(key, UNKNOWN)
    _check(blocks, {key: facts} | expected)


@given(CHANGES, st.integers(0, 2**26 - 1), st.sampled_from([2**38 - 1, 2**38, 2**63 - 1]))
def test_facts_can_be_replaced(changes, version, main):
    blocks, expected = _changed(changes)
    for key in expected:
        expected[key] = pack(main, 5), main - 1, version
        blocks.replace(key, expected[key])
    _check(blocks, expected)


@given(CHANGES, KEYS, KEYS)
def test_blocks_can_be_saved_by_range_and_joined_again(changes, one, other):
    blocks, expected = _changed(changes)
    restored = KeyBlocks()
    low, high = sorted((one, other))
    for start, stop in ((b"", low), (low, high), (high, None)):
        for block in blocks.blocks(start, stop):
            keys = [key for key, _ in items_of(block, 0, block[0])]
            assert start <= keys[0]
            assert stop is None or keys[-1] < stop
            restored.append(block)
    _check(restored, expected)


@given(CHANGES, CHANGES)
def test_restored_blocks_can_be_changed(changes, later):
    saved, expected = _changed(changes)
    blocks = KeyBlocks()
    for block in saved.blocks(b"", None):
        blocks.append(block)
    for key, is_added in later:
        if is_added:
            blocks.add(key, (4, 2, 1))
            expected.setdefault(key, (4, 2, 1))
        else:
            blocks.remove(key)
            expected.pop(key, None)
    _check(blocks, expected)


def test_long_keys_do_not_make_large_blocks():
    blocks, expected = KeyBlocks(), {}
    for number in range(1, 20):
        key = b"%02d" % (number * 7 % 20) * (1 if number % 2 else 40_000)
        expected[key] = number << 30, number, 1
        blocks.add(key, expected[key])
    _check(blocks, expected)
    assert max(map(len, blocks.blocks(b"", None))) < 200_000


def test_deleted_keys_use_no_memory():
    blocks = KeyBlocks()
    for number in range(2000):
        blocks.add(b"%04d" % number, (number << 30, number, 1))
        if number >= 10:
            blocks.remove(b"%04d" % (number - 10))
    assert len(blocks) == 10
    assert sum(1 for _ in blocks._parts(b"", None, False)) < 30


def test_sorted_keys_fill_their_blocks():
    blocks = KeyBlocks()
    for number in range(100):
        blocks.add(b"%04d" % number, (number << 30, number, 1))
    sizes = [block[0] for block in blocks.blocks(b"", None)]
    assert set(sizes[:-1]) == {key_blocks.BLOCK_KEYS}


@given(CHANGES, st.lists(st.tuples(st.sets(KEYS, min_size=4, max_size=40), st.booleans()), max_size=5))
def test_slices_of_keys_can_be_added_and_removed(changes, slices):
    blocks, expected = _changed(changes)
    for some, is_added in slices:
        keys = sorted(some - expected.keys() if is_added else some)
        if is_added:
            facts = [(pack(100, at), 100, 1) for at in range(len(keys))]
            blocks.add_many(keys, facts)
            expected.update(zip(keys, facts, strict=True))
        else:
            assert blocks.remove_many(keys) == [expected.pop(key, UNKNOWN)[0] for key in keys]
        _check(blocks, expected)
        assert [blocks.count_before(key) for key in sorted(expected)] == list(range(len(expected)))
        assert all(block[0] <= key_blocks.BLOCK_KEYS for block in blocks.blocks(b"", None))
        assert all(len(group.blocks) <= key_blocks.GROUP_BLOCKS for group in blocks._groups)
