"""An administrator changes the cluster and its objects at random.

`make hunt NAME=administrator` runs more seeds.
"""

import pytest
from kvtest.operator.admin import spend_day


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in (4, 266823, 376502))]
)
@pytest.mark.slow
async def test_no_manual_change_makes_the_operator_delete_data(seed: int) -> None:
    await spend_day(seed)
