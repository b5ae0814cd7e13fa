"""The status says what a cluster would survive and lose, and how old that knowledge is."""

from typing import Any

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, STATEFUL_SETS
from kvoperator.model.risk import STALE_S
from kvoperator.model.status import from_timestamp
from kvoperator.plugin.screen import lines_of
from kvtest.operator import drills
from kvtest.operator.admin import Administrator
from kvtest.operator.archiver import POD, WORKLOAD
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import identities, scale_stateful_set, the_cluster, turns
from kvtest.operator.site import THREE_ZONES, Site
from kvtest.operator.status_command import plugin_facts
from kvtest.operator.world import NAMESPACE, InvariantError, on_lost_node

pytestmark = pytest.mark.costly


def nodes_in(*zones: str) -> dict[str, str]:
    return {f"node-{number}": zone for number, zone in enumerate(zones, 1)}


async def site(zones: dict[str, str] = THREE_ZONES, *, off: str = "", **spec: Any) -> Site:
    world = Site(1, zones=zones, spec=spec)
    world.switch_off(off)
    await world.settle()
    return world


def row(world: Site) -> str:
    """The columns STATUS, SURVIVES and AT-RISK."""
    return "{} {survives} {writesAtRisk}".format(world.condition("Ready")["reason"], **world.status())


def screen(world: Site, **options: Any) -> str:
    return " ".join(" ".join(lines_of(plugin_facts(world, **options), world.now_s)).split())


@pytest.mark.parametrize(
    ("zones", "replicas", "shown"),
    [
        ("abc", 5, "AllGood Zone All"),
        ("aaa", 3, "AllGood Node All"),
        (("a", "b", ""), 3, "AllGood Node All"),
        ("aab", 3, "SharedZone Node All"),
        ("a", 3, "SingleNode Nothing All"),
        ("abc", 1, "SingleNode Nothing All"),
    ],
)
async def test_a_ready_cluster_says_what_it_survives(zones: str, replicas: int, shown: str) -> None:
    world = await site(nodes_in(*zones), replicas=replicas)
    assert (world.condition("Ready")["status"], row(world)) == ("True", shown)
    assert [one["reason"] for one in plugin_facts(world)["problems"]] == list(
        {shown.split()[0]} - {"AllGood"}
    )
    assert not [line for line in world.log if "delete persistentvolumeclaims" in line]


async def test_without_the_right_to_read_nodes_only_the_pods_tell_zones() -> None:
    world = Site(1)
    world.forbidden["get", "nodes"] = 403
    await world.settle()
    assert (row(world), world.condition("ZoneRedundant")["status"]) == ("AllGood Node All", "Unknown")
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        label = {"topology.kubernetes.io/zone": THREE_ZONES[pod["spec"]["nodeName"]]}
        world.kube.update(PODS, pod, lambda one, label=label: one["metadata"]["labels"].update(label))
    await turns(world, 1)
    assert row(world) == "AllGood Zone All"


@pytest.mark.parametrize("remedy", ["advice", "repair"])
async def test_voters_that_share_a_node_are_named_and_can_be_spread(remedy: str) -> None:
    """https://github.com/coreos/etcd-operator/issues/926: a node comes back, and stays empty unnoticed."""
    world = await site(off="node-3")
    members = identities(world)
    world.switch_all_on()
    await turns(world, 3, seconds=600)
    assert (row(world), identities(world)) == ("SharedNode Nothing All", members)
    assert [one["reason"] for one in world.kube.all(EVENTS, NAMESPACE)].count("SharedNode") == 1
    if remedy == "advice":
        assert "kubectl kv replace demo-2" in Administrator(world).follow_advice()
    else:
        world._stop(world.kube.find(PODS, NAMESPACE, "demo-2")["metadata"]["uid"])
        world.disks[world.kube.find(CLAIMS, NAMESPACE, "data-demo-2")["metadata"]["uid"]] = None
    await drills.until(world, "the voters are spread", lambda: row(world) == "AllGood Zone All")


@pytest.mark.parametrize(
    ("zones", "survivor", "shown"),
    [
        ("abc", "demo-1", "AllGood Zone All"),
        ("abcabc", "demo-2", "AllGood Zone All"),
        ("a", "demo-2", "SingleNode Nothing All"),
    ],
)
async def test_a_recovery_spreads_the_voters_if_it_can(zones: str, survivor: str, shown: str) -> None:
    world = await site(nodes_in(*zones))
    await drills.lose_quorum(world, survivor)
    assert row(world) == shown


async def test_archiver_and_follower_leave_a_lost_node() -> None:
    world = await site(follow=FOLLOW)
    await drills.lose_helpers_node(world)
    assert row(world) == "NodeLost Nothing <30s"
    assert (world.archiver.starts, world.follower.starts) == (2, 2)


