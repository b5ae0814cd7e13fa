"""The operator's JSON parser gives what `json.loads` gives, however the bytes arrive."""

import asyncio
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kvoperator.clients.json_stream import MAX_DEPTH, TOO_DEEP, read_list, read_objects

TEXTS = st.text('"\\[]{},:aé\n', max_size=8)
VALUES = st.recursive(
    st.none() | st.integers() | TEXTS,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=10,
)
OBJECTS = st.lists(st.dictionaries(TEXTS, VALUES, max_size=3), max_size=4)


async def chunks(text, size):
    data = text if isinstance(text, bytes) else text.encode()
    for start in range(0, len(data), size):
        yield data[start : start + size]


async def objects_in(text, size):
    return [obj async for obj in read_objects(chunks(text, size))]


@given(OBJECTS, st.integers(1, 40))
def test_a_watch_gives_its_events(objects, size):
    text = "".join(json.dumps(obj, ensure_ascii=False) + "\n" for obj in objects)
    assert asyncio.run(objects_in(text, size)) == objects


@given(OBJECTS, st.dictionaries(TEXTS, VALUES, max_size=2), st.booleans(), st.integers(1, 40))
def test_a_list_gives_its_items_and_metadata(objects, metadata, are_items_first, size):
    listed = {"items": objects, "metadata": metadata}
    text = json.dumps(listed if are_items_first else dict(reversed(listed.items())), ensure_ascii=False)
    assert asyncio.run(read_list(chunks(text, size), dict)) == listed


@pytest.mark.parametrize("size", [1, 7, 1 << 16])
@pytest.mark.parametrize("levels", [MAX_DEPTH, MAX_DEPTH + 1, 9990])
async def test_only_what_is_too_deep_is_cut(levels, size):
    lists = levels - 1
    (obj,) = await objects_in(f'{{"a": {"[" * lists}"]"{"]" * lists}, "b": [1]}}', size)
    inner = obj["a"]
    for _ in range(MAX_DEPTH - 1):
        (inner,) = inner
    assert inner == ("]" if levels == MAX_DEPTH else {TOO_DEEP: True})
    assert obj["b"] == [1]


async def test_bytes_that_are_not_utf8_spoil_only_their_string():
    assert await objects_in(b'{"a": "\xff", "b": 1}', 3) == [{"a": "\ufffd", "b": 1}]


@pytest.mark.parametrize("text", ['{"items": [{"a": 1}', '{"items": [{"a": "}]}', ""])
async def test_a_list_that_breaks_off_is_an_error(text):
    with pytest.raises(ValueError, match=r"ends within|Expecting value"):
        await read_list(chunks(text, 5), dict)
