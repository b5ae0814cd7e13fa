"""One edit of spec.storage moves the members to other volumes, and can be taken back."""

import copy
import json
from collections.abc import Callable

import pytest
from kvoperator.clients.kube import CLAIMS, EVENTS, PODS, STATEFUL_SETS, Manifest
from kvoperator.model import names
from kvtest.operator.cloud import severity, slow_down
from kvtest.operator.mistakes import (
    annotate,
    forget_storage,
    identities,
    pod_uids,
    settled,
    storage_classes,
    turns,
)
from kvtest.operator.site import Site
from kvtest.operator.world import NAME, NAMESPACE, World

SLOW = {"size": "2Gi", "storageClassName": "slow"}
FAST = {"size": "2Gi", "storageClassName": "fast"}


async def watch(world: World, is_done: Callable[[], bool] | None = None, *, seconds: int = 1) -> None:
    """Write, and check that nothing turns red, and that as many voters as before have all data."""
    copies = len(world.voters()) - 1 | 1  # without a spare
    for _ in range(400):
        assert world.commit()
        await turns(world, 1, seconds=seconds)
        assert not severity(world).is_problem, world.describe()
        assert len(world.intact_ids() & {voter.id for voter in world.voters()}) >= copies
        if is_done() if is_done else world.is_settled():
            return
    raise AssertionError(world.describe())


def sizes(world: World) -> list[str]:
    return [claim["status"]["capacity"]["storage"] for claim in world.kube.all(CLAIMS, NAMESPACE)]


@pytest.mark.parametrize("replicas", [1, 3, pytest.param(7, marks=pytest.mark.nightly)])
async def test_another_class(replicas: int) -> None:
    world = await settled(replicas, storage=SLOW)
    world.change_spec({"storage": FAST})
    await watch(world)
    assert list(storage_classes(world).values()) == ["fast"] * replicas
    assert len(world.voters()) == replicas
    own = [one for one in world.kube.all(EVENTS, NAMESPACE) if one["involvedObject"]["kind"] == "KVCluster"]
    assert not [one["message"] for one in own if one["type"] == "Warning"]
    await turns(world, 6)  # while it marks volumes, the operator writes the status only every 5 s
    assert world.status()["storage"] == FAST


@pytest.mark.costly
async def test_another_class_at_a_cloud_s_pace() -> None:
    world = await settled(1, storage=SLOW)
    slow_down(world)
    world.change_spec({"storage": FAST})
    await watch(world, seconds=10)
    assert list(storage_classes(world).values()) == ["fast"]


async def test_naming_the_class_in_use_replaces_nothing() -> None:
    world = await settled()
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):  # Kubernetes fills in the default
        world.kube.update(CLAIMS, claim, lambda one: one["spec"].update(storageClassName="slow"))
    before = identities(world), pod_uids(world)
    world.change_spec({"storage": SLOW | {"size": "1Gi"}})
    await watch(world)
    assert (identities(world), pod_uids(world)) == before


@pytest.mark.parametrize("size", ["1Gi", "4Gi"])
async def test_a_size_that_the_volumes_can_not_take_in_place(size: str) -> None:
    world = await settled(1, storage=SLOW)
    world.allows_growth = False
    world.change_spec({"storage": SLOW | {"size": size}})
    await watch(world)
    assert sizes(world) == [size], "Ready must not come before the volumes"


async def test_volumes_do_not_shrink_below_the_data() -> None:
    world = await settled(storage=SLOW)
    world.data_bytes, before = 2**28, (identities(world), pod_uids(world))
    world.change_spec({"storage": SLOW | {"size": "1Gi"}})
    await turns(world, 10)
    ready = world.condition("Ready")
    assert (ready["status"], ready["reason"]) == ("False", "ResizeFailed")
    assert json.loads(ready["message"].partition(" -p ")[2].strip("'"))["spec"] == {
        "storage": {"size": "2Gi"}
    }
    assert (identities(world), pod_uids(world)) == before
    world.data_bytes = 2**27
    await world.settle()
    assert sizes(world) == ["1Gi"] * 3


@pytest.mark.parametrize("then", [SLOW, FAST, {"size": "2Gi"}], ids=["taken back", "corrected", "removed"])
async def test_a_wrong_class_harms_nothing(then: Manifest) -> None:
    retention = {"retention": {"whenScaled": "Retain"}}
    world = await settled(1, storage=SLOW | retention)
    world.missing_classes, before = {"fsat"}, (identities(world), pod_uids(world))
    world.change_spec({"storage": SLOW | retention | {"storageClassName": "fsat"}})
    await turns(world, 30)
    assert world.condition("Ready")["reason"] == "StorageClassMissing"
    assert identities(world) == before[0]
    assert pod_uids(world) > before[1]
    world.change_spec({"storage": then | retention})
    await world.settle()
    assert storage_classes(world)["data-demo-0"] == then.get("storageClassName", "slow")
    assert then == FAST or (identities(world), pod_uids(world)) == before


@pytest.mark.costly
@pytest.mark.parametrize("passes", range(2, 42, 2))
@pytest.mark.sample(5)
async def test_an_edit_can_be_taken_back_at_any_point(passes: int) -> None:
    world = await settled(1, storage=SLOW)
    world.change_spec({"storage": FAST})
    await turns(world, min(passes, 29))
    await turns(world, max(passes - 29, 0))
    world.change_spec({"storage": SLOW})
    await watch(world)
    assert list(storage_classes(world).values()) == ["slow"]


