"""The production manifest changes its storage on three nodes, where a spare has no room."""

from collections.abc import Callable

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    DISRUPTION_BUDGETS,
    JOBS,
    PODS,
    RESOURCE_QUOTAS,
    STATEFUL_SETS,
    VOLUMES,
    has_labels,
)
from kvoperator.model.names import ANNOTATION_QUOTA, ANNOTATION_REPLACE_MEMBER
from kvtest.operator import advice
from kvtest.operator.cloud import severity
from kvtest.operator.mistakes import (
    annotate,
    grow_claim,
    identities,
    pod_uids,
    storage_classes,
    turns,
)
from kvtest.operator.site import THREE_ZONES, Site, production_spec
from kvtest.operator.world import NAME, NAMESPACE

SPEC = production_spec("antiAffinity", "storage", "resources")
FOUR_NODES = {**THREE_ZONES, "node-4": "a"}


async def cluster(zones: dict[str, str] = THREE_ZONES, **spec: object) -> Site:
    world = Site(1, zones=zones, spec=SPEC | spec)
    await world.settle()
    return world


def edit(world: Site, **storage: object) -> None:
    world.change_spec({"storage": SPEC["storage"] | storage})


def classes(world: Site) -> list[str | None]:
    return list(storage_classes(world).values())


def wanted_pods(world: Site) -> int:
    return sum(workload["spec"]["replicas"] for workload in world.kube.all(STATEFUL_SETS, NAMESPACE))


def evict(world: Site, name: str) -> None:
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, name))


async def run(
    world: Site, is_done: Callable[[], object] | None = None, *, copies: int = 2, is_calm: bool = True
) -> None:
    for _ in range(400):
        assert world.commit()
        await turns(world, 1)
        assert len(world.intact_ids() & {voter.id for voter in world.voters()}) >= copies
        assert not (is_calm and severity(world).is_problem), world.describe()
        assert len(world.zones) > 3 or not world.node_of("demo-3"), "the spare has a member's node"
        if (is_done or world.is_settled)():
            return
    raise AssertionError(world.describe())


@pytest.mark.parametrize("anti_affinity", ["Required", "Preferred"], ids=["required", "full nodes"])
async def test_another_class(anti_affinity: str) -> None:
    world = await cluster(antiAffinity=anti_affinity)
    world.members_per_node = 1
    edit(world, storageClassName="fast", retention={"whenScaled": "Retain"})
    await run(world, lambda: len(classes(world)) == 4)
    assert classes(world)[3] == "fast", "the spare starts with the new class"
    await run(world)
    assert classes(world) == ["fast"] * 3
    assert not list(world.kube.all(JOBS, NAMESPACE))


@pytest.mark.parametrize("size", ["10Gi", "30Gi"])
async def test_a_size_that_needs_new_volumes(size: str) -> None:
    world = await cluster()
    world.allows_growth = False
    edit(world, size=size)
    await run(world)
    assert [claim["status"]["capacity"]["storage"] for claim in world.kube.all(CLAIMS, NAMESPACE)] == [
        size
    ] * 3


@pytest.mark.parametrize("passes", range(1, 25))
@pytest.mark.sample(8)
async def test_an_evicted_member_gets_its_node_back(passes: int) -> None:
    world = await cluster()
    edit(world, storageClassName="fast")
    await turns(world, passes)
    # The budget allows no eviction while a member is missing.
    await run(world, lambda: len(world.voters()) == 3)
    evict(world, "demo-1")
    for _ in range(5):  # its preStop hook
        await world.operator_pass()
    await run(world, is_calm=False)
    assert classes(world) == ["fast"] * 3


@pytest.mark.parametrize("replicas", [1, 3])
@pytest.mark.sample(2)
async def test_a_spare_gives_back_a_node_that_it_took_while_the_operator_was_away(replicas: int) -> None:
    world = await cluster(dict(list(THREE_ZONES.items())[:replicas]), replicas=replicas)
    edit(world, storageClassName="fast")
    await run(world, lambda: wanted_pods(world) > replicas, copies=1)
    world.has_operator = False
    evict(world, "demo-0")
    await turns(world, 4)
    assert world.node_of(f"demo-{replicas}")
    world.has_operator = True
    await turns(world, 12)
    assert world.node_of("demo-0")


