"""Clusters that version 0.1.0 created. This operator must manage them without restarting a member."""

from pathlib import Path
from typing import Any

import pytest
import yaml
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, resource_of
from kvoperator.manifests.workload import spec_hash
from kvoperator.model import names
from kvoperator.model.spec import parse_cluster_spec
from kvoperator.model.status import Images
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.full_spec import FULL_SPEC
from kvtest.operator.specs import settled_spec
from kvtest.operator.world import NAMESPACE, Cluster, Disk, Member, Process, World

MADE_BY_0_1_0 = yaml.safe_load((Path(__file__).parent / "released/from-0.1.0.yaml").read_text())
KVCLUSTER = next(one for one in MADE_BY_0_1_0["cluster"] if one["kind"] == "KVCluster")
IMAGES = Images(node="node:1", agent="operator:1")


def upgraded_world() -> World:
    """The cluster of 0.1.0, with its members running, under this version's operator."""
    world = World(0)
    world.kube.load((resource_of(one), one) for one in MADE_BY_0_1_0["cluster"])
    world._ids = iter(range(0x2000, 0x100000))  # The cluster's members have the first IDs.
    status = KVCLUSTER["status"]
    world.cluster = Cluster(id=int(status["clusterID"], 16))
    for shown in status["members"]:
        name, member_id = shown["name"], int(shown["id"], 16)
        url = world._peer_url(name)
        world.cluster.members[member_id] = Member(id=member_id, peer_url=url, is_learner=False, name=name)
        pod = world.kube.find(PODS, NAMESPACE, name)
        claim = world.kube.find(CLAIMS, NAMESPACE, f"data-{name}")
        assert pod is not None
        assert claim is not None
        world.disks[claim["metadata"]["uid"]] = Disk(member_id=member_id, match=1)
        world.processes[pod["metadata"]["uid"]] = Process(
            member_id=member_id, claim_uid=claim["metadata"]["uid"]
        )
    return world


def pod_uids(world: World) -> dict[str, str]:
    return {one["metadata"]["name"]: one["metadata"]["uid"] for one in world.kube.all(PODS, NAMESPACE)}


async def run(world: World, passes: int) -> None:
    for _ in range(passes):
        world.now_s += 1
        world.run_controllers()
        await world.operator_pass()
        world.check()


async def test_a_cluster_of_0_1_0_continues_without_a_restart() -> None:
    world = upgraded_world()
    before = pod_uids(world)
    await run(world, 60)
    assert world.is_settled(), world.describe()
    assert pod_uids(world) == before
    assert [one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["type"] == "Warning"] == []

    # The same spec with the new field names causes no restart either.
    live = world.kube.find(CLUSTERS, NAMESPACE, KVCLUSTER["metadata"]["name"])
    assert live is not None
    spec = {**FULL_SPEC, "config": {**FULL_SPEC["config"]}}
    # Keep "60m" instead of "1h": 0.1.0 compared durations as text.
    spec["config"]["autoCompaction"] = live["spec"]["config"]["autoCompaction"]
    world.kube.update(CLUSTERS, live, lambda one: one.update(spec=spec))
    await run(world, 60)
    assert world.is_settled(), world.describe()
    assert pod_uids(world) == before

    world.set_replicas(5)
    await run(world, 3)
    assert world.status()["operation"]["startedAt"] == world.status()["operation"]["startTime"]
    await world.settle()
    assert pod_uids(world).items() >= before.items()


@pytest.mark.parametrize("made", MADE_BY_0_1_0["hashes"], ids=lambda made: made["hash"])
def test_a_spec_of_0_1_0_gives_the_same_pods(made: dict[str, Any]) -> None:
    assert spec_hash(settled_spec(made["spec"]), IMAGES, "") == made["hash"]


@pytest.mark.parametrize("image", [{"tag": "main"}, {"digest": f"sha256:{'ab' * 32}"}], ids=["tag", "digest"])
async def test_a_new_version_upgrades_members_whose_image_had_an_old_name(image: dict[str, str]) -> None:
    world = upgraded_world()
    world.change_spec({"image": image})
    await world.settle()
    world.change_spec({"version": "0.2.0"})
    await world.settle()
    images = {pod["spec"]["containers"][0]["image"] for pod in world.kube.all(PODS, NAMESPACE)}
    assert images == {"node:0.2.0"}


async def test_tls_can_not_be_added_to_a_cluster_that_has_none() -> None:
    world = upgraded_world()
    secrets = {"client": {"secretName": "a"}, "peer": {"secretName": "b"}}
    world.change_spec({"tls": {**KVCLUSTER["spec"]["tls"], **secrets}})
    await run(world, 5)
    assert world.condition("SpecInvalid")["status"] == "True"
    assert "spec.tls" in world.condition("SpecInvalid")["message"]


def test_the_new_field_names_mean_the_same_as_the_old_ones() -> None:
    old, new = parse_cluster_spec(KVCLUSTER["spec"]), parse_cluster_spec(FULL_SPEC)
    assert old.config.auto_compaction is not None
    assert new.config.auto_compaction is not None
    assert (old.config.auto_compaction.retention, new.config.auto_compaction.retention) == ("60m", "1h")
    spec = {**FULL_SPEC, "config": {**FULL_SPEC["config"]}}
    spec["config"]["autoCompaction"] = KVCLUSTER["spec"]["config"]["autoCompaction"]
    assert parse_cluster_spec(spec) == old


@pytest.mark.parametrize("spec", [KVCLUSTER["spec"], *(made["spec"] for made in MADE_BY_0_1_0["hashes"])])
@pytest.mark.outside
def test_the_api_server_drops_nothing_of_a_v1alpha1_object(
    api_server: ApiServer, spec: dict[str, Any]
) -> None:
    path = f"/apis/{names.GROUP}/{{}}/namespaces/default/kvclusters"
    body = {
        "apiVersion": f"{names.GROUP}/v1alpha1",
        "kind": "KVCluster",
        "metadata": {"generateName": "old-"},
        "spec": spec,
    }
    code, stored = api_server.request("POST", path.format("v1alpha1"), body)
    assert code == 201, stored
    one = f"{path.format(names.VERSION)}/{stored['metadata']['name']}"
    # A change under the new version must not lose fields either.
    code, changed = api_server.request(
        "PATCH", one, {"spec": {"paused": True}}, "application/merge-patch+json"
    )
    assert code == 200, changed
    assert changed["apiVersion"] == names.API_VERSION
    assert parse_cluster_spec({**changed["spec"], "paused": False}) == parse_cluster_spec(spec)
    assert {**changed["spec"], "paused": False}.items() >= spec.items()
