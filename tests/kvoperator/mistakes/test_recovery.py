"""Manual changes that must neither start, end nor repeat a recovery from one member."""

from copy import deepcopy
from math import inf

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SERVICES, STATEFUL_SETS
from kvoperator.model import names
from kvtest.operator.admin import Administrator, recover
from kvtest.operator.gitops import kubectl_annotate
from kvtest.operator.mistakes import (
    identities,
    pod_uids,
    scale_stateful_set,
    settled,
    stop_all_pods,
    the_cluster,
    turns,
)
from kvtest.operator.seeds import sampled
from kvtest.operator.world import CRASHING_VERSION, HANGING_VERSION, NAME, NAMESPACE, World


async def test_no_member_continues_alone_while_the_others_were_only_scaled_down() -> None:
    """A recovery deletes the other volumes, so it must not begin before the quorum had time to return."""
    world = await settled()
    before = identities(world)
    scale_stateful_set(world, 0)
    world.run_stateful_set()
    world.run_controllers()
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-1")
    await turns(world, 3)
    await world.settle()
    assert identities(world) == before
    assert names.ANNOTATION_RECOVER_FROM not in the_cluster(world)["metadata"].get("annotations", {})


async def test_a_backup_with_one_volume_of_three_can_be_recovered_from() -> None:
    world = await settled()
    before, old = identities(world), the_cluster(world)
    restored = {key: old["metadata"][key] for key in ("name", "namespace", "annotations")}
    for resource in (CLUSTERS, STATEFUL_SETS, PODS):
        for one in list(world.kube.all(resource, NAMESPACE)):
            world.kube.remove(resource, one)
    world.processes.clear()
    for name in ("data-demo-0", "data-demo-2"):
        claim = world.kube.find(CLAIMS, NAMESPACE, name)
        assert claim is not None
        world.kube.remove(CLAIMS, claim)
    world.kube.put(CLUSTERS, {**{k: old[k] for k in ("apiVersion", "kind", "spec")}, "metadata": restored})
    await turns(world, 100)
    message = world.condition("Ready")["message"]
    causes = "demo-0: exited with 1; demo-2: exited with 1"
    assert message.startswith(f"1 of 3 members run; 2 are needed; {causes}. Applied log entries: ")
    assert "recover-from=demo-1" in message
    assert world.status()["advice"]["recoverFrom"] == "demo-1"
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-1")
    await turns(world, 3)
    await world.settle()
    assert identities(world)["data-demo-1"] == before["data-demo-1"]


async def test_if_the_member_to_recover_from_can_not_start_another_one_can_be_chosen() -> None:
    world = await settled()
    before = identities(world)
    for ordinal in (0, 1):
        pod = world.kube.find(PODS, NAMESPACE, f"demo-{ordinal}")
        claim = world.kube.find(CLAIMS, NAMESPACE, f"data-demo-{ordinal}")
        assert pod is not None
        assert claim is not None
        disk = world.disks[claim["metadata"]["uid"]]
        assert disk is not None
        disk.is_damaged = True
        world._stop(pod["metadata"]["uid"])
    await turns(world, 100)
    # The operator accepts a silent member only while no other one answers.
    last = world.kube.find(PODS, NAMESPACE, "demo-2")
    assert last is not None
    world._stop(last["metadata"]["uid"])
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-1")
    await world.operator_pass()
    refusals = [
        one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "RequestRefused"
    ]
    assert ["its data is damaged" in message for message in refusals] == [True]
    # This time it has ended before it could tell.
    world._show_exit(world.kube.find(PODS, NAMESPACE, "demo-1"), 137)
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-1/2")
    await world.operator_pass()
    await turns(world, 100)
    assert "waiting for demo-1 to start as the only member" in world.condition("Progressing")["message"]
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-2")
    await turns(world, 3)
    await world.settle()
    assert identities(world)["data-demo-2"] == before["data-demo-2"]


