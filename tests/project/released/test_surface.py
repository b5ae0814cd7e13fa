"""The public surface may only grow."""

import pytest
from kvtest.released.surface import RECORD, broken, promised, surface


def test_everything_that_was_released_is_still_there_and_everything_new_is_recorded():
    recorded, present = set(RECORD.read_text().splitlines()), surface()
    assert broken(recorded, present) == [], "programs that use these would break"
    assert sorted(promised(present) - recorded) == [], "run `make reference`"


@pytest.mark.parametrize(
    ("arguments", "holds"),
    [
        ("key, value=, *, lease=", True),
        ("key, value=, ttl=, *, more=, lease=", True),
        ("key=, value=, lease=", True),
        ("name, value=, *, lease=", False),
        ("key, value, *, lease=", False),
        ("key, *, value=, lease=", False),
        ("key, value=, *, lease=, more", False),
        ("key, value=", False),
    ],
)
def test_a_function_may_only_take_more(arguments, holds):
    assert (broken({"call put(key, value=, *, lease=)"}, {f"call put({arguments})"}) == []) is holds


def test_only_documented_python_names_are_promised():
    public = {"from kvclient.txn import op_put", "call kvclient.sync.Client.put(key)", "flag kvnode --new"}
    internal = {"from kvclient.tenure import Client", "python kvclient.sync.Client.some_helper"}
    assert promised(public | internal) == public
