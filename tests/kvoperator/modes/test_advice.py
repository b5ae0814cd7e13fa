"""What `kubectl get` says when a cluster is stuck, and that following its advice helps."""

from dataclasses import replace

import pytest
from kvnode.server.cluster import bootstrap
from kvnode.status import ReasonCode
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SERVICES
from kvoperator.clients.member import MemberReport
from kvoperator.model import names
from kvtest.members.local_member import local_config
from kvtest.operator import drills
from kvtest.operator.advice import await_advice, follow_to_outcome, remedies, run
from kvtest.operator.archiver import BACKUP, POD
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import annotate, scale_stateful_set, settled, the_cluster, turns
from kvtest.operator.seeds import sampled
from kvtest.operator.site import Site
from kvtest.operator.world import HANGING_VERSION, NAMESPACE, FakeMembers, World

AUTO = {**BACKUP, "autoRestore": True}


def volumes(world: World) -> set[tuple[str | None, str]]:
    claims = world.kube.all(CLAIMS, NAMESPACE)
    return {(one["spec"].get("storageClassName"), one["status"]["capacity"]["storage"]) for one in claims}


@pytest.mark.parametrize("storage_class", [None, "typo"])
async def test_a_new_cluster_gets_the_class_that_it_lacks(storage_class: str | None) -> None:
    world = World(1, spec={"storage": {"size": "1Gi", "storageClassName": storage_class}})
    world.missing_classes = {storage_class}
    await follow_to_outcome(world, *await await_advice(world, "StorageClassMissing"))
    assert volumes(world) == {("standard", "1Gi")}


@pytest.mark.parametrize("is_recreated", [False, True])
async def test_a_claim_that_never_got_a_volume_follows_the_spec(is_recreated: bool) -> None:
    world = World(1, replicas=1, spec={"storage": {"size": "9Ti", "storageClassName": "typo"}})
    world.max_bytes = 2**40
    await turns(world, 12, seconds=3)
    assert world.condition("Ready")["reason"] == "ProvisioningFailed"
    if is_recreated:
        drills.apply_again(world)
    world.change_spec({"storage": {"size": "4Gi"}})
    await world.settle(40)
    assert volumes(world) == {(None, "4Gi")}
    assert all(event["reason"] != "ForeignVolume" for event in world.kube.all(EVENTS, NAMESPACE))


async def test_only_a_person_deletes_a_bound_volume_of_another_class() -> None:
    world = World(1, replicas=1, spec={"version": "crashes"})
    await turns(world, 10)
    world.change_spec({"storage": {"size": "1Gi", "storageClassName": "fast"}})
    await turns(world, 10)
    (remedy,) = await await_advice(world, "CrashLoop")
    assert volumes(world) == {(None, "1Gi")}
    run(world, remedy)
    world.change_spec({"version": "2"})
    await world.settle()
    assert volumes(world) == {("fast", "1Gi")}


async def test_a_correction_reaches_a_first_member_that_runs_but_never_answers() -> None:
    world = World(1, replicas=1, spec={"version": HANGING_VERSION})
    await turns(world, 16, seconds=10)
    assert world.condition("Ready")["reason"] == "Unreachable"
    world.change_spec({"version": "2"})
    await world.settle(30)


async def test_a_correction_reaches_a_restore_whose_pod_cannot_be_scheduled() -> None:
    def restoring(claim: str) -> dict:
        return {"bootstrap": {"restore": {"archive": {"pvc": {"claimName": claim}, "folder": "a/b"}}}}

    world = World(1, replicas=1, spec=restoring("typo"))
    run_kubelet = world.run_kubelet

    def schedule(pod: dict) -> None:
        if "typo" not in str(pod["spec"]) or "deletionTimestamp" in pod["metadata"]:
            return run_kubelet(pod)
        stuck = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no claim"}
        return world.kube.update(PODS, pod, lambda one: one["status"].update(conditions=[stuck]))

    world.run_kubelet = schedule
    await turns(world, 12, seconds=5)
    assert world.condition("Ready")["reason"] == "Unschedulable"
    world.change_spec(restoring("backups"))
    await world.settle(40)


@pytest.mark.parametrize("backup", [AUTO, BACKUP, None], ids=["autoRestore", "backup", "none"])
async def test_all_disks_come_back_blank(backup: dict | None) -> None:
    world = await Site.founded(1)
    world.change_spec({"backup": backup})
    await drills.wipe_disks(world)
    assert world.swaps == bool(backup)


