"""Clients are kept from a cluster that another has replaced, and from a new one beside an older archive."""

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, PODS, SERVICES
from kvoperator.manifests.archiver import Archiver
from kvoperator.model.fence import OwnFence
from kvoperator.model.names import LABEL_SERVING, headless_name
from kvtest.operator import advice
from kvtest.operator.archiver import POD
from kvtest.operator.mistakes import annotate, settled, the_cluster, turns
from kvtest.operator.specs import settled_spec
from kvtest.operator.world import NAME, NAMESPACE, World

BACKUP = {"schedule": "@daily", "target": {"s3": {"bucket": "backups"}}}


def is_open(world):
    service = world.kube.find(SERVICES, NAMESPACE, NAME)
    return service is not None and service["spec"]["selector"][LABEL_SERVING] == "true"


def ready(world):
    return world.condition("Ready")["status"], world.condition("Ready")["reason"]


def promote_standby(world, namespace, cluster_id="5b1"):
    world.kube.put(
        CLUSTERS,
        {
            "apiVersion": CLUSTERS.api_version,
            "kind": CLUSTERS.kind,
            "metadata": {"name": "standby", "namespace": namespace},
            "spec": {"follow": {"promote": "Force"}},
            "status": {
                "clusterID": cluster_id,
                "follow": {"phase": "Promoted", "sourceClusterID": world.status()["clusterID"]},
            },
        },
    )


async def follow_advice_to_keep_it(world):
    advice.run(world, advice.remedies(world)[-1])
    await turns(world, 10)
    assert is_open(world)
    assert not world.cluster.own_fence
    assert ready(world)[0] == "True"


async def test_a_source_that_returns_after_a_forced_switch_is_closed_until_its_owner_keeps_it():
    world = await settled(1)
    world.run_kubelet = lambda pod: None
    world.processes.clear()
    promote_standby(world, NAMESPACE)
    await turns(world, 3)
    assert not is_open(world)
    del world.run_kubelet
    for _ in range(20):
        await turns(world, 1)
        assert not is_open(world)
    assert ready(world) == ("False", "Superseded")
    assert f"{NAMESPACE}/standby" in world.cluster.own_fence.text
    world.cluster.own_fence = None  # kvctl alarm disarm --fence
    await turns(world, 3)
    assert world.cluster.own_fence
    await follow_advice_to_keep_it(world)


async def test_deleting_the_standby_of_an_unannounced_drill_lets_the_source_write_again():
    world = await settled(1)
    promote_standby(world, NAMESPACE)
    await turns(world, 5)
    assert world.cluster.own_fence
    world.kube.mark_deleted(CLUSTERS, world.kube.find(CLUSTERS, NAMESPACE, "standby"))
    await turns(world, 5)
    assert (is_open(world), world.cluster.own_fence, ready(world)) == (True, None, ("True", "AllGood"))


async def test_a_standby_of_another_team_only_causes_a_warning():
    world = await settled(1)
    promote_standby(world, "elsewhere")
    await turns(world, 5)
    assert is_open(world)
    assert not world.cluster.own_fence
    assert ready(world) == ("True", "Superseded")


async def test_a_drill_whose_standby_is_ignored_beforehand_never_closes_the_source():
    world = await settled(1)
    ignored = {"kvcluster.dev/ignored-standbys": f"{NAMESPACE}/standby"}
    cluster = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"]["annotations"].update(ignored))
    promote_standby(world, NAMESPACE)
    for _ in range(5):
        await turns(world, 1)
        assert is_open(world)
        assert not world.cluster.own_fence


@pytest.mark.parametrize("entry", ["apps/standby", "apps/standby@5b1"])
async def test_an_ignored_standby_does_not_hide_the_failover_to_its_successor(entry):
    world = await settled(1)
    annotate(world, "kvcluster.dev/ignored-standbys", entry)
    promote_standby(world, NAMESPACE)
    await turns(world, 5)
    assert is_open(world)
    world.kube.mark_deleted(CLUSTERS, world.kube.find(CLUSTERS, NAMESPACE, "standby"))
    await turns(world, 2)
    promote_standby(world, NAMESPACE, "5b2")
    await turns(world, 5)
    assert (is_open(world), ready(world)) == (False, ("False", "Superseded"))
    await follow_advice_to_keep_it(world)


@pytest.mark.parametrize(
    ("marks", "reason"),
    [(["a/b", "a/b@1"], "AllGood"), (["a/b@1", "a/b@2"], "Superseded"), (["a/c@1"], "Superseded")],
    ids=str,
)
async def test_a_name_covers_only_the_first_promotion_in_the_bucket(marks, reason):
    world = await settled(1, backup=BACKUP)
    annotate(world, "kvcluster.dev/ignored-standbys", "a/b")
    world.archiver.overrides = {"standbys": marks}
    await turns(world, 5)
    assert ready(world) == ("True", reason)


async def test_a_successor_in_the_bucket_only_causes_a_warning():
    world = await settled(1, backup=BACKUP)
    world.archiver.overrides = {"successors": ["c0ffee"]}
    for _ in range(10):
        await turns(world, 1)
        assert (is_open(world), world.cluster.own_fence) == (True, None)
    assert ready(world) == ("True", "Superseded")


