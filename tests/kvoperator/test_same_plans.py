"""`make hunt NAME=same-plans` notices a planner that decides differently."""

from dataclasses import replace

import pytest
from kvoperator.cluster import reconcile
from kvoperator.model.actions import DeletePod, PatchPod, ResizeClaim
from kvoperator.model.names import ANNOTATION_QUOTA
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.plans import recorded_plans

PLANTED = {
    "another pod": (DeletePod, {"name": "demo-9"}),
    "another size": (ResizeClaim, {"size": "3Gi"}),
    "another quota": (PatchPod, {"annotations": {ANNOTATION_QUOTA: "1"}}),
}


async def plans_of_an_edit(world):
    world.change_spec({"storage": {"size": "2Gi"}, "config": {"logLevel": "debug"}})
    with recorded_plans() as plans:
        await turns(world, 25)
    return plans


@pytest.mark.parametrize("change", PLANTED)
async def test_the_first_different_line_is_the_planted_change(change, monkeypatch):
    kind, wrong = PLANTED[change]
    plan, is_planted = reconcile.plan, []

    def wrong_plan(*arguments):
        made = plan(*arguments)
        action = made.action
        is_planted.append(
            isinstance(action, kind) and (kind is not PatchPod or ANNOTATION_QUOTA in action.annotations)
        )
        return replace(made, action=replace(action, **wrong)) if is_planted[-1] else made

    before, world = await plans_of_an_edit(await settled()), await settled()
    monkeypatch.setattr(reconcile, "plan", wrong_plan)
    after, first = await plans_of_an_edit(world), is_planted.index(True)
    assert after[:first] == before[:first]
    assert after[first] != before[first]
