"""A new cluster gets TLS and a login, and existing data keeps the protection that it had."""

import json

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, SECRETS, SERVICES, STATEFUL_SETS
from kvoperator.model import names
from kvoperator.model.restore import ACCESS, Access
from kvoperator.model.users import AWAITS_LOGIN_VARIABLE
from kvtest.operator import advice
from kvtest.operator.accounts import set_secret
from kvtest.operator.mistakes import annotate, pod_uids, settled, the_cluster, turns
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.site import Site
from kvtest.operator.specs import OPEN
from kvtest.operator.status_command import plugin_facts
from kvtest.operator.world import NAME, NAMESPACE, World

MANAGED = {"managed": True}
SECURE = {"tls": MANAGED, "auth": MANAGED}
TARGET = {"s3": {"bucket": "backups"}}


def choices(world):
    return {name: value for name, value in the_cluster(world)["spec"].items() if name in SECURE}


def leave_out(world, *sections):
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: [one["spec"].pop(name) for name in sections])


def new_world(kind=World, **spec):
    world = kind(1, replicas=1, spec=None)
    world.change_spec(spec)
    return world


def schemes(world):
    flags = (flag for pod in world.kube.all(PODS, NAMESPACE) for flag in pod["spec"]["containers"][0]["args"])
    urls = (flag.partition("=")[2] for flag in flags if flag.startswith("--listen-client-urls"))
    return {url.partition(":")[0] for listed in urls for url in listed.split(",")}


async def recreate(world, pause_s=40):
    """Delete the KVCluster, and apply the README's manifest."""
    live = the_cluster(world)
    await world.kube.delete(CLUSTERS, NAMESPACE, NAME, uid=live["metadata"]["uid"])
    await turns(world, pause_s)
    metadata = {"name": NAME, "namespace": NAMESPACE}
    spec = {name: live["spec"][name] for name in ("replicas", "storage")}
    world.kube.put(
        CLUSTERS, {"apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": metadata, "spec": spec}
    )


@pytest.mark.parametrize(
    "spec", [{}, {"auth": {}}, {"tls": {"managed": False}}, {"auth": {"managed": False}}], ids=str
)
async def test_a_new_cluster_gets_what_its_manifest_leaves_out(spec):
    world = new_world(**spec)
    wanted = SECURE | {name: value for name, value in spec.items() if value}
    for _ in range(60):
        await turns(world, 1)
        assert schemes(world) <= {"https" if wanted["tls"]["managed"] else "http"}
        if world.kube.find(SERVICES, NAMESPACE, NAME):
            assert world.accounts.is_enabled == wanted["auth"]["managed"]
    assert world.is_settled()
    assert choices(world) == wanted


@pytest.mark.parametrize(("choice", "scheme"), [(0, "https"), (1, "http")], ids=["secure", "open"])
async def test_a_running_open_cluster_stays_open_until_its_owner_chooses(choice, scheme):
    world = await settled()
    pods = pod_uids(world)
    leave_out(world, "tls", "auth")
    await turns(world, 30)
    assert (world.condition("Ready")["status"], world.condition("Ready")["reason"]) == ("True", "Open")
    assert (choices(world), pod_uids(world)) == ({}, pods)

    command = world.status()["advice"]["remedies"][choice]["command"]
    assert command in world.condition("Ready")["message"]
    world.change_spec(json.loads(command.split("'")[1])["spec"])
    await world.settle()
    assert world.condition("Ready")["reason"] == "AllGood"
    assert (schemes(world), world.accounts.is_enabled) == ({scheme}, scheme == "https")


async def test_an_open_cluster_gets_one_warning_and_is_a_problem_in_the_plugin():
    world = Site(1, replicas=3, spec=OPEN)
    await world.settle()
    leave_out(world, "tls", "auth")
    await turns(world, 5)
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, f"{NAME}-1"))
    await turns(world, 30)
    world.restart_operator()
    await turns(world, 5, seconds=60)
    events = [one for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "Open"]
    assert [one["type"] for one in events] == ["Warning"]
    (problem,) = plugin_facts(world)["problems"]
    assert (problem["reason"], len(problem["remedies"])) == ("Open", 2)


