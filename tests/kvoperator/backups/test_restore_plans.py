"""`backup.autoRestore` and restores in place, in the simulated Kubernetes."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SECRETS, SERVICES, STATEFUL_SETS
from kvoperator.model.names import (
    ANNOTATION_HAS_FOLLOWED,
    ANNOTATION_IDENTITY,
    ANNOTATION_RESTORE,
    DEFAULTS_MARK,
)
from kvoperator.model.restore import BEGINS_EMPTY
from kvtest.operator import drills
from kvtest.operator.accounts import add_user
from kvtest.operator.archiver import BACKUP
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import annotate, identities, lose_node, pod_uids, the_cluster, turns
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.world import NAME, NAMESPACE

AUTO = {**BACKUP, "autoRestore": True}


async def running(replicas: int = 3, seed: int = 1, **spec: Any) -> RestoringWorld:
    world = RestoringWorld(seed, replicas=replicas, spec={"backup": AUTO, **spec})
    await world.settle()
    return world


def shown(world: RestoringWorld) -> dict[str, Any]:
    return world.status().get("restore", {})


async def until(world: RestoringWorld, phase: str, each_turn: Callable[[], object] = tuple) -> None:
    for _ in range(600):
        each_turn()
        world.commit()
        await turns(world, 1, seconds=2)
        if shown(world).get("phase") == phase:
            return
    pytest.fail(f"not {phase}: {world.describe()}")


def forget_status(world: RestoringWorld) -> None:
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.pop("status", None))


def lose_volumes(world: RestoringWorld) -> None:
    for resource in (CLAIMS, PODS):
        for one in list(world.kube.all(resource, NAMESPACE)):
            world.kube.remove(resource, one)
    world.processes.clear()
    world.disks.clear()


def first_pod(world: RestoringWorld) -> dict[str, Any]:
    return world.kube.find(PODS, NAMESPACE, "demo-0")["spec"]


async def test_the_operator_is_killed_after_each_step_and_everything_but_the_data_stays() -> None:
    world = await running(auth={"managed": True}, readers=1)
    add_user(world, "shop")
    await turns(world, 3)

    def kept() -> object:
        secrets = {one["metadata"]["uid"]: one["data"] for one in world.kube.all(SECRETS, NAMESPACE)}
        service = world.kube.find(SERVICES, NAMESPACE, NAME)
        return secrets, service["metadata"]["uid"], the_cluster(world)["metadata"]["generation"]

    def each_turn() -> None:
        assert world.condition("Available")["reason"] != "QuorumLost"
        world.restart_operator()

    before, former_id = kept(), world.status()["clusterID"]
    world.ask_for_restore()
    await until(world, "Restored", each_turn)
    await world.settle()
    assert world.status()["clusterID"] == f"{world.cluster.id:x}" != former_id
    assert kept() == before
    forget_status(world)  # and the request is still there, as if it were in Git
    await world.settle()
    await turns(world, 8)
    assert (world.swaps, len(world.voters()), shown(world)["phase"]) == (1, 3, "Restored")
    assert world.status()["backup"]["folder"].endswith(world.status()["clusterID"])


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.nightly) for n in range(1, 12))])
async def test_crashes_and_lost_answers_lose_no_write(seed: int) -> None:
    world = await running((3, 1, 5)[seed % 3], seed)
    world.ask_for_restore()
    await turns(world, 1)
    world.fault_rate = 0.03
    # The first member falls behind, and must catch up before it is saved.
    world._stop(world.kube.find(PODS, NAMESPACE, "demo-0")["metadata"]["uid"])
    world.commit(400)
    await until(world, "Restored")
    await world.settle()
    assert world.swaps == 1


async def test_a_restore_outlasts_its_request_and_the_status() -> None:
    """Flux removes what kubectl has added, and Velero restores no status."""
    world = await running()
    world.ask_for_restore()
    await until(world, "Gathering")
    annotate(world, ANNOTATION_RESTORE, "")
    for phase in ("Stopping", "Preparing", "Swapping"):
        await until(world, phase)
        forget_status(world)
    await world.settle()
    assert (world.swaps, world.status()["clusterID"]) == (1, f"{world.cluster.id:x}")


@pytest.mark.parametrize("replicas", [1, 3])
async def test_after_a_failure_the_members_go_on_as_they_were(replicas: int) -> None:
    world = await running(replicas)
    before, world.agent_error = identities(world), "the bucket is away"
    world.ask_for_restore()
    await until(world, "Failed")
    world.agent_error = ""
    await world.settle()
    assert (world.swaps, identities(world), shown(world)["error"]) == (0, before, "the bucket is away")


async def test_refused_requests_stop_no_pod() -> None:
    world = await running()
    before = pod_uids(world)
    for fields, cause in (
        ({"clusterID": "c0ffee"}, "another cluster ID"),
        ({"expires": "2020-01-01T00:00:00Z"}, "has expired"),
        ({"expires": "2999-01-01T00:00:00Z"}, "within a day"),
        ({"revision": None}, "a time, a revision or an archive"),
        ({"archive": "../other"}, "request.archive"),
        ({"tmie": "now"}, "request.tmie"),
        ({"revision": None, "time": "2999-01-01T00:00:00Z"}, "in the future"),
        ({"revision": None, "time": "1970-01-02T00:00:00Z"}, "the archive begins later"),
        ({}, "must be healthy"),
    ):
        if not fields:
            lose_node(world, "demo-2")
        world.ask_for_restore(**fields)
        await turns(world, 2)
        assert cause in shown(world)["error"]
    assert pod_uids(world) == before


async def test_an_earlier_time_may_be_in_the_archive_of_a_predecessor() -> None:
    world = await running(1)
    world.archiver.overrides["predecessors"] = [7]
    await turns(world, 3, seconds=30)
    world.ask_for_restore(revision=None, time="1970-01-02T00:00:00Z")
    await until(world, "Restored")


async def without_spec_follow(world: RestoringWorld) -> None:
    """The API server refuses to remove it before the promotion, so GitOps replaces the KVCluster."""
    await turns(world, 3)
    world.change_spec({"follow": None, "backup": AUTO})
    world.kube.remove(CLUSTERS, former := the_cluster(world))
    world.kube.put(CLUSTERS, {key: one for key, one in former.items() if key != "status"})
    await turns(world, 20, seconds=3)


async def test_a_standby_is_not_restored_even_without_spec_follow() -> None:
    """Otherwise it would take writes while its source does too."""
    world = await running(1, backup=BACKUP, follow=FOLLOW)
    await without_spec_follow(world)
    assert world.condition("Ready")["reason"] == "FollowRemoved"
    world.ask_for_restore()
    await turns(world, 2)
    assert "promote it first" in shown(world).get("error", "")
    world.change_spec({"follow": {**FOLLOW, "promote": "Switch"}, "backup": BACKUP})
    await turns(world, 12, seconds=3)
    await without_spec_follow(world)
    assert (world.condition("Ready")["reason"], world.status()["follow"]["phase"]) == ("AllGood", "Promoted")
    lose_volumes(world)
    await turns(world, 3, seconds=30)
    await until(world, "Restored")


async def test_a_standby_that_never_settles_is_known_without_spec_follow() -> None:
    world = await running(1, backup=BACKUP, follow=FOLLOW)
    world.max_claims = 1
    world.set_replicas(3)
    await turns(world, 3, seconds=20)
    (claim,) = world.kube.all(CLAIMS, NAMESPACE)
    mark = ANNOTATION_HAS_FOLLOWED  # a backup tool may drop it
    world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["annotations"].pop(mark, None))
    await without_spec_follow(world)
    assert world.condition("Following")["reason"] == "FollowRemoved"


async def test_a_standby_is_known_on_adopted_volumes_without_its_mark() -> None:
    """A backup tool may drop it, and the operator sets none while the cluster is hibernated or paused."""
    world = await running(1, backup=BACKUP, follow=FOLLOW)
    await turns(world, 3)
    (claim,) = world.kube.all(CLAIMS, NAMESPACE)
    world.kube.update(CLAIMS, claim, lambda one: one["metadata"]["annotations"].pop(ANNOTATION_HAS_FOLLOWED))
    world.change_spec({"follow": None, "backup": AUTO})
    world.kube.remove(CLUSTERS, former := the_cluster(world))
    kept = {key: former["metadata"][key] for key in ("name", "namespace", "annotations")}
    world.kube.put(CLUSTERS, {**former, "metadata": kept, "status": {}})
    await turns(world, 20, seconds=3)
    assert world.condition("Ready")["reason"] == "FollowRemoved"


@pytest.mark.parametrize("has_follow", [True, False])
async def test_a_standby_without_volumes_is_not_restored_and_says_what_to_do(has_follow: bool) -> None:
    world = await running(1, backup=BACKUP, follow=FOLLOW)
    if not has_follow:
        await without_spec_follow(world)
    lose_volumes(world)
    await turns(world, 20, seconds=10)
    assert (world.swaps, shown(world), world.condition("Ready")["reason"]) == (0, {}, "VolumesMissing")
    assert "another name and spec.follow" in world.condition("Ready")["message"]


async def test_a_cluster_that_loses_all_volumes_waits_for_its_bucket_and_comes_back() -> None:
    world = await running()
    world.agent_error = "the bucket is away"
    lose_volumes(world)
    await turns(world, 3, seconds=30)
    await until(world, "Preparing")
    await turns(world, 8)  # the pods that have checked the volumes stop
    await turns(world, 5, seconds=300)
    assert world.condition("Ready")["reason"] == "RestoreFailed"
    world.agent_error = ""
    await world.settle()
    assert (world.swaps, len(world.voters())) == (1, 3)


async def test_a_volume_without_marks_is_not_taken_for_an_empty_one() -> None:
    world = await running(1)
    before, (claim,), (pod,) = identities(world), *(world.kube.all(one, NAMESPACE) for one in (CLAIMS, PODS))
    world.kube.update(CLAIMS, claim, lambda one: one["metadata"].update(annotations={}))
    world._stop(pod["metadata"]["uid"])
    world._show_exit(pod, 1)
    world.backoff_until[pod["metadata"]["uid"]] = float("inf")
    await turns(world, 3, seconds=30)
    await until(world, "Failed")
    await world.settle()
    assert (shown(world)["code"], identities(world)) == ("HasData", before)


async def test_the_founder_has_the_archivers_identity_only_until_it_serves() -> None:
    backup = {**AUTO, "podTemplate": {"spec": {"serviceAccountName": "backup"}}}
    world = RestoringWorld(1, replicas=1, spec={"backup": backup})
    for name, value in {ANNOTATION_IDENTITY: f"{NAMESPACE}/c0ffee", **DEFAULTS_MARK}.items():
        annotate(world, name, value)
    world.agent_error = "the bucket is away"
    await turns(world, 24)
    template = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]["template"]["spec"]
    assert (template["serviceAccountName"], world.condition("Ready")["reason"]) == ("backup", "RestoreFailed")
    assert {"--source=s3://backups/apps/demo", "--newest", "--had-data"} <= {
        *template["initContainers"][0]["args"]
    }
    world.agent_error = ""
    await world.settle()
    assert not first_pod(world)["initContainers"]


async def test_adding_managed_authentication_repeats_a_failed_restore() -> None:
    restore = {"archive": BACKUP["target"], "allowEarlierUsers": True}
    world = RestoringWorld(1, replicas=1, spec={"bootstrap": {"restore": restore}})
    world.agent_error = "the backup has authentication on"
    await until(world, "Failed")
    world.change_spec({"auth": {"managed": True}, "tls": {"managed": True}})
    await turns(world, 10, seconds=3)
    (container,) = first_pod(world)["initContainers"]
    assert {"name": "KVOPERATOR_ACCESS", "value": "managed"} in container["env"]
    assert "--allow-earlier-users" in container["args"]


async def test_an_archive_that_is_left_behind_shows_in_kubectl_get() -> None:
    world = await running(1, backup=BACKUP)
    before, others = pod_uids(world), {"other_archives": {"c0ffee": "c0ffee (revisions 1 to 9)"}}
    for overrides, reason in (
        (others, "PredecessorArchive"),
        ({**others, "is_restored": True}, "NewerArchive"),
    ):
        world.archiver.overrides = overrides
        await turns(world, 6, seconds=3)
        assert (world.condition("Ready")["status"], world.condition("Ready")["reason"]) == ("True", reason)
    world.archiver.overrides = {}
    world.change_spec({"backup": {**AUTO, "ignoredArchives": ["c0ffee"]}})
    await turns(world, 10, seconds=3)
    assert "--ignore=c0ffee" in world.archiver.pod(world)["spec"]["containers"][0]["args"]
    assert (world.condition("Ready")["reason"], pod_uids(world)) == ("AllGood", before)


async def test_the_others_serve_again_if_the_node_is_lost_under_the_agent() -> None:
    world = await running()
    run_kubelet, agent = world.run_kubelet, {"name": "restore", "state": {"running": {}}}
    world.ask_for_restore()
    await until(world, "Preparing")
    world.run_kubelet = lambda pod: world.kube.update(
        PODS, pod, lambda one: one["status"].update(initContainerStatuses=[agent])
    )
    await turns(world, 8, seconds=200)
    assert shown(world)["phase"] == "Preparing"  # a large restore may take long
    world.run_kubelet = run_kubelet
    lose_node(world, "demo-0")
    await turns(world, 20, seconds=5)
    assert (shown(world)["phase"], world.has_quorum()) == ("Failed", True)


async def test_the_status_tells_how_to_give_up_a_swap_on_a_lost_node() -> None:
    """https://github.com/percona/percona-server-mongodb-operator/issues/1990"""
    world = await running()
    former_id, run_kubelet = world.status()["clusterID"], world.run_kubelet
    world.ask_for_restore()
    await until(world, "Swapping")
    lose_node(world, "demo-0")
    await turns(world, 5, seconds=20)
    assert world.condition("Degraded")["status"] == "True"
    assert "kubectl delete pvc/data-demo-0 pod/demo-0 --force" in world.condition("Ready")["message"]
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"))
    world.kube.remove(PODS, world.kube.find(PODS, NAMESPACE, "demo-0"))
    world.run_kubelet = run_kubelet
    await world.settle()
    assert (shown(world)["phase"], world.status()["clusterID"]) == ("Failed", former_id)


