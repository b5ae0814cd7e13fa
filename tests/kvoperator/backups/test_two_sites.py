"""Nothing that happens to a copy stops production, and the newcomer is the one that waits."""

from unittest.mock import patch

import pytest
from kvoperator.clients.kube import CLUSTERS, JOBS, PODS
from kvtest.operator import advice
from kvtest.operator.archiver import BACKUP
from kvtest.operator.mistakes import the_cluster
from kvtest.operator.seeds import sampled
from kvtest.operator.shared_bucket import shared_bucket
from kvtest.operator.specs import OPEN
from kvtest.operator.two_sites import DRILL, PRODUCTION, Sites, play, serves
from kvtest.operator.world import NAMESPACE

WITHOUT_RESTORE = OPEN | {"backup": BACKUP}


@pytest.fixture
async def sites(tmp_path):
    with shared_bucket(tmp_path) as bucket:
        await (sites := Sites(bucket, 1)).begin()
        yield sites


def reason(world):
    return world.condition("Ready").get("reason")


@pytest.mark.costly
@pytest.mark.parametrize("seed", sampled(range(60), every=44))
async def test_generated_histories(seed):
    await play(seed)


@pytest.mark.parametrize("manifest", [PRODUCTION, DRILL, WITHOUT_RESTORE], ids=["copy", "drill", "empty"])
async def test_a_copy_that_has_seen_the_original_live_waits_for_a_person(sites, manifest):
    second = sites.second
    second.apply(manifest)
    await sites.turns(10)
    sites.production.archiver.is_reachable = False
    second.restart_operator()
    await sites.turns(30)
    assert "its cluster runs somewhere" in second.condition("Ready")["message"]
    assert not [*second.kube.all(PODS, NAMESPACE), *second.kube.all(JOBS, NAMESPACE)]
    (look_again,) = advice.remedies(second)

    sites.must_serve = False
    former_id = sites.production.cluster.id
    sites.production.lose_namespace()
    advice.run(second, look_again)
    if manifest is WITHOUT_RESTORE:
        await sites.until("it asks", lambda: len(advice.remedies(second)) == 2)
        advice.run(second, advice.remedies(second)[0])
    await sites.until("it is backed up", lambda: second.condition("BackupReady").get("status") == "True")
    assert (serves(second), sites.bucket.origins[second.cluster.id]) == (True, former_id)
    assert not second.condition("ArchiveContinued")


async def test_an_original_that_returns_before_the_restore_stops_it_for_good(sites):
    second, archiver = sites.second, sites.production.archiver
    archiver.is_reachable = False
    second.apply(PRODUCTION)
    await sites.until("it has a pod", lambda: list(second.kube.all(PODS, NAMESPACE)))
    archiver.is_reachable = True
    sites.bucket.sleep(5)
    archiver.is_reachable = False
    await sites.turns(40)
    assert (reason(second), second.cluster) == ("RestoreFailed", None)
    assert "kvcluster.dev/survey-" in advice.remedies(second)[0]["command"]


async def test_an_idle_original_is_never_restored_from_the_copy_that_took_it_for_lost(sites):
    sites.production.archiver.is_reachable = False
    sites.second.apply(PRODUCTION)
    await sites.until("the copy is backed up", lambda: len(sites.bucket.archives) == 2)
    await sites.check_backups()
    assert reason(sites.production) == "Superseded"
    for world in sites.bucket.worlds:
        assert "--in-place" not in str(world.status()["advice"])
    await sites.lose_production()


async def test_a_copy_cannot_restore_the_living_originals_archive_in_place(sites):
    second, original = sites.second, f"{sites.production.cluster.id:x}"
    second.apply(OPEN | {"backup": BACKUP | {"ignoredArchives": [original]}})
    await sites.until("the copy is ready", second.is_settled)
    sites.restore_in_place()
    await sites.until(
        "it ends", lambda: second.status().get("restore", {}).get("phase") in ("Failed", "Restored")
    )
    assert "its cluster runs somewhere" in second.status()["restore"]["error"]


async def test_a_restore_to_an_earlier_point_serves_once_and_then_guards_the_newer_data(sites):
    world, point = sites.production, sites.production.revision
    world.commit(5)
    await sites.check_backups()
    sites.must_serve = False
    restore = {"archive": BACKUP["target"] | {"folder": f"apps/demo/{world.cluster.id:x}"}, "revision": point}
    for outcome in ("BackedUp", "Pending"):
        world.lose_namespace()
        world.apply(WITHOUT_RESTORE | {"bootstrap": {"restore": restore}})
        await sites.turns(30)
        assert (world.condition("BackupReady")["reason"], world.condition("ArchiveContinued")) == (
            outcome,
            {},
        )
    assert reason(world) == "NewerArchive"
    newer_id = max(sites.bucket.origins)
    advice.run(world, advice.remedies(world)[0])
    await sites.until("it serves", lambda: serves(world))
    assert sites.bucket.origins[world.cluster.id] == newer_id


async def test_volumes_are_not_taken_once_another_site_has_gone_on(sites):
    world, sites.must_serve = sites.production, False
    world.kube.remove(CLUSTERS, the_cluster(world))
    await sites.turns(5)
    sites.second.apply(PRODUCTION)
    await sites.until("the second site is backed up", lambda: len(sites.bucket.archives) == 2)
    world.apply(PRODUCTION)
    await sites.turns(15)
    assert (reason(world), world.processes) == ("ForeignVolume", {})
    assert f"{sites.second.cluster.id:x} may have taken its place" in world.condition("Ready")["message"]
    assert len(advice.remedies(world)) == 1, "that may be a drill, so no advice deletes the volumes"


async def test_a_copy_that_was_already_retrying_its_restore_stops(sites):
    second = sites.second
    with patch("kvoperator.cluster.plan.modes.surveying.surveys_for_new_data", lambda *_: ()):
        second.apply(PRODUCTION)
        await sites.until("it has failed", lambda: "restore" in second.status())
    await sites.turns(15)
    sites.production.archiver.is_reachable = False
    await sites.turns(30)
    assert (reason(second), second.cluster) == ("RestoreFailed", None)
