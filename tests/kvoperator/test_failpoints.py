"""Kills the operator between the effects of every operation. `kvtest.operator.failpoints` has the rules.

A seed selects one point of each operation. ``make hunt NAME=failpoints`` tries all of them.
"""

import os
import random

import pytest
from kvtest.operator.failpoints import OPERATIONS, Failure, Operation, Point, live, points_of

pytestmark = pytest.mark.costly

SEED = int(os.environ.get("KVOPERATOR_FAILPOINT_SEED", "1"))


@pytest.mark.parametrize("operation", [pytest.param(one, id=one.name) for one in OPERATIONS])
@pytest.mark.slow
@pytest.mark.sample(2)
async def test_an_operator_that_fails_at_any_point_finishes_without_more_disturbance(
    operation: Operation,
) -> None:
    undisturbed = await live(operation, None)
    assert not undisturbed.trouble, "\n".join(undisturbed.log)
    points = points_of(undisturbed.life)
    assert points, "the operation has no effect"
    point = random.Random(f"{SEED} {operation.name}").choice(points)
    outcome = await live(operation, point, undisturbed.life)
    effect = undisturbed.life.effects[point.effect]
    assert not outcome.trouble, f"{point.failure} {effect}: {outcome.trouble}\n" + "\n".join(outcome.log)


async def test_a_lost_request_is_repeated() -> None:
    """Otherwise the operator would restart pods forever, for a template that was never written."""
    (rollout,) = (one for one in OPERATIONS if one.name == "rolling update")
    undisturbed = await live(rollout, None)
    effect = undisturbed.life.effects.index("apply statefulsets")
    outcome = await live(rollout, Point(effect, Failure.REQUEST_LOST), undisturbed.life)
    assert not outcome.trouble, "\n".join(outcome.log)


async def test_the_check_finds_an_unnecessary_disturbance() -> None:
    """Two different operations cause different disturbances."""
    by_name = {one.name: one for one in OPERATIONS}
    other = await live(by_name["replace: volume empty"], None)
    outcome = await live(by_name["replace: volume damaged"], None, other.life)
    assert "disturbed more than needed" in outcome.trouble