async def test_an_archiver_that_answers_stays_on_a_node_that_seems_lost() -> None:
    world = await site(replicas=1)
    await drills.back_up(world)
    pod = world.archiver.pod(world)
    world.kube.update(PODS, pod, lambda one: one["status"].update(conditions=on_lost_node(world.now_s)))
    await turns(world, 4, seconds=30)
    assert (world.archiver.starts, world.condition("BackupReady")["status"]) == (1, "True")


async def test_a_growing_risk_shows_in_the_next_pass_even_in_a_pause() -> None:
    world = await site(replicas=1)
    await drills.back_up(world)
    world.change_spec({"paused": True})
    world.archiver.is_bucket_up = False
    for bound in ("<30s", "<1m", "<2m"):
        await turns(world, 1, seconds=25)
        assert world.status()["writesAtRisk"] == bound


async def test_an_archiver_is_removed_even_if_the_status_has_forgotten_it() -> None:
    world = await site(replicas=1)
    await drills.back_up(world)
    world.change_spec({"backup": None})
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one.pop("status"))
    await turns(world, 6)
    assert (
        world.kube.find(STATEFUL_SETS, NAMESPACE, WORKLOAD) is world.kube.find(PODS, NAMESPACE, POD) is None
    )


async def test_an_idle_cluster_costs_one_write_in_five_minutes() -> None:
    """https://github.com/ray-project/kuberay/issues/1182: times in a status keep Argo CD busy."""
    world = await site()
    await turns(world, 6)
    requests = []
    world.kube.before = lambda verb, plural, _: requests.append(f"{verb} {plural}")
    for _ in range(40):
        await turns(world, 1, seconds=15)
        assert world.now_s - from_timestamp(world.status()["checkTime"]) < 300
    assert [one for one in requests if not one.startswith("get")] == ["patchstatus kvclusters"] * 2
    assert requests.count("get nodes") == 3


async def test_an_invalid_spec_confirms_nothing() -> None:
    world = await site()
    await drills.back_up(world)
    checked = world.status()["checkTime"]
    world.change_spec({"storage": {"size": "much"}})
    await turns(world, 2, seconds=300)
    assert (row(world), world.status()["checkTime"]) == ("SpecInvalid Unknown Unknown", checked)
    assert {world.condition(kind)["status"] for kind in ("BackupReady", "Redundant")} == {"Unknown"}


async def test_the_plugin_believes_members_and_pods_more_than_the_status() -> None:
    """https://github.com/cloudnative-pg/cloudnative-pg/issues/5150: healthy without a running pod."""
    world = await site()
    await drills.back_up(world)
    assert "serves: AllGood" in screen(world, skew_s=60)
    world.switch_off("node-3")
    assert "serves: MemberError" in screen(world)
    world.switch_all_on()
    world.has_operator = False
    await turns(world, 2)
    assert "serves: OperatorMissing" in screen(world)
    assert "At risk unknown Survives unknown" in screen(world)
    assert "Backups unknown" in screen(world)
    assert "may not serve: StatusOutdated" in screen(
        world, forbidden=("leases", "portforward"), skew_s=STALE_S
    )
    await drills.lose_operator(world)
    assert row(world) == "AllGood Zone <30s"
    assert "doesn't serve: OperatorMissing" in screen(world)
    assert "doesn't serve: NoLeader" in screen(world, forbidden=("leases",))


async def test_the_site_notices_a_status_that_flatters() -> None:
    world = await site(replicas=1)
    world.forbidden["patchstatus", "kvclusters"] = 500
    world.switch_off("node-1")
    with pytest.raises(InvariantError, match="a false claim: a quorum runs"):
        await turns(world, 12, seconds=5)


@pytest.mark.parametrize(
    ("drill", "reason"),
    [
        (drills.lose_namespace, "PredecessorArchive"),
        (drills.restore_from_old_manifest, "NewerArchive"),
        (drills.restore_by_itself, "AllGood"),
        (drills.force_switch, "AllGood"),
        (drills.meet_twin, "AllGood"),
    ],
)
async def test_after_a_lost_namespace_all_is_good_only_with_the_newest_data(drill: Any, reason: str) -> None:
    world = await site()
    await drill(world)
    assert row(world) == ("AllGood Zone <30s" if reason == "AllGood" else f"{reason} Unknown Unknown")


async def test_members_behind_a_closed_service_do_not_serve() -> None:
    world = await site(replicas=1, auth={"managed": True})
    world.change_spec({"hibernated": True})
    await turns(world, 8)
    world.has_operator = False
    world.change_spec({"hibernated": False})
    scale_stateful_set(world, 1)
    await drills.until(world, "the member runs", world.truth.serves)
    await turns(world, 2)
    for forbidden in ((), ("services",)):
        shown = screen(world, forbidden=forbidden)
        assert "doesn't serve: OperatorMissing" in shown
        assert "ServiceClosed" in shown
    world.has_operator = True
    await world.settle()
    assert plugin_facts(world)["serves"]
