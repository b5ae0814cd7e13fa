"""`spec.readers` in the simulated Kubernetes."""

from collections.abc import Callable
from typing import Any

import pytest
from kvoperator.base.certificates import CLIENT, SERVER, issue, make_authority
from kvoperator.clients.kube import (
    CLAIMS,
    CLUSTERS,
    DISRUPTION_BUDGETS,
    EVENTS,
    NETWORK_POLICIES,
    PODS,
    SERVICES,
    STATEFUL_SETS,
)
from kvoperator.cluster.observe import observe_objects
from kvoperator.cluster.observe_readers import observe_readers
from kvoperator.errors import MemberRefusedError
from kvoperator.model import names
from kvoperator.model.spec import SpecError, parse_cluster_spec
from kvtest.operator.accounts import set_secret
from kvtest.operator.mistakes import the_cluster
from kvtest.operator.readers import READERS
from kvtest.operator.tls import TlsWorld, own_secrets
from kvtest.operator.world import CRASHING_VERSION, NAME, NAMESPACE, Member, World, on_lost_node


async def until(world: World, holds: Callable[[], object], step_s: int = 2) -> None:
    for _ in range(400):
        world.now_s += step_s
        world.run_controllers()
        await world.operator_pass()
        world.check()
        if holds():
            return
    pytest.fail(world.describe())


async def as_specified(world: World, step_s: int = 2) -> None:
    await until(world, lambda: world.is_settled() and not world.readers.unmet_promise(world), step_s)


async def started(kind: type[World] = World, replicas: int = 3, **spec: Any) -> World:
    world = kind(1, replicas=replicas, spec={"readers": 2, **spec})
    await as_specified(world)
    return world


def reason(world: World) -> str:
    return str(world.condition("ReadersReady").get("reason"))


def voter_uids(world: World) -> set[str]:
    return {pod["metadata"]["uid"] for pod in world.kube.all(PODS, NAMESPACE)}


