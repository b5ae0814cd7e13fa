"""A platform refuses some of the operator's requests, and its standard alerts watch the objects."""

import pytest
from kvoperator.clients.kube import (
    DISRUPTION_BUDGETS,
    EVENTS,
    PODS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
)
from kvoperator.errors import KubeRefusedError, KubeUnavailableError
from kvtest.operator.mistakes import pod_uids, settled, turns
from kvtest.operator.world import NAME, NAMESPACE, World

REVISION = "controller-revision-hash"


def min_available(world: World) -> int:
    return world.kube.find(DISRUPTION_BUDGETS, NAMESPACE, NAME)["spec"]["minAvailable"]


def refuse(world: World, rule) -> None:
    """``rule`` sees each request of the operator first, and may raise an error."""
    before = world.kube.before

    def checked(verb, plural, obj):
        if world.is_operator_acting:
            rule(verb, plural, obj)
        before(verb, plural, obj)

    world.kube.before = checked


def warnings(world: World) -> list[str]:
    return [event["message"] for event in world.kube.all(EVENTS, NAMESPACE) if event["reason"] == "Refused"]


async def test_objects_that_may_not_get_their_owner_back_are_still_corrected() -> None:
    """As on OpenShift after a restore by Velero, with roles that lack `delete`."""
    world, may_delete = await settled(), False
    resources = {resource.plural: resource for resource in (SERVICES, SERVICE_ACCOUNTS, DISRUPTION_BUDGETS)}

    def objects():
        return [(kind, obj) for kind in resources.values() for obj in world.kube.all(kind, NAMESPACE)]

    def openshift(verb, plural, obj):
        if (
            verb == "apply"
            and plural in resources
            and "ownerReferences" in obj["metadata"]
            and not may_delete
        ):
            raise KubeRefusedError("cannot set an ownerRef on a resource you can't delete", code=403)

    for resource, obj in objects():
        world.kube.update(resource, obj, lambda one: one["metadata"].pop("ownerReferences"))
    refuse(world, openshift)
    world.set_replicas(5)
    await turns(world, 150)
    assert (len(world.voters()), min_available(world), world.condition("Ready")["status"]) == (5, 3, "True")
    assert len(warnings(world)) == len(objects())

    may_delete = True
    await turns(world, 70)
    assert all("ownerReferences" in obj["metadata"] for _, obj in objects())


async def test_scaling_out_waits_until_the_budget_is_raised() -> None:
    world = await settled()
    world.forbidden["apply", DISRUPTION_BUDGETS.plural] = 403
    world.set_replicas(5)
    await turns(world, 60)
    assert (len(world.voters()), min_available(world)) == (3, 2)
    assert world.condition("Ready")["reason"] == "Refused"
    assert "PodDisruptionBudget" in world.condition("Progressing")["message"]

    world.forbidden.clear()
    await world.settle()
    assert (len(world.voters()), min_available(world)) == (5, 3)


async def test_a_budget_that_was_just_lowered_is_raised_at_once() -> None:
    """Otherwise a spare voter can come and go unprotected, and Kubernetes keeps counting its pod."""
    world = await settled()
    world.set_replicas(1)
    for _ in range(200):
        if min_available(world) > 0:
            await turns(world, 1)
    assert min_available(world) == 0
    world.set_replicas(3)
    await turns(world, 2)
    assert min_available(world) == 2


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 5)])
async def test_a_policy_that_wants_more_pods_than_the_budget_allows_a_scale_out(
    before: int, after: int
) -> None:
    """Such policies keep budgets from blocking drains."""
    world = await settled()
    world.set_replicas(before)
    await world.settle()

    def policy(verb, plural, obj):
        if verb == "apply" and plural == DISRUPTION_BUDGETS.plural:
            pods = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]["replicas"]
            if obj["spec"]["minAvailable"] >= pods:
                raise KubeRefusedError("minAvailable must be lower than replicas", code=403)

    refuse(world, policy)
    world.set_replicas(after)
    await turns(world, 100)
    assert (len(world.voters()), min_available(world)) == (after, after // 2 + 1)
    assert world.condition("Ready")["status"] == "True"


async def test_a_budget_that_may_not_exist_holds_up_no_scale_out() -> None:
    world = await settled()
    world.forbidden["apply", DISRUPTION_BUDGETS.plural] = 403
    world.kube.remove(DISRUPTION_BUDGETS, world.kube.find(DISRUPTION_BUDGETS, NAMESPACE, NAME))
    world.set_replicas(5)
    await turns(world, 100)
    assert len(world.voters()) == 5


@pytest.mark.parametrize("code", [403, 504])
async def test_a_slow_policy_for_some_objects_starves_no_other(code: int) -> None:
    world = await settled()

    def webhook(verb, plural, _obj):
        if verb == "apply" and plural in (SERVICE_ACCOUNTS.plural, DISRUPTION_BUDGETS.plural):
            world.now_s += 10
            raise (KubeRefusedError if code == 403 else KubeUnavailableError)("a webhook says no", code=code)

    refuse(world, webhook)
    world.change_spec({"commonMetadata": {"labels": {"team": "shop"}}})
    await turns(world, 12)
    assert [one["metadata"]["labels"].get("team") for one in world.kube.all(SERVICES, NAMESPACE)] == [
        "shop"
    ] * 2


async def test_the_budget_of_a_sleeping_cluster_asks_for_no_pod() -> None:
    world = await settled()
    world.change_spec({"hibernated": True})
    await turns(world, 30)
    assert (pod_uids(world), min_available(world)) == (set(), 0)
    world.change_spec({"hibernated": False})
    await turns(world, 1)
    assert min_available(world) == 2


def publish_revision(world: World, name: str, *, is_outdated: bool = False) -> None:
    def publish(one):
        one["status"] = {
            "updateRevision": "new",
            "observedGeneration": one["metadata"]["generation"] - is_outdated,
        }

    world.kube.update(STATEFUL_SETS, world.kube.find(STATEFUL_SETS, NAMESPACE, name), publish)


def revisions(world: World) -> list[str | None]:
    return [pod["metadata"]["labels"].get(REVISION) for pod in world.kube.all(PODS, NAMESPACE)]


async def test_pods_that_need_no_restart_count_as_updated() -> None:
    world = await settled()
    pods = pod_uids(world)
    publish_revision(world, NAME, is_outdated=True)
    await turns(world, 5)
    assert revisions(world) == [None] * 3
    publish_revision(world, NAME)
    for _ in range(5):
        await turns(world, 1)
        assert world.condition("Ready")["status"] == "True"
    assert (revisions(world), pod_uids(world)) == (["new"] * 3, pods)


async def test_pods_that_wait_for_their_restart_do_not() -> None:
    world = await settled()
    world.forbidden["delete", PODS.plural] = 403
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    await turns(world, 5)
    publish_revision(world, NAME)
    await turns(world, 5)
    assert revisions(world) == [None] * 3


async def test_a_policy_that_forbids_that_label_leaves_the_cluster_ready() -> None:
    world = await settled()
    world.forbidden["patch", PODS.plural] = 403
    publish_revision(world, NAME)
    await turns(world, 200)
    assert (world.condition("Ready")["status"], len(warnings(world))) == ("True", 3)