@pytest.mark.parametrize("backup", [AUTO, None], ids=["autoRestore", "none"])
@pytest.mark.parametrize("odd", ["unlabelled", "left over", "retained"])
async def test_an_odd_volume_does_not_hide_that_the_disks_are_blank(odd: str, backup: dict | None) -> None:
    """Only a person gives up such a volume, so `autoRestore` waits."""
    world = await Site.founded(1)
    storage = {"size": "1Gi", "retention": {"whenScaled": "Retain"}}
    world.change_spec({"replicas": 3 if odd == "unlabelled" else 1, "storage": storage, "backup": backup})
    await world.settle()
    if backup:
        await drills.back_up(world)
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-0" if odd == "unlabelled" else "data-demo-2")
    disk = world.disks[uid := claim["metadata"]["uid"]]
    world.wipe_disks()
    if odd != "unlabelled":
        world.disks[uid] = disk
    if odd != "retained":
        world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["labels"].pop(names.LABEL_CLUSTER_UID))
    (remedy,) = await await_advice(world, "VolumesMissing")
    assert (uid in world.disks, world.swaps) == (True, 0)
    assert ("No member can start on data-demo-2" in world.condition("Ready")["message"]) == (
        odd != "unlabelled"
    )
    await follow_to_outcome(world, remedy)


@pytest.mark.parametrize("backup", [AUTO, BACKUP, None], ids=["autoRestore", "backup", "none"])
@pytest.mark.parametrize("blank", [0, 2])
async def test_no_volume_is_both_filled_and_intact(blank: int, backup: dict | None) -> None:
    """The disk error may be temporary, so only a person may decide to give up the volumes."""
    world = await Site.founded(1)
    world.change_spec({"backup": backup})
    await world.settle()
    if backup:
        await drills.back_up(world)
    uids = [world.kube.find(CLAIMS, NAMESPACE, f"data-demo-{n}")["metadata"]["uid"] for n in range(3)]
    damaged = {uid: replace(world.disks[uid], is_damaged=True) for uid in uids[blank:]}
    world.wipe_disks()
    world.disks |= damaged
    (remedy,) = await await_advice(world, "VolumesMissing")
    assert "deletes any data that is left" in world.condition("Ready")["message"]
    assert (damaged.keys() <= world.disks.keys(), world.swaps) == (True, 0)
    await follow_to_outcome(world, remedy)


async def test_a_member_without_data_is_replaced_by_hand_before_one_that_still_serves() -> None:
    world = await settled(3)
    world.change_spec({"repair": {"mode": "Manual"}})
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"))
    pod = world.kube.find(PODS, NAMESPACE, "demo-2")
    world.disks[world.claim_of(pod)["metadata"]["uid"]].is_damaged = True
    world._stop(pod["metadata"]["uid"])
    await turns(world, 8, seconds=5)
    assert "replace-member=demo-2" in (await await_advice(world, "DataLost"))[0]["command"]


async def test_the_only_volume_with_data_has_lost_its_label_and_an_old_status_does_not_name_it() -> None:
    world = await Site.founded(1)
    claim = world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")
    disk = world.disks[uid := claim["metadata"]["uid"]]
    world.wipe_disks()
    world.disks[uid] = disk
    world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["labels"].pop(names.LABEL_CLUSTER_UID))
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["status"]["members"].pop())
    scale_stateful_set(world, 2)
    for _ in range(4):
        world.run_controllers()
    (remedy,) = await await_advice(world, "QuorumLost")
    assert any("kubectl label pvc data-demo-2" in line for line in world.log)
    assert remedy["outcome"] == "MayLoseWrites"
    await follow_to_outcome(world, remedy)


async def test_adopted_volumes_on_which_no_cluster_was_founded_are_given_up() -> None:
    world = World(1, replicas=1, spec={"version": "crashes", "backup": BACKUP})
    await turns(world, 10)
    scale_stateful_set(world, 2)
    await turns(world, 2)
    drills.apply_again(world)
    world.change_spec({"version": "2"})
    run(world, (await await_advice(world, "ForeignVolume"))[0])
    (remedy,) = await await_advice(world, "VolumesMissing")
    assert remedy["outcome"] == "Empty"
    await follow_to_outcome(world, remedy)