@pytest.mark.parametrize("passes", range(3, 75, 3))
@pytest.mark.sample(8)
async def test_a_revert_leaves_one_class(passes: int) -> None:
    world = await cluster()
    edit(world, storageClassName="fast")
    await turns(world, passes)
    kept = [one for one in world.kube.all(CLAIMS, NAMESPACE) if "deletionTimestamp" not in one["metadata"]]
    expected = "fast" if all(one["spec"].get("storageClassName") for one in kept) else None
    edit(world)
    await run(world)
    assert classes(world) == [expected] * 3


async def test_removing_the_class_half_way_gives_all_volumes_the_default_class() -> None:
    world = await cluster(storage=SPEC["storage"] | {"storageClassName": "slow"})
    edit(world, storageClassName="fast")
    await run(world, lambda: classes(world)[2:] == ["fast"] and len(world.voters()) == 3)
    edit(world)
    await run(world)
    assert classes(world) == [None] * 3


@pytest.mark.parametrize("seconds", [1, 60], ids=["spare", "trial"])
@pytest.mark.sample(2)
async def test_a_wrong_class_harms_nothing_and_holds_up_no_rollout(seconds: int) -> None:
    world = await cluster()
    world.missing_classes, before, pods = {"fsat"}, identities(world), pod_uids(world)
    edit(world, storageClassName="fsat")
    await turns(world, 35, seconds=seconds)
    assert world.condition("Ready")["reason"] == "StorageClassMissing"
    assert bool(list(world.kube.all(JOBS, NAMESPACE))) == (seconds == 60)
    annotate(world, ANNOTATION_REPLACE_MEMBER, "demo-1")  # it is refused
    await turns(world, 2)
    world.change_spec({"resources": {"limits": {"memory": "2Gi"}}})
    await run(world, lambda: not pods & pod_uids(world), is_calm=False)
    edit(world)
    await run(world, is_calm=False)
    assert identities(world) == before
    assert not list(world.kube.all(JOBS, NAMESPACE))


async def test_a_fourth_node_keeps_three_voters() -> None:
    world = await cluster(FOUR_NODES)
    edit(world, storageClassName="fast")
    await run(world, copies=3)
    assert classes(world) == ["fast"] * 3


async def test_a_spare_that_votes_gives_way_to_a_member_whose_node_is_gone() -> None:
    world = await cluster(FOUR_NODES)
    edit(world, storageClassName="fast")
    await run(world, lambda: len(world.voters()) == 4)
    world.delete_node(world.node_of("demo-1"))
    annotate(world, ANNOTATION_REPLACE_MEMBER, "demo-1")
    await turns(world, 25, seconds=10)
    await run(world, is_calm=False)
    assert classes(world) == ["fast"] * 3


async def test_the_budget_does_not_count_on_a_member_that_is_being_removed() -> None:
    world = await cluster()
    annotate(world, ANNOTATION_REPLACE_MEMBER, "demo-1")
    await run(world, lambda: len(world.voters()) == 2)
    budget = world.kube.find(DISRUPTION_BUDGETS, NAMESPACE, NAME)["spec"]
    counted = sum(
        has_labels(pod, budget["selector"]["matchLabels"]) for pod in world.kube.all(PODS, NAMESPACE)
    )
    assert counted == budget["minAvailable"] == 2


@pytest.mark.parametrize("replicas", [1, pytest.param(3, marks=pytest.mark.nightly)])
async def test_members_move_to_other_nodes_together_with_their_volumes(replicas: int) -> None:
    zones = THREE_ZONES | {f"ssd-{number}": "a" for number in range(3)}
    world = await cluster(zones, replicas=replicas)
    edit(world, storageClassName="fast")
    world.change_spec({"podTemplate": {"spec": {"nodeSelector": {"pool": "ssd"}}}})
    for _ in range(150):
        await turns(world, 1, seconds=10)
        assert {voter.id for voter in world.voters()} <= world.running_ids()
        if world.is_settled():
            break
    assert (world.is_settled(), classes(world)) == (True, ["fast"] * replicas)


