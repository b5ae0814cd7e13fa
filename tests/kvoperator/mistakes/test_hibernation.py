"""Hibernation at good and bad moments."""

from base64 import b64decode
from typing import Any

import pytest
from cryptography import x509
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SECRETS
from kvoperator.model import names
from kvtest.operator.mistakes import annotate, identities, lose_node, pod_uids, settled, the_cluster, turns
from kvtest.operator.world import CRASHING_VERSION, NAMESPACE, World

MONTH_S = 30 * 86400


async def sleep(world: World) -> None:
    world.change_spec({"hibernated": True})
    await turns(world, 6)
    await turns(world, 2, seconds=MONTH_S)
    assert not pod_uids(world)
    assert (world.condition("Ready")["reason"], world.condition("Hibernated")["status"]) == (
        "Hibernated",
        "True",
    )
    assert (world.condition("Degraded")["status"], world.condition("Progressing")["status"]) == (
        "False",
        "False",
    )


async def wake(world: World) -> None:
    committed = world.cluster.committed if world.cluster else 0
    world.change_spec({"hibernated": False})
    await turns(world, 1, seconds=10)
    assert world.condition("Ready")["reason"] == (
        "Waking" if "clusterID" in world.status() else "Bootstrapping"
    )
    await world.settle()
    assert world.cluster.committed >= committed
    assert not world.condition("Hibernated")


def warnings(world: World) -> list[str]:
    return [one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["type"] == "Warning"]


@pytest.mark.parametrize("replicas", [1, 3])
async def test_sleep_is_no_fault_and_keeps_all_members(replicas: int) -> None:
    world = await settled(replicas, repair={"lostNodeTimeoutSeconds": 300})
    members, before = identities(world), warnings(world)
    await sleep(world)
    assert len(world.status()["members"]) == replicas
    assert warnings(world) == before
    await wake(world)
    assert identities(world) == members


@pytest.mark.parametrize("passes", [3, *(pytest.param(n, marks=pytest.mark.nightly) for n in (1, 2, 5, 8))])
@pytest.mark.parametrize(
    "change",
    [{"replicas": 5}, {"replicas": 1}, {"version": "2"}, {"storage": {"size": "2Gi"}}, None],
    ids=["grow", "shrink", "upgrade", "resize", "replace"],
)
async def test_an_operation_continues_after_waking(change: dict[str, Any] | None, passes: int) -> None:
    world = await settled()
    if change is None:
        annotate(world, names.ANNOTATION_REPLACE_MEMBER, "demo-1")
    else:
        world.change_spec(change)
    await turns(world, passes)
    await sleep(world)
    await wake(world)
    assert len(world.voters()) == the_cluster(world)["spec"]["replicas"]
    assert not [one for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "DeadlineExceeded"]


@pytest.mark.parametrize("passes", [0, 3, 5, 7])
async def test_a_cluster_can_sleep_before_it_is_complete(passes: int) -> None:
    world = World(3, spec={})
    await turns(world, passes)
    await sleep(world)
    await wake(world)


async def test_changes_during_sleep_wait_until_the_old_members_serve() -> None:
    world = await settled()
    await sleep(world)
    members = identities(world)
    world.change_spec({"replicas": 1, "version": CRASHING_VERSION, "storage": {"size": "2Gi"}})
    await turns(world, 5)
    assert (pod_uids(world), identities(world)) == (set(), members)
    world.change_spec({"hibernated": False})
    await turns(world, 4)
    assert len(world.healthy_ids()) >= 2
    world.change_spec({"version": "2"})
    await world.settle()
    assert (world.status()["version"], len(world.voters())) == ("2", 1)


async def test_a_cluster_whose_members_crash_can_sleep() -> None:
    world = World(3, spec={"version": CRASHING_VERSION})
    await turns(world, 10)
    assert pod_uids(world)
    await sleep(world)
    world.change_spec({"version": "1"})
    await wake(world)


async def test_the_only_copy_of_the_data_does_not_go_with_its_pod() -> None:
    world = await settled(1)
    world.kube.mark_deleted(CLAIMS, world.claim_of(world.kube.find(PODS, NAMESPACE, "demo-0")))
    world.change_spec({"hibernated": True})
    await turns(world, 5)
    assert world.healthy_ids()
    assert "its data would be lost" in world.condition("Hibernated")["message"]


async def test_a_cluster_that_can_neither_sleep_nor_serve_says_what_to_do() -> None:
    world = await settled()
    for name in ("demo-0", "demo-1"):
        lose_node(world, name)
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"))
    world.change_spec({"hibernated": True})
    await turns(world, 5, seconds=30)
    assert world.condition("Ready")["reason"] == "QuorumLost"
    assert "unset spec.hibernated" in world.condition("Ready")["message"]
    world.change_spec({"hibernated": False})
    await turns(world, 1)
    assert world.status()["advice"]["recoverFrom"] == "demo-2"


async def test_certificates_are_renewed_during_sleep() -> None:
    world = await settled(tls={"managed": True}, auth={"managed": True})
    await sleep(world)
    await turns(world, 1, seconds=200 * MONTH_S)
    await turns(world, 20, seconds=60)
    certificates = [
        one["data"]["tls.crt"] for one in world.kube.all(SECRETS, NAMESPACE) if "tls.crt" in one["data"]
    ]
    assert certificates
    for text in certificates:
        assert x509.load_pem_x509_certificate(b64decode(text)).not_valid_after_utc.timestamp() > world.now_s
    await wake(world)


async def test_a_deleted_volume_keeps_its_pod_even_without_status_and_quorum() -> None:
    world = await settled()
    members = identities(world)
    for name in ("demo-0", "demo-1"):
        lose_node(world, name)
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-2"))
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.pop("status"))
    world.change_spec({"hibernated": True})
    await turns(world, 10, seconds=15)
    assert identities(world) == members
    assert "the PVC of demo-2 was deleted" in world.condition("Hibernated")["message"]