async def test_new_writes_outlive_the_deleted_claim_of_the_restored_member() -> None:
    world = await running()
    world.ask_for_restore()
    await until(world, "Swapping")
    await drills.until(world, "the restored member serves", lambda: world.swaps and world.has_quorum())
    world.commit(10)
    world.kube.mark_deleted(CLAIMS, world.kube.find(CLAIMS, NAMESPACE, "data-demo-0"))
    await world.settle()
    assert (shown(world)["phase"], len(world.intact_ids() & world.healthy_ids())) == ("Restored", 3)


async def test_a_restore_starts_the_members_that_it_waits_for() -> None:
    world = await running()
    world.ask_for_restore()
    await until(world, "Gathering")
    world.kube.remove(STATEFUL_SETS, world.kube.find(STATEFUL_SETS, NAMESPACE, NAME))
    await until(world, "Restored")
    assert world.swaps == 1


async def test_a_restore_that_outlasts_its_kvcluster_is_never_shown_as_failed() -> None:
    world = await running(1)
    world.ask_for_restore()
    await until(world, "Stopping")
    world.kube.remove(CLUSTERS, former := the_cluster(world))
    world.kube.put(CLUSTERS, {key: one for key, one in former.items() if key != "status"})
    phases = set()
    await until(world, "Restored", lambda: phases.add(shown(world).get("phase")))
    assert "Failed" not in phases


@pytest.mark.parametrize("result", [{"skipped": "no archive", BEGINS_EMPTY: True}, {"clusterID": "1"}])
async def test_an_auto_restore_that_finds_no_archive_posts_one_event(result: dict[str, Any]) -> None:
    world = RestoringWorld(1, replicas=1, spec={"backup": {**BACKUP, "autoRestore": True}})
    show_running, ended = world._show_running, {"terminated": {"exitCode": 0, "message": json.dumps(result)}}

    def show_with_result(pod: dict[str, Any]) -> None:
        show_running(pod)
        done = [{"name": one["name"], "state": ended} for one in pod["spec"]["initContainers"]]
        live = world.kube.find(PODS, NAMESPACE, pod["metadata"]["name"])
        world.kube.update(PODS, live, lambda one: one["status"].update(initContainerStatuses=done))

    world._show_running = show_with_result
    await world.settle()
    posted = [
        one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "NoArchiveFound"
    ]
    assert posted == ["autoRestore has restored nothing: no archive"] * (BEGINS_EMPTY in result)
