"""Generated sequences of storage edits. `make hunt NAME=storage-edits` runs more seeds."""

import pytest
from kvtest.operator.seeds import sampled
from kvtest.operator.storage_edits import play


@pytest.mark.parametrize("seed", sampled(range(100), every=24))
async def test_the_rules_hold_after_each_pass(seed):
    await play(seed)