async def test_the_order_of_a_list_does_not_change_what_is_observed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the second look, which asks the API server, may never confirm a plan from the cache."""
    world = await started()
    listed, images = world.kube.list, world.reconciler.tools.default_images

    async def backwards(*args: Any, **options: Any) -> list:
        return (await listed(*args, **options))[::-1]

    async def order() -> list[str]:
        observed = await observe_objects(world.kube, the_cluster(world), images, world.now_s)
        readers = await observe_readers(world.kube, observed, 2, world.now_s)
        return [one.name for one in (*observed.pods, *observed.claims, *readers.running)]

    before = await order()
    assert before[-2:] == ["demo-reader-0", "demo-reader-1"]
    monkeypatch.setattr(world.kube, "list", backwards)
    assert await order() == before


@pytest.mark.parametrize("count", [-1, 17])
def test_the_number_has_bounds(count: int) -> None:
    with pytest.raises(SpecError, match=r"spec\.readers.*between 0 and 16"):
        parse_cluster_spec({"readers": count})


async def test_readers_come_and_go_together_and_no_rule_for_voters_selects_them() -> None:
    world = await started(readers=0, antiAffinity="Required")
    voters, find = voter_uids(world), world.kube.find
    world.change_spec({"readers": 4})
    await until(world, lambda: world.readers.pods(world))
    assert len(world.readers.pods(world)) == 4
    assert world.condition("Ready")["status"] == "False"
    await as_specified(world)
    assert [world.status()[field] for field in ("replicas", "voters", "learners")] == [3, 3, 0]

    reader = world.readers.pods(world)[0]
    labels, workload = reader["metadata"]["labels"].items(), find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]
    (apart,) = workload["template"]["spec"]["affinity"]["podAntiAffinity"].values()
    budget = find(DISRUPTION_BUDGETS, NAMESPACE, NAME)["spec"]
    for selector in (workload["selector"], apart[0]["labelSelector"], budget["selector"]):
        assert not selector["matchLabels"].items() <= labels
    assert "required" not in str(reader["spec"]["affinity"])
    policy = find(NETWORK_POLICIES, NAMESPACE, "demo-peers")["spec"]
    for pod in (reader, find(PODS, NAMESPACE, "demo-0")):
        for selector in (policy["podSelector"], policy["ingress"][0]["from"][0]["podSelector"]):
            assert selector["matchLabels"].items() <= pod["metadata"]["labels"].items()

    world.change_spec({"readers": 0})
    await as_specified(world)
    assert voter_uids(world) == voters
    assert find(SERVICES, NAMESPACE, NAME)["spec"]["selector"][names.LABEL_ROLE] == "voter"


async def test_readers_come_back_and_a_reader_from_elsewhere_is_left_alone() -> None:
    world = await started(replicas=1, readers=4)
    deleted, wiped, removed, lost = world.readers.pods(world)
    world.kube.mark_deleted(PODS, deleted)
    del world.readers.disks[wiped["metadata"]["uid"]]
    del world.cluster.readers[world.readers.disks[removed["metadata"]["uid"]]]
    world.readers.stuck.add(lost["metadata"]["name"])
    world.kube.update(PODS, lost, lambda one: one["status"].update(conditions=on_lost_node(world.now_s)))
    world.kube.mark_deleted(PODS, world.readers.pods(world)[3])
    world.cluster.readers[7] = Member(id=7, peer_url="https://edge:2380", is_learner=True, name="edge")
    await until(world, lambda: lost["metadata"]["uid"] not in str(world.readers.pods(world)))
    world.readers.stuck.clear()
    await until(world, lambda: world.is_settled() and world.readers.joins == 8)
    assert world.cluster.readers.pop(7)
    await as_specified(world)


async def test_a_reader_gets_the_label_of_its_role_back_without_a_restart() -> None:
    world = await started(replicas=1, readers=1)
    (pod,) = world.readers.pods(world)
    world.kube.update(PODS, pod, lambda one: one["metadata"]["labels"].update({names.LABEL_ROLE: "voter"}))
    await as_specified(world)
    assert world.readers.joins == 1


@pytest.mark.costly
async def test_a_dead_reader_holds_up_neither_scaling_nor_an_upgrade_nor_tls() -> None:
    world = await started()
    world.readers.lagging.add(f"{READERS}-0")
    world.change_spec({"replicas": 5, "version": "2", "tls": {"managed": True, "overlapSeconds": 5}})
    await until(world, lambda: world.condition("Ready")["reason"] == "ReadersUnhealthy", step_s=30)
    await until(world, lambda: world.condition("Progressing")["reason"] == "Reconciled", step_s=30)
    assert (world.status()["voters"], world.status()["version"]) == (5, "2")
    assert world.status()["readers"]["summary"] == "1/2"
    assert world.condition("Degraded")["status"] == "False"


async def test_readers_get_only_an_image_that_works_and_restart_one_at_a_time() -> None:
    world = await started()
    world.change_spec({"version": CRASHING_VERSION})
    await until(world, lambda: world.condition("Ready")["reason"] == "UpgradeRolledBack", step_s=10)
    assert world.readers.joins == 2
    world.change_spec({"version": "2"})

    def is_done() -> bool:
        assert world.readers.serving(world)
        return world.is_settled() and not world.readers.unmet_promise(world)

    await until(world, is_done)
    assert world.readers.joins == 4


async def test_readers_that_lag_briefly_during_a_rollout_still_restart_one_at_a_time() -> None:
    world = await started(replicas=1)
    world.change_spec({"config": {"electionTimeoutMilliseconds": 2000}})
    world.readers.lagging |= {f"{READERS}-0", f"{READERS}-1"}  # as when the voters have no leader
    back_s = world.now_s + 20

    def is_done() -> bool:
        if world.now_s >= back_s:
            world.readers.lagging.clear()
        staying = (pod["metadata"] for pod in world.readers.pods(world))
        assert any(one["uid"] in world.readers.disks and "deletionTimestamp" not in one for one in staying)
        return world.is_settled() and world.readers.joins == 4

    await until(world, is_done)


@pytest.mark.costly
async def test_readers_stay_reachable_through_changes_of_tls() -> None:
    world = await started(TlsWorld, replicas=1)
    for tls in ({"managed": True, "overlapSeconds": 5}, own_secrets(world, "own"), None):
        world.change_spec({"tls": tls})
        await as_specified(world, step_s=10)


async def test_readers_stop_for_hibernation_and_recovery_but_not_for_a_pause() -> None:
    world = await started()
    world.change_spec({"paused": True, "readers": 1})
    await until(world, lambda: world.status()["readers"]["summary"] == "2/1")
    world.change_spec({"paused": False, "hibernated": True})
    await until(world, lambda: not world.readers.pods(world) and not world.processes)
    world.change_spec({"hibernated": False})
    await as_specified(world)

    for pod in list(world.kube.all(PODS, NAMESPACE))[1:]:
        world._stop(pod["metadata"]["uid"])
        world.backoff_until[pod["metadata"]["uid"]] = float("inf")
        world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Running"}))
    (cluster,) = world.kube.all(CLUSTERS, NAMESPACE)
    request = {names.ANNOTATION_RECOVER_FROM: "demo-0"}
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["annotations"].update(request))
    await until(world, lambda: world.cluster.given_up)
    assert not world.readers.pods(world)
    await as_specified(world)

    world.kube.remove(CLUSTERS, cluster)
    for _ in range(3):
        world.run_controllers()
    assert not world.readers.pods(world)


async def test_the_condition_says_why_the_members_refuse_readers() -> None:
    world = await started(replicas=1, readers=0)
    world.change_spec({"readers": 1})
    world.readers.refusal = MemberRefusedError("member demo-1 is not connected")
    await until(world, lambda: reason(world) == "ReadersRefused")
    assert world.condition("Ready")["message"].endswith("demo-1 is not connected")
    world.readers.refusal = None
    await as_specified(world)


async def test_a_reader_that_had_to_wait_gets_all_its_time_to_catch_up() -> None:
    world = await started(replicas=1, readers=0)
    world.readers.refusal = MemberRefusedError("member demo-1 is not connected")
    world.change_spec({"readers": 1})
    await until(world, lambda: reason(world) == "ReadersRefused")
    end_s = world.now_s + 840
    world.now_s, world.readers.refusal = end_s, None
    world.readers.lagging.add(f"{READERS}-0")
    await until(world, lambda: world.now_s > end_s + 10)
    assert world.condition("Ready")["message"].endswith("catching up")
    world.readers.lagging.clear()
    await as_specified(world)


async def test_a_reader_that_does_not_catch_up_points_to_the_namespaces_policy() -> None:
    world = await started(replicas=1, readers=1)
    spec = {"podSelector": {"matchLabels": names.selector_labels(NAME)}}
    metadata = {"name": "voters", "namespace": NAMESPACE}
    world.kube.put(NETWORK_POLICIES, {"kind": "NetworkPolicy", "metadata": metadata, "spec": spec})
    world.readers.lagging.add(f"{READERS}-0")
    await until(world, lambda: "voters may block" in world.condition("ReadersReady")["message"], step_s=30)


async def test_the_status_says_why_a_reader_gets_no_volume() -> None:
    world = await started(replicas=1, readers=0)
    world.readers.stuck.add(f"{READERS}-0")
    world.change_spec({"readers": 1})
    await until(world, lambda: world.readers.pods(world))
    (pod,) = world.readers.pods(world)
    unscheduled = {"type": "PodScheduled", "status": "False", "message": "waiting for a claim"}
    world.kube.update(PODS, pod, lambda one: one["status"].update(conditions=[unscheduled]))
    world._warn(pod, "FailedBinding", "exceeded quota")
    await until(world, lambda: "exceeded quota" in world.condition("Ready")["message"], step_s=30)

    metadata = {"name": f"{READERS}-0-data", "namespace": NAMESPACE}
    spec = pod["spec"]["volumes"][-1]["ephemeral"]["volumeClaimTemplate"]["spec"]
    world.kube.put(
        CLAIMS, {"kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec, "status": {}}
    )
    await until(world, lambda: "waiting for a claim" in world.condition("Ready")["message"])
    world._warn(world.kube.find(CLAIMS, NAMESPACE, metadata["name"]), "ProvisioningFailed", "no disk is left")
    await until(world, lambda: "no disk is left" in world.condition("Ready")["message"])


async def test_a_reader_without_a_stateful_set_is_deleted_when_none_is_wanted() -> None:
    world = await started(replicas=1, readers=1)
    (pod,) = world.readers.pods(world)
    world.kube.update(PODS, pod, lambda one: one["metadata"].update(ownerReferences=[]))
    world.kube.remove(STATEFUL_SETS, world.kube.find(STATEFUL_SETS, NAMESPACE, READERS))
    world.change_spec({"readers": 0})
    await until(world, lambda: not world.readers.pods(world))


async def test_a_request_to_replace_a_reader_is_answered_with_the_way_to_do_it() -> None:
    world = await started(replicas=1, readers=1)
    (cluster,) = world.kube.all(CLUSTERS, NAMESPACE)
    request = {names.ANNOTATION_REPLACE_MEMBER: f"{READERS}-0"}
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["annotations"].update(request))
    advice = f"kubectl delete pod {READERS}-0"
    await until(world, lambda: any(advice in one["message"] for one in world.kube.all(EVENTS, NAMESPACE)))


async def test_no_reader_starts_if_the_certificate_lists_only_the_voters() -> None:
    world = World(1, replicas=1, spec={})
    world.change_spec({"readers": 1, "tls": own_secrets(world, "own")})
    times = {"now_s": world.now_s, "lifetime_s": 10**8}
    authority = make_authority("peers", **times)
    pair = issue(authority, "", names=("demo-0.demo-peers.apps.svc",), usages=(SERVER, CLIENT), **times)
    files = {"ca.crt": authority.certificate, "tls.crt": pair.certificate, "tls.key": pair.key}
    set_secret(world, "own-peer", {key: value.decode() for key, value in files.items()})
    await until(world, lambda: world.condition("Ready").get("reason") == "ReadersNotInCertificate")
    assert "Add the name *.demo-peers.apps.svc" in world.condition("Ready")["message"]
    assert not world.readers.pods(world)


async def test_the_name_of_another_cluster_stays_taken_while_its_stateful_set_is_replaced() -> None:
    """For larger volumes, the cluster `demo-reader` deletes its StatefulSet and leaves its pods running."""
    world = await started(replicas=1, readers=0)
    metadata = {"name": f"{READERS}-0", "namespace": NAMESPACE, "labels": names.selector_labels(READERS)}
    spec = {"subdomain": names.headless_name(READERS)}
    world.kube.put(PODS, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    world.change_spec({"readers": 1})
    for _ in range(10):
        world.now_s += 2
        await world.operator_pass()
    assert not world.kube.find(STATEFUL_SETS, NAMESPACE, READERS)
    assert reason(world) == "ReadersNameTaken"

    world.kube.remove(PODS, world.readers.pods(world)[0])
    await as_specified(world)