async def test_client_certificates_alone_are_not_open():
    world = await settled(tls=MANAGED)
    leave_out(world, "auth")
    await turns(world, 5)
    assert world.condition("Ready")["reason"] == "AllGood"


@pytest.mark.parametrize("spec", [{}, {"tls": MANAGED}, {"auth": MANAGED}, SECURE], ids=str)
async def test_adopted_volumes_keep_their_protection(spec):
    world = await settled()
    world.change_spec(spec)
    await world.settle()
    await turns(world, 5)
    cluster_id, authority = (
        world.status()["clusterID"],
        world.kube.find(SECRETS, NAMESPACE, f"{NAME}-client-ca"),
    )
    await recreate(world)
    await world.settle()
    assert world.status()["clusterID"] == cluster_id
    assert (choices(world), world.accounts.is_enabled) == (spec, "auth" in spec)
    assert schemes(world) == {"https" if "tls" in spec else "http"}
    if authority:
        assert world.kube.find(SECRETS, NAMESPACE, f"{NAME}-client-ca")["data"] == authority["data"]


@pytest.mark.parametrize("leftover", ["stopping pods", "StatefulSet"])
@pytest.mark.parametrize("spec", [{}, {"tls": MANAGED}, SECURE], ids=str)
@pytest.mark.sample(5)
async def test_what_a_deleted_cluster_leaves_running_changes_no_protection(spec, leftover):
    world = await settled(1, **spec)
    cluster_id, old_pods, run_kubelet = world.status()["clusterID"], pod_uids(world), world.run_kubelet
    if leftover == "StatefulSet":  # as after `kubectl delete --cascade=orphan`
        for resource in (STATEFUL_SETS, SERVICES, SECRETS):
            for obj in list(world.kube.all(resource, NAMESPACE)):
                world.kube.update(resource, obj, lambda one: one["metadata"].pop("ownerReferences", None))
    else:
        world.run_kubelet = lambda pod: None if pod["metadata"]["uid"] in old_pods else run_kubelet(pod)
    await recreate(world, pause_s=5)
    annotate(world, names.ANNOTATION_ADOPT_VOLUMES, cluster_id)
    await turns(world, 10)
    assert (choices(world), pod_uids(world)) == (spec, old_pods)
    world.run_kubelet = run_kubelet
    await world.settle()
    assert (choices(world), schemes(world)) == (spec, {"https" if spec else "http"})


async def test_a_secret_for_root_alone_leaves_no_new_cluster_open():
    world = new_world(auth={"secretName": "mine"})
    await world.settle()
    assert (choices(world)["auth"], world.accounts.is_enabled) == (MANAGED | {"secretName": "mine"}, True)


async def test_members_admit_the_operator_while_an_open_standby_gets_tls():
    """A standby can't turn authentication on, so members that await it serve only certificates."""
    world = new_world(follow={"endpoints": ["http://source:2379"]})
    await turns(world, 30)
    world.change_spec(SECURE)
    for _ in range(60):
        await turns(world, 1, seconds=10)
        template = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]["template"]
        member = template["spec"]["containers"][0]
        awaits_login = any(one["name"] == AWAITS_LOGIN_VARIABLE for one in member["env"])
        assert awaits_login == any(one.startswith("--advertise-client-urls=https") for one in member["args"])
    assert (schemes(world), awaits_login) == ({"https"}, True)


async def test_a_cluster_that_gives_up_open_volumes_is_new():
    world = await settled()
    await recreate(world)
    world.change_spec({"paused": True})
    await turns(world, 3)
    assert choices(world) == {}
    world.cluster = None
    for claim in world.kube.all(CLAIMS, NAMESPACE):
        await world.kube.delete(CLAIMS, NAMESPACE, claim["metadata"]["name"], uid=claim["metadata"]["uid"])
    world.change_spec({"paused": False})
    await turns(world, 10)
    assert (choices(world), schemes(world)) == (SECURE, {"https"})


def restoring(folder):
    return {"bootstrap": {"restore": {"archive": TARGET | {"folder": folder}}}}


