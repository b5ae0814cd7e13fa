"""A voter runs, but can't serve."""

from itertools import pairwise

import pytest
from kvoperator.clients.kube import DISRUPTION_BUDGETS, PODS, SERVICES, has_labels
from kvoperator.model.observed import Ailment
from kvtest.operator.mistakes import identities, pod_uids, settled, the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE

CUT_OFF = Ailment(why="it hears from no leader", can_step_aside=True)
ALL = {f"{NAME}-{ordinal}" for ordinal in range(3)}
SICK = f"{NAME}-2"


def serving(world):
    """The pods that the Service selects. The budget must count the same."""
    service = world.kube.find(SERVICES, NAMESPACE, NAME)["spec"]["selector"]
    budget = world.kube.find(DISRUPTION_BUDGETS, NAMESPACE, NAME)["spec"]["selector"]["matchLabels"]
    selected, counted = (
        {pod["metadata"]["name"] for pod in world.kube.all(PODS, NAMESPACE) if has_labels(pod, labels)}
        for labels in (service, budget)
    )
    assert selected == counted
    return selected


def excluded(world):
    """The pods that the budget names, so that Kubernetes counts again."""
    selector = world.kube.find(DISRUPTION_BUDGETS, NAMESPACE, NAME)["spec"]["selector"]
    return [name for term in selector.get("matchExpressions", ()) for name in term["values"]]


def times_of(world, action):
    return [int(line.split()[0]) for line in world.log if f"operator: {action}" in line]


async def test_it_loses_its_clients_at_once_and_gets_them_back_when_it_has_recovered():
    world = await settled()
    pods, world.ailments[2] = pod_uids(world), CUT_OFF
    await turns(world, 3)
    assert serving(world) == ALL - {SICK}
    assert excluded(world) == [SICK]
    assert len(times_of(world, "step aside")) == 1
    status = the_cluster(world)["status"]
    assert (
        status["members"][2].items()
        >= {"health": "Unhealthy", "message": CUT_OFF.why, "ready": False}.items()
    )
    assert any(f"{SICK} is Unhealthy: {CUT_OFF.why}" in one["message"] for one in status["conditions"])
    assert f"kubectl delete pod {SICK}" in str(status["advice"])
    world.ailments.clear()
    await world.settle()
    await turns(world, 10)
    assert (serving(world), pod_uids(world), excluded(world)) == (ALL, pods, [])


@pytest.mark.parametrize("ailment", [CUT_OFF, Ailment(why="as 0.6.0 shows it"), None])
async def test_it_is_restarted_with_growing_pauses_and_keeps_its_volume(ailment):
    world = await settled()
    before, world.ailments[2] = identities(world), ailment
    world.lost_by_leader = set(before.values())
    await turns(world, 70, seconds=10)
    restarts_s = times_of(world, f"delete pods {SICK}")
    pauses_s = [later - earlier for earlier, later in pairwise(restarts_s)]
    assert len(pauses_s) >= 3
    assert pauses_s[-1] > 1.8 * pauses_s[-2]
    assert times_of(world, "delete") == restarts_s
    world.ailments.clear()
    await world.settle()
    assert (identities(world), serving(world)) == (before, ALL)


@pytest.mark.parametrize(
    ("ailment", "spec"),
    [(Ailment(why="slow", is_catching_up=True), {}), (CUT_OFF, {"repair": {"mode": "Manual"}})],
    ids=["catching up", "manual repairs"],
)
async def test_it_is_not_always_restarted(ailment, spec):
    world = await settled(**spec)
    world.ailments[2] = ailment
    await turns(world, 10, seconds=60)
    assert serving(world) == ALL - {SICK}
    assert not times_of(world, "delete")


@pytest.mark.parametrize(
    "ailments",
    [{2: None}, dict.fromkeys(range(3)), {1: CUT_OFF, 2: CUT_OFF}, {1: None, 2: CUT_OFF}],
    ids=["the operator misses one", "the operator is cut off", "no quorum", "no proof of a quorum"],
)
async def test_without_evidence_nobody_is_sent_away(ailments):
    world = await settled()
    world.ailments |= ailments
    await turns(world, 10, seconds=20)
    assert serving(world) == ALL
    assert not [*times_of(world, "delete"), *times_of(world, "step aside"), *times_of(world, "patch pods")]


async def test_it_returns_to_the_service_if_the_others_fail_too():
    world = await settled()
    world.ailments[2] = CUT_OFF
    await turns(world, 3)
    world.ailments |= {0: CUT_OFF, 1: CUT_OFF}
    await turns(world, 4, seconds=10)
    assert serving(world) == ALL
    assert not times_of(world, "delete")


async def test_a_short_pause_in_catching_up_causes_no_restart():
    world = await settled()
    world.ailments[2] = Ailment(why="slow", is_catching_up=True)
    await turns(world, 40, seconds=4)
    world.ailments[2] = CUT_OFF
    await turns(world, 2, seconds=2)
    assert not times_of(world, "delete")
    await turns(world, 6, seconds=5)
    assert times_of(world, "delete")
