"""Policies, missing rights and other programs that refuse or undo what the operator does."""

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    EVENTS,
    PODS,
    SERVICES,
    STATEFUL_SETS,
    Manifest,
    ResourceType,
)
from kvoperator.model import names
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import pod_uids, settled, the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE, World


async def test_a_volume_that_a_policy_adds_to_every_pod_restarts_no_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World(21, spec={})
    put = world.kube.put

    def put_with_volume(resource: ResourceType, obj: Manifest) -> Manifest:
        if resource is PODS:
            obj["spec"]["volumes"].append({"name": names.BACKUP_VOLUME, "emptyDir": {}})
        return put(resource, obj)

    monkeypatch.setattr(world.kube, "put", put_with_volume)
    await world.settle()
    before = pod_uids(world)
    await turns(world, 20)
    assert pod_uids(world) == before


@pytest.mark.parametrize("code", [403, 500], ids=["refused", "policy server down"])
@pytest.mark.parametrize("resource", [PODS, CLAIMS, CLUSTERS], ids=lambda one: one.plural)
async def test_a_policy_that_forbids_to_label_objects_does_not_stop_a_cluster_from_growing(
    resource: ResourceType, code: int
) -> None:
    world = await settled(1)
    annotations = the_cluster(world)["metadata"]["annotations"]
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["metadata"].pop("annotations"))
    world.forbidden["patch", resource.plural] = code
    world.set_replicas(3)
    await turns(world, 60)
    assert len(world.voters()) == 3
    if resource is PODS:
        assert world.is_settled(), world.describe()  # only learners need another label
        assert the_cluster(world)["metadata"]["annotations"] == annotations
    else:
        assert f"a policy refuses to patch {resource.plural}" in world.condition("Ready")["message"]


async def test_refused_marks_on_one_volume_do_not_take_turns() -> None:
    world = await settled(1, follow=FOLLOW)
    world.forbidden["patch", CLAIMS.plural] = 403
    world.set_replicas(3)
    await turns(world, 80)
    assert len(world.voters()) == 3


async def test_a_new_spec_restarts_no_member_while_a_policy_refuses_it() -> None:
    world = await settled()
    pods = pod_uids(world)
    world.forbidden["apply", "statefulsets"] = 403
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    await turns(world, 60)
    assert pod_uids(world) == pods
    assert "a policy refuses to apply statefulsets" in world.condition("Ready")["message"]


async def test_a_program_that_changes_an_object_back_each_time_does_not_stop_a_cluster_from_growing() -> None:
    """For example, an operator of another version, installed a second time."""
    world = await settled()
    count = 0

    def change_back(verb: str, plural: str, _obj: Manifest | None) -> None:
        nonlocal count
        if (verb, plural) == ("apply", "services"):
            count += 1
            service = world.kube.find(SERVICES, NAMESPACE, "demo")
            assert service is not None
            selector = {"app": str(count)}
            world.kube.update(SERVICES, service, lambda one: one["spec"]["selector"].update(selector))

    world.kube.after = change_back
    change_back("apply", "services", None)
    world.set_replicas(5)
    await turns(world, 60)
    assert len(world.voters()) == 5
    assert count < 20


async def test_a_program_that_removes_the_clusters_annotations_does_not_stop_it_from_growing() -> None:
    world = await settled(1)

    def remove(verb: str, plural: str, _obj: Manifest | None) -> None:
        if (verb, plural) == ("patch", CLUSTERS.plural):
            world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["metadata"].pop("annotations"))

    world.kube.after = remove
    remove("patch", CLUSTERS.plural, None)
    world.set_replicas(3)
    await turns(world, 60)
    assert len(world.voters()) == 3


async def test_a_policy_that_refuses_several_labels_is_reported_once() -> None:
    world = await settled()
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.update(CLAIMS, claim, lambda one: one["metadata"].update(labels={}))
    world.forbidden["patch", CLAIMS.plural] = 403
    for _ in range(40):
        world.now_s += await world.operator_pass() or 0
    events = [one for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "Refused"]
    assert len(events) == 1
    world.forbidden.clear()
    await world.settle()


async def test_a_busy_api_server_is_not_reported_as_a_refusal() -> None:
    world = await settled()
    world.forbidden["apply", "statefulsets"] = 503
    world.set_replicas(5)
    await turns(world, 5)
    world.forbidden.clear()
    await world.settle()
    assert not [one for one in world.kube.all(EVENTS, NAMESPACE) if one["type"] == "Warning"]


async def test_a_stateful_set_that_is_gone_after_a_refused_change_stops_no_pass() -> None:
    world = await settled()
    for cpu in ("1", "2"):
        world.change_spec({"resources": {"requests": {"cpu": cpu}}})
        await world.operator_pass()
        world.forbidden["apply", "statefulsets"] = 403
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    world.kube.remove(STATEFUL_SETS, workload)
    world.change_spec({"paused": True})
    await world.operator_pass()
    assert world.condition("Paused")["status"] == "True"


async def test_a_policy_server_that_is_down_is_named() -> None:
    world = World(5, spec={})
    world.forbidden["apply", "statefulsets"] = 500
    await turns(world, 20)
    assert "a policy refuses to apply statefulsets" in world.condition("Ready")["message"]


@pytest.mark.parametrize(
    "init", [{}, {"initContainerStatuses": [{"name": "restore", "state": {"waiting": {}}}]}]
)
async def test_a_pod_without_its_secret_is_made_again_once_the_spec_names_the_right_one(
    init: Manifest,
) -> None:
    world = World(5, replicas=1, spec={})
    run_kubelet = world.run_kubelet

    def run_with_secret(pod: Manifest) -> None:
        if "deletionTimestamp" in pod["metadata"] or "team" in pod["metadata"]["labels"]:
            run_kubelet(pod)
            return
        waiting = {"reason": "PodInitializing" if init else "ContainerCreating"}
        container = {"name": names.CONTAINER, "state": {"waiting": waiting}}
        status = {"phase": "Pending", "containerStatuses": [container], **init}
        world._warn(pod, "FailedMount", 'MountVolume.SetUp failed: configmap "wrong" not found')
        world.kube.update(PODS, pod, lambda one: one.update(status=status))

    world.run_kubelet = run_with_secret  # type: ignore[method-assign]
    await turns(world, 20)
    # This stands for the name of the Secret, because the simulated members have no TLS.
    world.change_spec({"podTemplate": {"metadata": {"labels": {"team": "right"}}}})
    await turns(world, 3)
    await world.settle()


async def test_without_the_right_to_read_the_members_secrets_pods_still_start() -> None:
    tls = {"client": {"secretName": "demo-client"}, "peer": {"secretName": "demo-peer"}}
    world = World(5, spec={"tls": tls})
    world.forbidden["get", "secrets"] = 403
    await turns(world, 10)
    assert world.kube.find(PODS, NAMESPACE, "demo-0") is not None


async def test_a_right_that_the_operator_lacks_is_named() -> None:
    world = World(5, spec={})
    world.forbidden["get", "services"] = 403
    await turns(world, 5)
    (event,) = world.kube.all(EVENTS, NAMESPACE)
    assert "a policy refuses to get services" in event["message"]