def access_of_restore(world):
    (pod,) = world.kube.all(PODS, NAMESPACE)
    return next(one["value"] for one in pod["spec"]["initContainers"][0]["env"] if one["name"] == ACCESS)


OPEN_ARCHIVE = {"chosen": "1001", "protection": ""}


@pytest.mark.parametrize(
    ("spec", "wanted", "access"),
    [
        ({"backup": {"continuous": True, "autoRestore": True, "target": TARGET}}, {}, Access.NONE),
        ({"bootstrap": {"restore": {"archive": TARGET}}}, {}, Access.NONE),
        (restoring(f"{NAMESPACE}/{NAME}/1001"), {}, Access.NONE),
        (restoring("other/demo"), SECURE, Access.MANAGED),
        (restoring(f"{NAMESPACE}/{NAME}2"), SECURE, Access.MANAGED),
        ({"bootstrap": {"restore": {"archive": TARGET}}, "auth": MANAGED}, {"auth": MANAGED}, Access.MANAGED),
    ],
    ids=["autoRestore", "own archive", "by ID", "copy", "similar name", "chosen"],
)
async def test_only_defaults_yield_to_the_clusters_own_open_backup(spec, wanted, access):
    world = new_world(RestoringWorld, **spec)
    world.agent_error, world.archiver.finding = "not yet", OPEN_ARCHIVE
    await turns(world, 25)
    assert (choices(world), access_of_restore(world)) == (wanted, access)


async def test_nothing_is_decided_while_the_survey_fails():
    world = new_world(RestoringWorld, bootstrap={"restore": {"archive": TARGET}})
    world.archiver.finding = {"error": "the latest state is ambiguous"}
    await turns(world, 20)
    assert (choices(world), pod_uids(world), world.condition("Ready")["reason"]) == (
        {},
        set(),
        "RestoreFailed",
    )
    assert "ambiguous" in world.condition("Ready")["message"]
    world.archiver.finding = OPEN_ARCHIVE
    await world.settle()
    assert (choices(world), schemes(world), world.accounts.is_enabled) == ({}, {"http"}, False)
    assert world.condition("Ready")["reason"] == "Open"


@pytest.mark.parametrize("tls", [MANAGED, {"managed": False}], ids=str)
async def test_a_cluster_is_open_if_its_members_say_so_whatever_the_spec_names(tls):
    world = await settled(1)
    set_secret(world, "mine", {"username": "root", "password": "unused"})
    world.change_spec({"tls": tls, "auth": {"secretName": "mine"}})
    await world.settle()
    assert world.condition("Ready")["reason"] == "Open"
    advice.run(world, advice.remedies(world)[0])
    await world.settle()
    assert (world.accounts.is_enabled, world.condition("Ready")["reason"] == "Open") == (True, False)


async def test_a_restore_that_is_corrected_to_another_clusters_archive_makes_no_open_copy():
    world = new_world(RestoringWorld, **restoring(f"{NAMESPACE}/{NAME}"))
    world.agent_error, world.archiver.finding = "a file is missing", OPEN_ARCHIVE
    await turns(world, 25)
    assert (choices(world), access_of_restore(world)) == ({}, Access.NONE)
    world.change_spec(restoring("other/demo"))
    await turns(world, 30)
    assert (choices(world), access_of_restore(world)) == (SECURE, Access.MANAGED)


@pytest.mark.parametrize(("scheme", "wanted"), [("http", {}), ("https", {"tls": MANAGED})])
async def test_a_standby_has_tls_like_its_source(scheme, wanted):
    world = new_world(follow={"endpoints": [f"{scheme}://source:2379"]})
    await turns(world, 10)
    assert (choices(world), schemes(world)) == (wanted, {scheme})


@pytest.mark.parametrize("tls", [{"managed": False}, MANAGED | {"clientAuth": "None"}], ids=str)
async def test_an_open_copy_of_a_protected_source_is_refused(tls):
    world = new_world(tls=tls, follow={"endpoints": ["https://source:2379"], "tls": {"secretName": "source"}})
    await turns(world, 10)
    assert "follow.tls" in world.condition("SpecInvalid")["message"]
    assert not pod_uids(world)