async def fenced_by_last_release():
    world = await settled(1, backup=BACKUP)
    world.archiver.overrides = {"successors": ["c0ffee"]}
    world.cluster.own_fence = OwnFence("archive", ("c0ffee",))
    await turns(world, 5)
    assert (is_open(world), ready(world)) == (False, ("False", "Superseded"))
    return world


@pytest.mark.parametrize("decision", ["advice", "disarm"])
async def test_a_stored_fence_stays_until_its_owner_decides_and_never_comes_back(decision):
    world = await fenced_by_last_release()
    remedy = advice.remedies(world)[-1]
    world.archiver.is_reachable = False
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, POD))
    for _ in range(6):
        await turns(world, 1)
        assert not is_open(world)
    assert world.cluster.own_fence
    if decision == "advice":
        advice.run(world, remedy)
    else:
        world.cluster.own_fence = None
    await turns(world, 5)
    assert (is_open(world), world.cluster.own_fence) == (True, None)
    world.archiver.is_reachable = True
    world.change_spec({"backup": BACKUP})  # Git takes the patch back
    await turns(world, 10)
    assert (is_open(world), world.cluster.own_fence, ready(world)) == (True, None, ("True", "Superseded"))


@pytest.mark.parametrize("report", [None, {"errors": {"survey": "the bucket doesn't answer"}}])
async def test_a_replaced_cluster_wakes_up_fenced_although_its_archiver_knows_nothing(report):
    world = await fenced_by_last_release()
    world.change_spec({"hibernated": True})
    await turns(world, 20)
    assert not world.processes
    world.archiver.is_reachable, world.archiver.overrides = report is not None, report or {}
    world.change_spec({"hibernated": False})
    for _ in range(30):
        await turns(world, 1)
        assert world.cluster.own_fence
    assert (is_open(world), ready(world)) == (False, ("False", "Superseded"))
    advice.run(world, next(one for one in advice.remedies(world) if "c0ffee" in one["command"]))
    await turns(world, 5)
    assert (is_open(world), world.cluster.own_fence) == (True, None)


async def test_a_new_cluster_beside_an_archive_gets_no_pod_until_its_owner_decides():
    world = World(1, replicas=1, spec={"backup": BACKUP})
    world.archiver.overrides = {"other_archives": {"c0ffee": "until yesterday"}}
    await turns(world, 50)
    assert (ready(world), list(world.kube.all(CLAIMS, NAMESPACE))) == (("False", "PredecessorArchive"), [])
    assert '"autoRestore": true' in advice.remedies(world)[0]["command"]
    advice.run(world, advice.remedies(world)[-1])
    await world.settle()
    assert is_open(world)


async def test_a_cluster_that_the_last_release_has_begun_empty_stays_closed_until_its_owner_decides():
    world = await settled(1, backup=BACKUP)
    world.archiver.overrides = {"other_archives": {"c0ffee": "until yesterday"}}
    await turns(world, 3)

    def close(cluster):
        conditions = cluster["status"]["conditions"]
        next(one for one in conditions if one["type"] == "ArchiveContinued")["reason"] = "ServiceClosed"

    world.kube.update(CLUSTERS, the_cluster(world), close)
    await turns(world, 10)
    assert (is_open(world), ready(world)) == (False, ("False", "PredecessorArchive"))
    assert "--archive c0ffee --allow-earlier-users" in advice.remedies(world)[0]["command"]
    world.archiver.overrides = {}  # the archiver leaves out what the spec ignores
    await follow_advice_to_keep_it(world)


async def test_a_new_cluster_says_that_it_waits_for_its_bucket():
    world = World(1, replicas=1, spec={"backup": BACKUP})
    world.archiver.finding = {"error": "the bucket doesn't answer"}
    await turns(world, 50)
    assert not is_open(world)
    assert ready(world) == ("False", "BackupFailing")
    assert "the bucket doesn't answer" in world.condition("Ready")["message"]
    world.archiver.finding = {}
    await world.settle()
    assert is_open(world)


async def test_a_serving_cluster_that_finds_another_archive_goes_on_serving():
    world = await settled(1, backup=BACKUP)
    world.archiver.overrides = {"other_archives": {"c0ffee": "until yesterday"}}
    await turns(world, 5)
    assert is_open(world)
    assert ready(world) == ("True", "PredecessorArchive")


@pytest.mark.parametrize("replicas", [1, 3, 5])
def test_the_archiver_needs_no_open_service(replicas):
    spec = settled_spec({"replicas": replicas, "backup": BACKUP})
    names = {"cluster": "demo", "namespace": "apps", "uid": "uid", "image": "operator"}
    archiver = Archiver(**names, cluster_id=1, spec=spec, backup=spec.backup)
    pod = archiver.stateful_set(replicas=1, secrets_hash="", last_proof="")["spec"]["template"]["spec"]
    flags = dict(arg.partition("=")[::2] for arg in pod["containers"][0]["args"])
    assert flags["--endpoint"].startswith(f"http://demo-0.{headless_name('demo')}.")