async def test_a_standby_with_blank_disks_copies_its_source_again() -> None:
    world = await settled(1, follow=FOLLOW)
    world.wipe_disks()
    (remedy,) = await await_advice(world, "VolumesMissing")
    assert remedy["outcome"] == "CopiesSource"
    await follow_to_outcome(world, remedy)


@pytest.mark.parametrize(
    "mark",
    [
        {"ownerReferences": [{"kind": "KVCluster", "name": "other", "uid": "x"}]},
        {"labels": {"kvcluster.dev/cluster": "other"}},
    ],
    ids=["owned", "restored"],
)
async def test_nobody_is_advised_to_delete_an_object_of_another_cluster(mark: dict[str, object]) -> None:
    world = await settled(1)
    world.kube.remove(SERVICES, world.kube.find(SERVICES, NAMESPACE, "demo"))
    metadata = {"name": "demo", "namespace": NAMESPACE, **mark}
    world.kube.put(SERVICES, {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {}})
    await world.operator_pass()
    assert "belongs to KVCluster other" in world.condition("Ready")["message"]
    assert "delete" not in str(world.status())


async def test_only_a_person_deletes_an_object_that_has_the_clusters_name() -> None:
    world = await settled(1)
    world.kube.remove(SERVICES, world.kube.find(SERVICES, NAMESPACE, "demo"))
    metadata = {"name": "demo", "namespace": NAMESPACE}
    world.kube.put(SERVICES, {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {}})
    await follow_to_outcome(world, *await await_advice(world, "NameTaken"))


async def test_no_recovery_begins_from_a_blank_disk() -> None:
    world = await settled()
    world.wipe_disks()
    await await_advice(world, "VolumesMissing")
    annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-0")
    await turns(world, 3)
    assert "is refused: its volume is empty" in str(list(world.kube.all(EVENTS, NAMESPACE)))


async def test_the_operator_understands_a_real_member_with_a_blank_disk(monkeypatch) -> None:
    async def ask(url: str, timeout_s: float) -> dict:
        raise ConnectionRefusedError

    monkeypatch.setattr(bootstrap, "FIND_TIMEOUT_S", 0)
    monkeypatch.setattr(bootstrap, "_other_urls", lambda config: ["http://127.0.0.1:1"])
    with pytest.raises(bootstrap.StartError) as raised:
        await bootstrap.join_cluster(local_config(), ask)
    assert ReasonCode.NOT_ADDED.numbers_in(str(raised.value)) == {}


@pytest.mark.parametrize("outcome", sampled(["Empty", "KeepsData", "RestoresBackup"], every=3))
async def test_each_way_on_from_former_volumes_ends_as_promised(outcome: str) -> None:
    world = await Site.founded(1, replicas=1, spec={"backup": AUTO})
    await drills.back_up(world)
    drills.apply_again(world, has_restored_volumes=True)
    (remedy,) = (one for one in await await_advice(world, "ForeignVolume") if one["outcome"] == outcome)
    await follow_to_outcome(world, remedy)


@pytest.mark.parametrize("outcome", ["RestoresBackup", "KeepsData"])
async def test_the_archive_of_a_former_cluster_is_restored_or_ignored(outcome: str) -> None:
    world = await Site.founded(1, replicas=1, spec={"backup": BACKUP})
    former_id = world.status()["clusterID"]
    await drills.lose_namespace(world)
    (remedy,) = (one for one in await await_advice(world, "PredecessorArchive") if one["outcome"] == outcome)
    run(world, remedy)
    await turns(world, 3)
    await world.settle(ignores_archives=False)
    await drills.back_up(world)
    if outcome == "KeepsData":
        assert world.condition("Ready")["status"] == "True"
        assert (
            f"--ignore={former_id}" in world.kube.find(PODS, NAMESPACE, POD)["spec"]["containers"][0]["args"]
        )
    else:
        assert world.continued == {world.status()["clusterID"]: former_id}
        assert world.condition("Ready")["status"] == "True"


async def test_a_standby_whose_source_was_restored_copies_it_again() -> None:
    world = await settled(1, follow=FOLLOW)
    assert world.status()["follow"]["sourceClusterID"] == "50"
    error = f"Error: in other words {ReasonCode.OTHER_SOURCE.tag()}"
    world.follower.show(world, {"state": {"terminated": {"exitCode": 1, "message": error}}})
    (remedy,) = await await_advice(world, "OtherHistory")
    assert remedy["outcome"] == "CopiesSource"
    await follow_to_outcome(world, remedy)