async def test_members_that_a_recovery_gave_up_never_start_again() -> None:
    world = await settled(storage={"size": "1Gi", "retention": {"whenScaled": "Retain"}})

    async def stop(*ordinals: int) -> None:
        for ordinal in ordinals:
            pod = world.kube.find(PODS, NAMESPACE, f"demo-{ordinal}")
            assert pod is not None
            world.backoff_until[pod["metadata"]["uid"]] = inf
            world._stop(pod["metadata"]["uid"])
            world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Running"}))
        await turns(world, 100)

    await stop(1, 2)
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-0")
    await turns(world, 100)
    # While the only member is away, every volume gets a pod, because the quorum may need it.
    await stop(0)


async def recovering_without_labels() -> World:
    world = await settled()
    for ordinal in (0, 1):
        pod = world.kube.find(PODS, NAMESPACE, f"demo-{ordinal}")
        assert pod is not None
        world.backoff_until[pod["metadata"]["uid"]] = inf
        world._stop(pod["metadata"]["uid"])
        world.kube.update(PODS, pod, lambda one: one.update(status={"phase": "Running"}))
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.update(CLAIMS, claim, lambda one: one["metadata"].update(labels={}))
    await turns(world, 100)
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-2")
    return world


async def test_a_recovery_starts_no_former_member_on_a_volume_that_lost_its_labels() -> None:
    world = await recovering_without_labels()
    for ordinal in (0, 1):
        await turns(world, 50)
        name = f"data-demo-{ordinal}"
        assert f"kubectl delete pvc {name} -n apps" in world.condition("Ready")["message"]
        claim = world.kube.find(CLAIMS, NAMESPACE, name)
        assert claim is not None
        world.kube.mark_deleted(CLAIMS, claim)
    await world.settle()


async def test_two_of_three_members_can_be_recovered_from_if_a_voter_was_added_by_hand() -> None:
    administrator = Administrator(world := await settled())
    administrator.act("replace a member in the wrong order")
    await turns(world, 3)
    assert not world.has_quorum()
    await recover(administrator)


async def half_recovered() -> World:
    """One member has begun to continue alone. Another one still has its volume."""
    administrator = Administrator(world := await settled())
    assert world.cluster is not None
    administrator.act("replace a member in the wrong order")
    await turns(world, 10, seconds=10)
    assert administrator.follow_advice()
    while not world.cluster.given_up:
        await turns(world, 1)
    return world


async def test_a_volume_that_shows_the_recovery_is_deleted_last() -> None:
    world = await half_recovered()
    mark = names.ANNOTATION_FORCED_MEMBER
    marked, erased = (
        one for one in world.kube.all(CLAIMS, NAMESPACE) if one["metadata"]["annotations"].get(mark)
    )
    world.kube.update(CLAIMS, erased, lambda one: one["metadata"]["annotations"].pop(mark))
    await world.settle()
    deleted = [line.split()[-1] for line in world.log if "operator: delete persistentvolumeclaims" in line]
    assert deleted[-2:] == [erased["metadata"]["name"], marked["metadata"]["name"]]


async def test_no_member_is_given_up_until_its_volume_can_be_marked() -> None:
    """Without the mark, a new KVCluster would start it again."""
    administrator = Administrator(world := await settled())
    administrator.act("replace a member in the wrong order")
    await turns(world, 10, seconds=10)
    world.forbidden["patch", CLAIMS.plural] = 403
    assert administrator.follow_advice()
    await turns(world, 60, seconds=3)
    assert not world.cluster.given_up
    assert "a policy refuses to patch" in world.condition("Ready")["message"]
    world.forbidden.clear()
    await world.settle()
    assert world.cluster.given_up


@pytest.mark.parametrize("passes", sampled(range(6), every=3))
async def test_members_that_were_given_up_stay_away_if_the_status_is_lost_midway(passes: int) -> None:
    world = await half_recovered()
    await turns(world, passes)
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.update(status={}))
    scale_stateful_set(world, 3)
    await world.settle()


@pytest.mark.parametrize("passes", sampled(range(6), every=3))
async def test_members_that_were_given_up_stay_away_if_the_kvcluster_is_created_again(passes: int) -> None:
    world = await half_recovered()
    await turns(world, passes)
    await recover(recreated(world))


def recreated(world: World) -> Administrator:
    administrator, uid = Administrator(world), the_cluster(world)["metadata"]["uid"]
    while the_cluster(world)["metadata"]["uid"] == uid:
        administrator.act("recreate the KVCluster")
    return administrator