@pytest.mark.parametrize("storage", [FAST, SLOW | {"size": "4Gi"}], ids=["class", "size"])
async def test_an_upgrade_of_the_operator_replaces_no_volume(storage: Manifest) -> None:
    world = await settled(storage=SLOW)
    world.allows_growth, before = False, (identities(world), pod_uids(world))
    world.change_spec({"storage": storage})
    forget_storage(world)
    await turns(world, 20)
    assert (identities(world), pod_uids(world)) == before
    message = world.condition("StorageReady")["message"]
    assert ("keeps the class slow" if storage == FAST else "After the next edit") in message
    assert world.condition("Ready")["status"] == str(storage == FAST)
    assert world.condition("Ready")["reason"] == ("OtherStorageClass" if storage == FAST else "ResizeFailed")
    if storage == FAST:  # as it advises
        world.change_spec({"storage": {"size": "2Gi"}})
        await turns(world, 5)
        world.change_spec({"storage": FAST})
        await world.settle()
        assert set(storage_classes(world).values()) == {"fast"}


async def test_a_policy_that_chooses_the_class_causes_one_round_only() -> None:
    world = await settled(1, storage=SLOW)
    make_claim = world._make_claim

    def make_slow_claim(workload: Manifest, ordinal: int) -> bool:
        workload = copy.deepcopy(workload)
        workload["spec"]["volumeClaimTemplates"][0]["spec"]["storageClassName"] = "slow"
        return make_claim(workload, ordinal)

    world._make_claim = make_slow_claim  # type: ignore[method-assign]
    world.change_spec({"storage": FAST})
    await world.settle()
    after = identities(world)
    await turns(world, 10)
    assert identities(world) == after
    assert "keeps the class slow" in world.condition("StorageReady")["message"]


@pytest.mark.costly
async def test_the_members_stay_in_three_zones() -> None:
    world = Site(3, spec={"storage": SLOW})
    await world.settle()
    world.change_spec({"storage": FAST})
    await world.settle()
    assert len({world.zones[pod["spec"]["nodeName"]] for pod in world.kube.all(PODS, NAMESPACE)}) == 3
    await turns(world, 2)
    assert "nodeAffinity" not in str(world.kube.find(STATEFUL_SETS, NAMESPACE, NAME))


async def test_a_spare_without_a_node_holds_up_no_replacement() -> None:
    world = await settled(storage=SLOW)
    run_kubelet = world.run_kubelet

    def run_on_three_nodes(pod: Manifest) -> None:
        if pod["metadata"]["name"] != "demo-3" or "deletionTimestamp" in pod["metadata"]:
            run_kubelet(pod)

    world.run_kubelet = run_on_three_nodes  # type: ignore[method-assign]
    world.change_spec({"storage": FAST})
    await turns(world, 20)
    assert "demo-3, the spare for the change" in world.condition("Ready")["message"]
    for name in ("demo-0", "demo-1", "demo-2"):  # as the guide advises
        annotate(world, names.ANNOTATION_REPLACE_MEMBER, name)
        await turns(world, 45)
        assert (len(world.voters()), storage_classes(world)[f"data-{name}"]) == (3, "fast")
    await world.settle()


@pytest.mark.parametrize("storage", [SLOW | {"size": "4Gi"}, FAST], ids=["size", "class"])
async def test_volumes_that_were_grown_by_hand_stay_as_large(storage: Manifest) -> None:
    world = await settled(1, storage=SLOW)
    (claim,) = world.kube.all(CLAIMS, NAMESPACE)
    larger = {**claim["spec"], "resources": {"requests": {"storage": "20Gi"}}}
    world.kube.update(CLAIMS, claim, lambda one: one.update(spec=larger))
    await turns(world, 2)
    world.change_spec({"storage": storage})
    await watch(world)
    assert (sizes(world), storage_classes(world)["data-demo-0"]) == (["20Gi"], storage["storageClassName"])


async def test_a_mistyped_unit_shrinks_nothing() -> None:
    world = await settled(1, storage=SLOW)
    world.data_bytes = 20_000
    world.change_spec({"storage": SLOW | {"size": "2Mi"}})
    await turns(world, 10)
    assert (world.condition("Ready")["reason"], sizes(world)) == ("ResizeFailed", ["2Gi"])


async def test_a_growth_that_waits_for_the_kubelet_is_a_fault_only_after_the_deadline() -> None:
    world = await settled(1, storage=SLOW)
    (claim,) = world.kube.all(CLAIMS, NAMESPACE)
    pending = {"type": "FileSystemResizePending", "status": "True", "message": "Waiting for user to restart"}
    world.kube.update(CLAIMS, claim, lambda one: one["status"].update(conditions=[pending]))
    world._provision = lambda claim: world._warn(claim, "ExternalExpanding", "waiting for a controller")  # type: ignore[method-assign]
    world.change_spec({"storage": SLOW | {"size": "4Gi"}})
    await turns(world, 10, seconds=30)
    assert world.condition("Ready")["reason"] == "Resizing"
    await turns(world, 2, seconds=300)
    assert world.condition("Ready")["reason"] == "ResizeFailed"