async def test_a_member_that_is_only_away_keeps_its_volume() -> None:
    world = await cluster()
    before = identities(world)
    edit(world, storageClassName="fast")
    await run(world, lambda: list(world.kube.all(JOBS, NAMESPACE)))
    world.switch_off(world.node_of("demo-1"))
    await turns(world, 15, seconds=10)
    assert identities(world) == before
    world.switch_all_on()
    world.set_replicas(1)  # which needs a spare again
    await world.settle()
    assert classes(world) == ["fast"]


@pytest.mark.parametrize("field", ["hibernated", "paused"])
@pytest.mark.sample(2)
async def test_a_growth_that_waits_for_a_suspended_cluster_has_not_failed(field: str) -> None:
    world = await cluster()
    world.change_spec({field: True})
    await turns(world, 10)
    edit(world, size="100Gi")
    await turns(world, 12, seconds=60)
    reasons = [world.condition("StorageReady")["reason"]]
    world.change_spec({field: False})
    while reasons[-1] == "Resizing" and len(reasons) < 100:
        await turns(world, 1)
        reasons.append(world.condition("StorageReady")["reason"])
    assert (reasons[0], reasons[-1]) == ("Resizing", "Bound")


async def test_the_trial_has_the_account_of_the_members() -> None:
    world = await cluster(podTemplate={"spec": {"serviceAccountName": "given"}})
    edit(world, storageClassName="fast")
    await run(world, lambda: list(world.kube.all(JOBS, NAMESPACE)))
    (job,) = world.kube.all(JOBS, NAMESPACE)
    assert job["spec"]["template"]["spec"]["serviceAccountName"] == "given"


async def test_a_single_member_is_restarted_while_its_spare_votes() -> None:
    world = await cluster()
    world.set_replicas(1)
    await world.settle()
    edit(world, storageClassName="fast")
    await run(world, lambda: len(world.voters()) == 2, copies=1)
    world.change_spec({"resources": {"limits": {"memory": "3Gi"}}})
    await world.settle()
    assert classes(world) == ["fast"]


async def test_a_scale_out_without_nodes_leaves_an_evicted_member_its_node() -> None:
    world = await cluster()
    before = {voter.id for voter in world.voters()}
    world.set_replicas(5)
    await turns(world, 10)
    evict(world, "demo-1")
    await turns(world, 30)
    assert before <= set(world.running_ids()), world.describe()


def smallest_quota(world):
    return min(
        int(pod["metadata"]["annotations"][ANNOTATION_QUOTA]) for pod in world.kube.all(PODS, NAMESPACE)
    )


async def grown_on_static_disks(**config):
    """The claims request 2Gi, the spec says 20Gi, and the data takes 5 GiB."""
    world = await cluster(storage={"size": "2Gi", "storageClassName": "static"})
    edit(world, size="20Gi", storageClassName="static")
    world.change_spec({"config": config})
    await world.settle()
    world.data_bytes = 5 * 2**30
    return world


@pytest.mark.parametrize(
    ("config", "typo", "size"),
    [({}, "200Gi", "20Gi"), ({"quota": "6Gi"}, "30Ti", "6Gi")],
    ids=["revert", "too small"],
)
@pytest.mark.sample(2)
async def test_a_mistyped_size_and_class_leave_no_trace_in_new_volumes(config, typo, size):
    world = await grown_on_static_disks(**config)
    world.missing_classes = {"fsat"}
    edit(world, size=typo, storageClassName="fsat")
    await turns(world, 12, seconds=4)
    edit(world, size=size, storageClassName="fast")
    await run(world, lambda: classes(world) == ["fast"] * 3, is_calm=False)
    claims = world.kube.all(CLAIMS, NAMESPACE)
    assert {claim["spec"]["resources"]["requests"]["storage"] for claim in claims} == {"20Gi"}


@pytest.mark.parametrize(("size", "reason"), [("10Gi", "ResizeFailed"), ("20Gi", "AllGood")])
@pytest.mark.sample(2)
async def test_a_corrected_size_keeps_the_quota_above_the_data(size, reason):
    world = await grown_on_static_disks()
    for step in "30Ti", size:
        edit(world, size=step, storageClassName="static")
        await turns(world, 15, seconds=4)
    assert smallest_quota(world) > world.data_bytes
    assert world.condition("Ready")["reason"] == reason


