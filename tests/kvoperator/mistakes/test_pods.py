"""Manual changes to pods, Services and the StatefulSet, and specs with which pods can't start."""

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    EVENTS,
    PODS,
    SERVICES,
    STATEFUL_SETS,
    Manifest,
)
from kvoperator.clients.member import MemberApi
from kvoperator.errors import MemberError
from kvoperator.model import names
from kvtest.operator.advice import remedies, run
from kvtest.operator.mistakes import (
    annotate,
    identities,
    pod_uids,
    scale_stateful_set,
    settled,
    stop_all_pods,
    the_cluster,
    turns,
)
from kvtest.operator.world import NAME, NAMESPACE, World


@pytest.mark.parametrize("replicas", [0, 1, 2])
async def test_a_stateful_set_that_was_scaled_down_gets_its_pods_back_without_a_quorum(replicas: int) -> None:
    world = await settled()
    before = identities(world)
    scale_stateful_set(world, replicas)
    world.run_stateful_set()
    world.run_controllers()
    assert len(world.processes) == replicas
    await turns(world, 1)
    assert "recover-from" not in world.condition("Available")["message"]
    await world.settle()
    assert identities(world) == before


async def test_without_the_members_secret_pods_still_start_and_the_status_names_the_secret() -> None:
    async def connect(_namespace: str, _spec: object) -> MemberApi:
        raise MemberError("Secret demo-client does not exist")

    world = World(5, spec={})
    connect_again, world.reconciler.tools.connect = world.reconciler.tools.connect, connect
    await turns(world, 20)
    assert "demo-0" in {pod["metadata"]["name"] for pod in world.kube.all(PODS, NAMESPACE)}
    assert "waiting for the first member: Secret demo-client" in world.condition("Ready")["message"]
    world.reconciler.tools.connect = connect_again
    await world.settle()
    world.reconciler.tools.connect = connect
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None
    world.kube.remove(STATEFUL_SETS, workload)
    await turns(world, 20)
    assert len(world.processes) == 3


async def test_a_cluster_without_pods_is_not_available_while_its_spec_is_invalid() -> None:
    world = await settled()
    world.change_spec({"config": {"quota": "-1"}})
    await turns(world, 2)
    assert world.condition("Available")["status"] == "True"
    scale_stateful_set(world, 0)
    await turns(world, 10)
    assert world.condition("Available")["status"] == "False"
    scale_stateful_set(world, 3)
    await turns(world, 20)
    assert world.condition("Available")["status"] == "Unknown"


async def test_an_invalid_spec_does_not_hide_that_writes_are_refused() -> None:
    world = await settled()
    degraded = {"type": "Degraded", "status": "True", "reason": "OutOfSpace", "message": ""}
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"].update(conditions=[degraded]))
    world.change_spec({"config": {"quota": "-1"}})
    await turns(world, 2)
    assert [world.condition(kind)["reason"] for kind in ("Ready", "Degraded")] == [
        "SpecInvalid",
        "OutOfSpace",
    ]


async def test_kubectl_rollout_restart_restarts_each_pod_once() -> None:
    world = await settled()
    before, pods = identities(world), pod_uids(world)
    workload = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)
    assert workload is not None

    def restart(one: Manifest) -> None:
        one["spec"]["template"]["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"] = "now"

    world.kube.update(STATEFUL_SETS, workload, restart)
    await turns(world, 3)
    await world.settle()
    assert not pods & pod_uids(world)
    assert identities(world) == before
    assert "MembersUnhealthy" not in {event["reason"] for event in world.kube.all(EVENTS, NAMESPACE)}
    pods = pod_uids(world)
    await turns(world, 20)
    assert pod_uids(world) == pods


@pytest.mark.parametrize("service", ["demo", "demo-peers"])
async def test_an_added_label_in_a_services_selector_is_removed(service: str) -> None:
    world = await settled()
    live = world.kube.find(SERVICES, NAMESPACE, service)
    assert live is not None
    selector = dict(live["spec"]["selector"])
    world.kube.update(SERVICES, live, lambda one: one["spec"]["selector"].update(app="another"))
    await turns(world, 2)
    live = world.kube.find(SERVICES, NAMESPACE, service)
    assert live is not None
    assert live["spec"]["selector"] == selector


async def test_a_pod_that_lost_its_labels_gets_them_back() -> None:
    world = await settled()
    before, pods = identities(world), pod_uids(world)
    pod = world.kube.find(PODS, NAMESPACE, "demo-1")
    assert pod is not None
    world.kube.update(PODS, pod, lambda one: one["metadata"].update(labels={}))
    await turns(world, 5)
    assert world.is_settled(), world.describe()
    assert (identities(world), pod_uids(world)) == (before, pods)


async def test_hibernation_also_stops_a_pod_that_lost_its_labels() -> None:
    world = await settled()
    pod = world.kube.find(PODS, NAMESPACE, "demo-1")
    world.kube.update(PODS, pod, lambda one: one["metadata"].update(labels={}))
    world.change_spec({"hibernated": True})
    await turns(world, 20, seconds=3)
    assert (world.condition("Hibernated")["status"], world.running_ids()) == ("True", set())


