"""A voter runs, but can't serve."""

from dataclasses import replace
from itertools import pairwise

import pytest
from kvoperator.clients.kube import DISRUPTION_BUDGETS, PODS, SERVICES, ResourceType, has_labels
from kvoperator.errors import MemberError
from kvoperator.model.observed import Ailment
from kvtest.operator.mistakes import identities, pod_uids, settled, the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE
from kvtest.operator.world.member_api import FakeMembers

CUT_OFF = Ailment(why="it hears from no leader", can_step_aside=True)
NODES = ResourceType("v1", "nodes", "Node")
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


async def test_nobody_is_advised_to_delete_a_pod_whose_node_may_be_dead():
    world = await settled()
    world.ailments[2], world.lost_by_leader = None, set(identities(world).values())
    await turns(world, 3)
    status = the_cluster(world)["status"]
    assert serving(world) == ALL - {SICK}
    assert "its node may be down" in status["members"][2]["message"]
    assert "kubectl delete" not in str(status)


async def test_the_status_names_another_cluster_that_answers_at_its_address(monkeypatch):
    world = await settled()
    original, recorded = FakeMembers.observe, int(the_cluster(world)["status"]["clusterID"], 16)

    async def observe(self, endpoints, cluster_id):
        assert cluster_id == recorded
        return replace(await original(self, endpoints), foreign_ids={2: 0xBAD})

    monkeypatch.setattr(FakeMembers, "observe", observe)
    world.ailments[2] = None
    await turns(world, 3)
    conditions = {one["type"]: one for one in the_cluster(world)["status"]["conditions"]}
    assert conditions["Available"]["status"] == "True"
    assert "cluster bad answers at its address" in conditions["Degraded"]["message"]


@pytest.mark.parametrize("ailment", [CUT_OFF, None])
async def test_it_is_restarted_with_growing_pauses_and_keeps_its_volume(ailment):
    world = await settled()
    before, world.ailments[2] = identities(world), ailment
    world.lost_by_leader = set(before.values())
    await turns(world, 70, seconds=80)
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


@pytest.fixture
def keeps_clients(monkeypatch):
    """The member can't be told to step aside, so its restart is early."""

    async def refuse(*_):
        raise MemberError("invalid auth token")

    monkeypatch.setattr(FakeMembers, "step_aside", refuse)


async def test_a_short_pause_in_catching_up_causes_no_restart(keeps_clients):
    world = await settled()
    world.ailments[2] = Ailment(why="slow", is_catching_up=True)
    await turns(world, 40, seconds=4)
    world.ailments[2] = CUT_OFF
    await turns(world, 2, seconds=2)
    assert not times_of(world, "delete")
    await turns(world, 6, seconds=5)
    assert times_of(world, "delete")


@pytest.mark.parametrize("ailment", [CUT_OFF, None], ids=["cut off", "silent"])
async def test_one_pass_changes_the_label_and_the_budget_even_right_after_a_recovery(ailment):
    world = await settled()
    world.lost_by_leader = set(identities(world).values())
    for _ in range(2):
        world.ailments[2] = ailment
        await turns(world, 1)
        assert (serving(world), excluded(world)) == (ALL - {SICK}, [SICK])
        world.ailments.clear()
        await turns(world, 11)
        assert (serving(world), excluded(world)) == (ALL, [])


@pytest.mark.parametrize(
    ("ailment", "obeys", "wait_s"),
    [(CUT_OFF, True, 300), (None, True, 300), (CUT_OFF, False, 20)],
    ids=["it steps aside", "silent", "the operator can't log in"],
)
async def test_the_restart_is_early_only_if_that_frees_the_clients(request, ailment, obeys, wait_s):
    if not obeys:
        request.getfixturevalue("keeps_clients")
    world = await settled()
    world.now_s += 1000
    world.ailments[2], world.lost_by_leader = ailment, set(identities(world).values())
    await turns(world, 2)
    await turns(world, 1, seconds=wait_s - 3)
    assert not times_of(world, "delete")
    await turns(world, 3)
    assert times_of(world, f"delete pods {SICK}")


async def test_it_is_not_restarted_while_its_node_is_cordoned(keeps_clients):
    world = await settled()
    world.kube.put(NODES, {"metadata": {"name": "n", "namespace": ""}, "spec": {"unschedulable": True}})
    world.kube.update(
        PODS, world.kube.find(PODS, NAMESPACE, SICK), lambda pod: pod["spec"].update(nodeName="n")
    )
    world.ailments[2] = CUT_OFF
    await turns(world, 10, seconds=100)
    assert (serving(world), times_of(world, "delete")) == (ALL - {SICK}, [])
    assert "delete pod" not in str(world.status())
    world.kube.update(NODES, world.kube.find(NODES, "", "n"), lambda node: node["spec"].clear())
    await turns(world, 1)
    assert times_of(world, "delete")


async def test_no_restart_delays_the_rollback_of_an_upgrade():
    world = await settled()
    world.change_spec({"version": "2"})
    begun_s = world.now_s
    while world.status().get("upgrade", {}).get("phase") != "RolledBack":
        assert world.now_s - begun_s < 750
        world.now_s += 10
        world.run_controllers()
        world.ailments = {
            int(pod["metadata"]["name"][-1]): Ailment(why="it hears from no leader")
            for pod in world.kube.all(PODS, NAMESPACE)
            if pod["spec"]["containers"][0]["image"].endswith(":2")
        }
        await world.operator_pass()
        if world.status().get("upgrade", {}).get("phase") == "RollingOut":
            assert "delete pod" not in str(world.status())
    assert len(times_of(world, "delete pods")) == 1


async def test_pauses_grow_if_it_relapses_and_the_status_keeps_the_cause_for_a_day():
    world = await settled()
    for count in (1, 2, 3):
        world.ailments[2] = CUT_OFF
        for _ in range(30):
            if len(times_of(world, "delete")) < count:
                await turns(world, 1, seconds=60)
        world.ailments.clear()
        await world.operator_pass()
        assert CUT_OFF.why in world.status()["members"][2]["message"]
        assert CUT_OFF.why in str(world.status()["conditions"])
        await world.settle()
        world.restart_operator()
        assert world.status()["restarts"][SICK].items() >= {"cause": CUT_OFF.why, "count": count}.items()
    first_s, second_s, third_s = times_of(world, "delete")
    assert 600 <= second_s - first_s < 1200 <= third_s - second_s
    await turns(world, 3, seconds=30000)
    assert "restarts" not in world.status()


@pytest.mark.parametrize("mistake", [{"replicas": 2}, {"grants": 5}, {"auth": 5}], ids=str)
async def test_it_returns_to_the_service_under_an_invalid_spec(mistake):
    world = await settled()
    world.ailments[2] = CUT_OFF
    await turns(world, 2)
    world.change_spec(mistake)
    if "auth" not in mistake:
        await turns(world, 3, seconds=20)
    world.change_spec({"paused": True})
    world.ailments.clear()
    await turns(world, 2)
    assert serving(world) == ALL - {SICK}
    world.change_spec({"paused": False})
    await turns(world, 1)
    assert "SpecInvalid" in {one["reason"] for one in world.status()["conditions"]}
    assert serving(world) == ALL


async def test_beside_a_sick_one_of_five_voters_the_budget_still_asks_for_a_quorum():
    world = await settled(replicas=5)
    world.ailments[2] = CUT_OFF
    await turns(world, 1)
    budget = world.kube.find(DISRUPTION_BUDGETS, NAMESPACE, NAME)["spec"]
    assert (len(serving(world)), budget["minAvailable"]) == (4, 3)