async def test_a_new_kvcluster_starts_no_former_member_on_a_volume_that_lost_its_labels() -> None:
    world = await recovering_without_labels()
    await turns(world, 50)
    assert world.cluster.given_up
    await recover(recreated(world))


async def test_a_broken_image_can_be_corrected_during_a_recovery() -> None:
    world = await half_recovered()
    world.change_spec({"version": CRASHING_VERSION})
    administrator = recreated(world)
    await turns(world, 10)
    administrator.follow_advice()
    await turns(world, 20, seconds=5)
    # Now the operator knows no image to go back to.
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"].pop("upgrade", None))
    assert world.status()["operation"]["type"] == "Recover"
    assert "this image is broken" in world.condition("Progressing")["message"]
    await recover(administrator)


async def test_an_image_that_hangs_can_be_corrected_during_a_recovery() -> None:
    world = await settled(1)
    before = identities(world)
    world.change_spec({"version": HANGING_VERSION, "upgrade": {"forceVersion": HANGING_VERSION}})
    await turns(world, 15, seconds=10)
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-0")
    await turns(world, 15, seconds=10)
    assert world.status()["operation"]["type"] == "Recover"
    world.change_spec({"version": "2"})
    await world.settle()
    assert identities(world) == before


async def test_a_learner_added_by_hand_does_not_end_a_recovery() -> None:
    world = await half_recovered()
    world.add_learner(names.peer_url(NAME, NAMESPACE, 3, has_tls=True))
    await turns(world, 2)
    assert world.status()["operation"]["type"] == "Recover"
    await recover(Administrator(world))


async def test_an_old_status_does_not_repeat_a_recovery() -> None:
    world = await half_recovered()
    status = deepcopy(world.status())
    await world.settle()
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.update(status=status))
    world.processes.clear()
    await world.operator_pass()
    assert "operation" not in world.status()


async def test_kubectl_rollout_undo_does_not_repeat_a_recovery() -> None:
    world = await half_recovered()
    template = deepcopy(next(world.kube.all(STATEFUL_SETS, NAMESPACE))["spec"]["template"])
    await world.settle()
    workload = next(world.kube.all(STATEFUL_SETS, NAMESPACE))
    world.kube.update(STATEFUL_SETS, workload, lambda one: one["spec"].update(template=template))
    world.processes.clear()
    await world.operator_pass()
    assert "operation" not in world.status()


async def test_no_member_is_given_up_while_all_run_but_can_not_reach_each_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = await settled()
    assert world.cluster is not None
    pods, world.cluster.leader = pod_uids(world), None
    monkeypatch.setattr(world, "elect", lambda: None)
    await turns(world, 90)
    kubectl_annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-0")
    await turns(world, 10)
    assert pod_uids(world) == pods


async def test_a_lost_quorum_is_named_while_the_client_service_waits_for_authentication() -> None:
    """Without a status, a missing Service comes back only when the members confirm that they need a login."""
    world = await settled(auth={"managed": True})
    administrator = Administrator(world)
    administrator.act("replace a member in the wrong order")
    service = world.kube.find(SERVICES, NAMESPACE, NAME)
    assert service is not None
    world.kube.remove(SERVICES, service)
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.update(status={}))
    world.run_controllers()
    await turns(world, 30, seconds=5)
    assert world.kube.find(SERVICES, NAMESPACE, NAME) is None
    assert world.condition("Available")["reason"] in ("QuorumLost", "Unreachable")
    assert f"{names.ANNOTATION_RECOVER_FROM}=demo-" in world.condition("Ready")["message"]
    await recover(administrator)
    assert world.kube.find(SERVICES, NAMESPACE, NAME) is not None


async def test_a_recovery_goes_on_if_nothing_but_its_stopped_member_knows_the_cluster_id() -> None:
    world = await half_recovered()
    former_id = world.cluster.id
    stop_all_pods(world)
    for claim in list(world.kube.all(CLAIMS, NAMESPACE)):
        world.kube.update(CLAIMS, claim, lambda one: one["metadata"].update(annotations={}))
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.update(status={}))
    await world.operator_pass()
    assert world.condition("Available")["reason"] == "QuorumLost"
    await world.settle()
    assert world.status()["clusterID"] == f"{former_id:x}"