async def test_a_refused_size_does_not_lower_the_quota_after_hibernation():
    world = await grown_on_static_disks()
    edit(world, size="10Gi", storageClassName="static")
    await turns(world, 8)
    for is_hibernated in False, True, False:
        world.change_spec({"hibernated": is_hibernated})
        await turns(world, 12, seconds=4)
    assert smallest_quota(world) > world.data_bytes


async def test_a_stuck_scale_out_does_not_hold_up_a_larger_quota():
    world = await cluster(storage={"size": "2Gi", "storageClassName": "static"})
    world.set_replicas(5)
    await turns(world, 10)
    edit(world, size="21Gi", storageClassName="static")
    await turns(world, 20)
    assert smallest_quota(world) == 7 * 2**30


async def test_a_member_on_a_stopped_node_keeps_its_volume_although_the_selector_changes():
    world = await cluster()
    world.change_spec({"podTemplate": {"spec": {"nodeSelector": {"pool": "node"}}}})
    edit(world, storageClassName="fast")
    await run(world, lambda: list(world.kube.all(JOBS, NAMESPACE)), is_calm=False)
    before = identities(world)
    world.switch_off(world.node_of("demo-1"))
    await turns(world, 25, seconds=4)
    assert identities(world) == before
    world.switch_all_on()
    await run(world, is_calm=False)
    assert classes(world) == ["fast"] * 3


@pytest.mark.parametrize("replaced", [0, 3])
@pytest.mark.sample(2)
async def test_a_size_that_had_to_wait_for_less_data_is_tried_first(replaced):
    def provision_unless_small(claim):
        if claim["spec"]["resources"]["requests"]["storage"] == "5Gi":
            return world._warn(claim, "ProvisioningFailed", "the minimum size is 10Gi")
        return provision(claim)

    world = await cluster()
    provision, world._provision = world._provision, provision_unless_small
    world.data_bytes = 2 * 2**30
    edit(world, size="5Gi", storageClassName="fast")
    await run(
        world, lambda: len(world.voters()) == 2 and classes(world).count("fast") == replaced, is_calm=False
    )
    world.data_bytes = 2**29
    await run(world, lambda: classes(world) == ["fast"] * 3 and len(world.voters()) == 3, is_calm=False)
    await run(
        world, lambda: world.condition("Ready")["reason"] == "ProvisioningFailed", copies=3, is_calm=False
    )
    assert len(world.voters()) == 3


async def test_a_shrink_stops_when_the_data_outgrows_the_new_size():
    world = await cluster()
    world.data_bytes = 2**29
    edit(world, size="3Gi")
    await run(world, lambda: len(world.voters()) == 2)
    await turns(world, 3)
    world.data_bytes = 2 * 2**30
    await run(world, lambda: len(world.voters()) == 3, is_calm=False)
    await turns(world, 30)
    assert smallest_quota(world) > world.data_bytes
    assert (len(world.voters()), world.condition("Ready")["reason"]) == (3, "ResizeFailed")


async def test_a_replacement_gets_the_former_size_if_the_data_outgrows_the_tried_one():
    world = await cluster()
    world.data_bytes = 2**29
    edit(world, size="3Gi", storageClassName="fast")
    await run(world, lambda: len(world.voters()) == 2)
    world.data_bytes = 2 * 2**30
    await run(world, lambda: len(world.voters()) == 3, is_calm=False)
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")
    assert (claim["spec"]["storageClassName"], claim["status"]["capacity"]["storage"]) == ("fast", "20Gi")
    assert smallest_quota(world) > world.data_bytes


async def test_a_mistyped_first_edit_does_not_raise_the_quota():
    world = await cluster(storage={"size": "20Gi", "storageClassName": "static"})
    world.missing_classes, before = {"fsat"}, smallest_quota(world)
    edit(world, size="200Gi", storageClassName="fsat")
    await turns(world, 12, seconds=4)
    assert (smallest_quota(world), world.condition("Ready")["reason"]) == (before, "StorageClassMissing")


def set_quota(world, resource, limit):
    metadata = {"name": "team", "namespace": NAMESPACE}
    world.kube.put(RESOURCE_QUOTAS, {"metadata": metadata, "spec": {"hard": {resource: limit}}})