async def test_a_cluster_that_was_scaled_before_it_was_founded_survives_the_loss_of_its_first_pod() -> None:
    world = World(21, spec={})
    while world.kube.find(STATEFUL_SETS, NAMESPACE, NAME) is None:
        await world.operator_pass()
    scale_stateful_set(world, 3)
    world.run_stateful_set()
    for _ in range(5):
        await world.operator_pass()
    pod = world.kube.find(PODS, NAMESPACE, "demo-0")
    assert pod is not None
    world.kube.remove(PODS, pod)
    await world.settle()


async def test_a_stateful_set_scaled_to_a_huge_number_costs_little(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    world = await settled()
    scale_stateful_set(world, 100_000)
    requests = []
    world.kube.before = lambda verb, plural, _obj: requests.append(f"{verb} {plural}")
    while "100000 -> 3" not in str(list(world.kube.all(EVENTS, NAMESPACE))):
        await world.operator_pass()
    assert len(requests) < 1000
    assert max(len(str(vars(record))) for record in caplog.records) < 10_000


async def test_an_object_that_can_not_be_corrected_is_reported_and_stops_nothing_else() -> None:
    world = await settled()
    service = world.kube.find(SERVICES, NAMESPACE, "demo")
    assert service is not None
    world.kube.update(SERVICES, service, lambda one: one["spec"]["selector"].update(app="another"))
    world.forbidden["apply", "services"] = 403
    world.set_replicas(5)
    await turns(world, 60)
    assert len(world.voters()) == 5
    assert "a policy refuses to apply services" in world.condition("Ready")["message"]


async def test_a_stateful_set_that_can_not_be_updated_stops_no_repair(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A policy is stricter than when the cluster was created, and a new operator adds a field."""
    world = await settled()
    before = identities(world)
    monkeypatch.setattr("kvoperator.manifests.workload._TERMINATION_GRACE_S", 31)
    world.forbidden["apply", "statefulsets"] = 403
    annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1")
    await turns(world, 60)
    assert len(world.healthy_ids()) == 3
    assert identities(world)["data-demo-1"] != before["data-demo-1"]
    assert "a policy refuses to apply statefulsets" in world.condition("Ready")["message"]


async def test_a_missing_secret_of_the_members_is_named() -> None:
    world = World(5, spec={})

    def run_kubelet(pod: Manifest) -> None:
        waiting = {"name": names.CONTAINER, "state": {"waiting": {"reason": "ContainerCreating"}}}
        status = {"phase": "Pending", "containerStatuses": [waiting]}
        world.kube.update(PODS, pod, lambda one: one.update(status=status))
        world._warn(pod, "FailedMount", 'secret "demo-pear" not found')
        world._warn(pod, "PolicyViolation", "Kyverno would like another label")

    world.run_kubelet = run_kubelet  # type: ignore[method-assign]
    await turns(world, 30)
    assert 'waiting for the first member: secret "demo-pear" not found' in world.condition("Ready")["message"]


async def test_a_member_whose_node_restarts_during_a_rollout_keeps_its_spec() -> None:
    """The new image may not exist. Then this member would be lost too, and the quorum with it."""
    world = await settled()
    world.change_spec({"resources": {"requests": {"cpu": "1"}}})
    away: list[Manifest] = []
    while not away:
        await world.operator_pass()
        away = [one for one in world.kube.all(PODS, NAMESPACE) if "deletionTimestamp" in one["metadata"]]
    pod = next(one for one in world.kube.all(PODS, NAMESPACE) if one not in away)
    for one in (*away, pod):
        world._stop(one["metadata"]["uid"])
    container = {
        "name": names.CONTAINER,
        "state": {"waiting": {"reason": "ContainerCreating"}},
        "lastState": {"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown"}},
    }
    world.kube.update(PODS, pod, lambda one: one["status"].update(containerStatuses=[container]))
    for _ in range(5):
        await world.operator_pass()
    live = world.kube.find(PODS, NAMESPACE, pod["metadata"]["name"])
    assert live is not None
    assert "deletionTimestamp" not in live["metadata"]


async def test_a_volume_without_its_label_still_shows_that_the_cluster_was_founded() -> None:
    world = await settled()
    former_id = world.cluster.id
    stop_all_pods(world)
    first, *others = world.kube.all(CLAIMS, NAMESPACE)
    world.kube.remove(CLAIMS, first)
    for claim in others:
        world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["labels"].pop(names.LABEL_CLUSTER_UID))
    world.kube.update(
        STATEFUL_SETS,
        world.kube.find(STATEFUL_SETS, NAMESPACE, NAME),
        lambda one: one["spec"]["template"]["metadata"]["annotations"].update(
            {names.ANNOTATION_INITIAL_STATE: "new"}
        ),
    )
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.update(status={}))
    await turns(world, 20, seconds=5)
    (remedy,) = remedies(world)
    assert remedy["command"].startswith("kubectl label pvc data-demo-1 ")
    run(world, remedy)
    await turns(world, 10)
    assert world.status()["clusterID"] == f"{former_id:x}"
    assert identities(world)["data-demo-1"] in world.running_ids()