async def test_without_dns_the_status_names_dns_and_advises_no_recovery(monkeypatch) -> None:
    async def observe(self: FakeMembers, endpoints: dict, *_: object) -> MemberReport:
        return MemberReport(membership=None, statuses={}, unresolved=frozenset(endpoints))

    worlds = await settled(), World(1, spec={})
    monkeypatch.setattr(FakeMembers, "observe", observe)
    for world in worlds:
        await turns(world, 14, seconds=15)
        ready = world.condition("Ready")
        assert (ready["reason"], remedies(world)) == ("Unreachable", [])
        assert "can't resolve the DNS names of demo-0" in ready["message"]
        assert "NetworkPolic" not in ready["message"]


def let_members_report(monkeypatch, **fields: object) -> None:
    original = FakeMembers.observe

    async def observe(self: FakeMembers, endpoints: dict, *_: object) -> MemberReport:
        report = await original(self, endpoints)
        return replace(report, statuses={n: replace(one, **fields) for n, one in report.statuses.items()})

    monkeypatch.setattr(FakeMembers, "observe", observe)


@pytest.mark.parametrize("code", [ReasonCode.MEMORY_LOW, ReasonCode.MEMORY_FULL])
async def test_members_that_lack_memory_get_a_limit_that_is_enough(monkeypatch, code: ReasonCode) -> None:
    world = await settled(1)
    let_members_report(monkeypatch, memory_warning=code.tag(needed_bytes=700 * 2**20, limit_bytes=2**29))
    await follow_to_outcome(world, *await await_advice(world, code))
    (pod,) = world.kube.all(PODS, NAMESPACE)
    assert pod["spec"]["containers"][0]["resources"]["limits"]["memory"] == "768Mi"


async def test_members_without_a_limit_warn_once_they_outgrow_their_request(monkeypatch) -> None:
    world = await settled(1)
    let_members_report(monkeypatch, memory_bytes=250 * 2**20)
    await world.operator_pass()
    assert "Memory" not in world.condition("Ready")["reason"]
    let_members_report(monkeypatch, memory_bytes=270 * 2**20)
    await follow_to_outcome(world, *await await_advice(world, "MemoryAboveRequest"))
    (pod,) = world.kube.all(PODS, NAMESPACE)
    resources = pod["spec"]["containers"][0]["resources"]
    assert resources["requests"]["memory"] == resources["limits"]["memory"] == "1Gi"
    assert "Memory" not in world.condition("Ready")["reason"]


async def test_a_member_whose_data_does_not_fit_says_so() -> None:
    world = await settled()
    pod = world.kube.find(PODS, NAMESPACE, "demo-2")
    world._stop(pod["metadata"]["uid"])
    world._show_exit(pod, 1, f"needs about 900 MiB {ReasonCode.MEMORY_TOO_SMALL.tag(needed_bytes=9e8)}")
    await world.operator_pass()
    assert world.condition("Ready")["reason"] == "MemoryTooSmall"
    assert "900 MiB" in world.condition("Ready")["message"]


@pytest.mark.parametrize("recovers", [True, False])
async def test_hibernation_waits_for_the_archive_but_not_for_ever(monkeypatch, recovers: bool) -> None:
    world = await Site.founded(1, replicas=1, spec={"backup": AUTO})
    await drills.back_up(world)
    world.archiver.is_bucket_up = False
    world.commit(14)
    let_members_report(monkeypatch, revision=world.cluster.committed)
    world.change_spec({"hibernated": True})
    await turns(world, 8)
    assert world.processes
    world.archiver.is_bucket_up = recovers
    await drills.until(world, "the member stops", lambda: not world.processes, 75)
    assert (world.archiver.end(world).revision == world.cluster.committed) == recovers


async def test_a_healthy_creation_is_quiet() -> None:
    managed = {"managed": True}
    world = Site(1, spec={"backup": BACKUP, "auth": managed, "tls": managed, "readers": 1})
    await world.settle()
    await drills.back_up(world)
    events = [(event["type"], event["reason"]) for event in world.kube.all(EVENTS, NAMESPACE)]
    assert len(events) <= 12, events
    assert {kind for kind, _ in events} == {"Normal"}, events
    assert [one for one in world.status()["conditions"] if len(one["message"]) > 80] == []