async def stops_with(world, reason):
    """Return the message, once it has lasted through an hour and a restart without any removal."""
    before = {voter.id for voter in world.voters()}
    await run(world, lambda: world.condition("Ready")["reason"] == reason, copies=3, is_calm=False)
    world.restart_operator()
    await turns(world, 1, seconds=3600)
    await turns(world, 20, seconds=4)
    assert before <= world.healthy_ids()
    assert world.condition("Ready")["reason"] == reason
    return world.condition("Ready")["message"]


@pytest.mark.parametrize(
    ("zones", "limit", "enough"),
    [(THREE_ZONES, "100Gi", "120Gi"), (FOUR_NODES, "140Gi", "160Gi")],
    ids=["trial", "spare"],
)
@pytest.mark.sample(2)
async def test_no_member_is_removed_until_all_new_volumes_fit_the_resource_quota(zones, limit, enough):
    world = await cluster(zones)
    world.allows_growth = False
    set_quota(world, "requests.storage", limit)
    edit(world, size="40Gi")
    assert "requests.storage of ResourceQuota team by 20Gi" in await stops_with(world, "QuotaExceeded")
    set_quota(world, "requests.storage", enough)
    await run(world, is_calm=False)
    assert [claim["status"]["capacity"]["storage"] for claim in world.kube.all(CLAIMS, NAMESPACE)] == 3 * [
        "40Gi"
    ]


async def test_a_resource_quota_for_the_new_class_counts_too():
    world = await cluster()
    before = identities(world)
    set_quota(world, "fast.storageclass.storage.k8s.io/persistentvolumeclaims", "2")
    edit(world, storageClassName="fast")
    assert "team by 1." in await stops_with(world, "QuotaExceeded")
    edit(world)
    await run(world, is_calm=False)
    assert identities(world) == before


@pytest.mark.parametrize("storage_class", ["zonal", "old-zonal"])
@pytest.mark.sample(2)
async def test_a_class_that_chooses_the_zone_itself_stops_no_member(storage_class):
    world = await cluster()
    edit(world, storageClassName=storage_class)
    assert "WaitForFirstConsumer" in await stops_with(world, "ResizeFailed")
    edit(world, storageClassName="fast")
    await run(world, is_calm=False)
    assert classes(world) == ["fast"] * 3


async def test_a_class_that_works_in_all_zones_may_bind_early():
    world = await cluster()
    edit(world, storageClassName="network")
    await run(world)
    assert classes(world) == ["network"] * 3


async def test_the_advice_moves_members_if_the_volume_is_unreadable():
    world = await cluster()
    world.forbidden["get", VOLUMES.plural] = 403
    edit(world, storageClassName="network")
    for _ in range(3):
        (remedy,) = await advice.await_advice(world, "ResizeFailed")
        advice.run(world, remedy)
    await run(world, is_calm=False)
    assert classes(world) == ["network"] * 3
    assert not list(world.kube.all(JOBS, NAMESPACE))


async def test_early_binding_in_one_zone_and_unreadable_volumes_stop_nothing():
    world = await cluster(dict.fromkeys(THREE_ZONES, "a"))
    world.forbidden["get", VOLUMES.plural] = 403
    edit(world, storageClassName="network")
    await run(world)
    assert classes(world) == ["network"] * 3


async def test_a_spare_from_an_earlier_edit_proves_nothing_about_the_next():
    world = await cluster(FOUR_NODES)
    world.missing_classes = {"fsat"}
    edit(world, storageClassName="fast")
    await run(world, lambda: len(world.voters()) == 4)
    edit(world, storageClassName="fsat")
    await stops_with(world, "StorageClassMissing")
    edit(world, storageClassName="faster")
    await run(world, copies=3, is_calm=False)
    assert classes(world) == ["faster"] * 3


async def test_the_data_cannot_outgrow_the_smaller_volume_of_a_spare():
    world = await cluster(replicas=1)
    edit(world, size="3Gi")
    await run(world, lambda: len(world.voters()) == 2, copies=1)
    assert smallest_quota(world) == 2**30


async def test_growth_from_outside_gives_a_replacement_no_untried_size():
    world = await cluster()
    edit(world, storageClassName="fast")
    await run(world, lambda: len(world.voters()) == 2)
    grow_claim(world, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"), "50Gi")
    await turns(world, 1)
    world.max_bytes = 30 * 2**30
    await run(world, lambda: len(world.voters()) == 3, is_calm=False)
    assert world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")["status"]["capacity"]["storage"] == "20Gi"
