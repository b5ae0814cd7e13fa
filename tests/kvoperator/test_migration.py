"""Today's operator takes over the objects that the last release has left, and leaves older clusters alone."""

from base64 import b64encode
from copy import deepcopy

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, NETWORK_POLICIES, PODS, SNAPSHOTS, STATEFUL_SETS
from kvoperator.cluster.migration import readable
from kvoperator.model import names
from kvoperator.model.names import ANNOTATION_APPLIED_HASH
from kvoperator.model.reading import SpecError
from kvoperator.model.users import AWAITS_LOGIN_VARIABLE
from kvoperator.snapshot.kind import KIND as SNAPSHOT_KIND
from kvtest.operator import drills, released
from kvtest.operator.accounts import add_user, read_secret, user_condition
from kvtest.operator.full_spec import FULL_SPEC
from kvtest.operator.mistakes import the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE, World

PRODUCTION, OLD_NAMES, FIRST_DEFAULTS = (
    f"ef515926-{name}" for name in ("production", "old-names", "created-by-0.1.0")
)
DEFAULTS = {"paused": False, "progressDeadlineSeconds": 600}


def objects(world, *, besides=()):
    """Every object but Events, by its type and name."""
    skipped = {resource.plural for resource in (EVENTS, *besides)}
    return {key: deepcopy(obj) for key, obj in world.kube._objects.items() if key[0] not in skipped}


def pods(world):
    """Without the archiver's, which each upgrade of the operator replaces."""
    members = (key for key in objects(world) if key[0] == PODS.plural and "archiver" not in key[2])
    return {key: world.kube._objects[key]["metadata"]["uid"] for key in members}


def events(world, key, value):
    return [event["message"] for event in world.kube.all(EVENTS, NAMESPACE) if event[key] == value]


def load(name):
    world = released.load(name)
    world.agent_image = "kvcluster-operator:0.10.0"  # another image would restart the archiver
    world.restart_operator()
    return world


def member(world):
    return world.kube.find(PODS, NAMESPACE, "demo-0")["spec"]["containers"][0]


async def test_a_production_cluster_is_taken_over_whole():
    world = load(PRODUCTION)
    before, running, accounts = objects(world), pods(world), deepcopy(vars(world.accounts))
    await turns(world, 30)
    assert world.condition("Ready")["reason"] == user_condition(world, "orders")["reason"] == "AllGood"
    assert (pods(world), vars(world.accounts)) == (running, accounts)
    assert events(world, "type", "Warning") == events(world, "reason", "SpecMigrated")
    after = objects(world)
    assert after.keys() == before.keys()
    before["secrets", NAMESPACE, "orders"]["data"] |= {
        name: b64encode(value).decode()
        for name, value in (("KVCLUSTER_HOST", b"demo.apps.svc"), ("KVCLUSTER_PORT", b"2379"))
    }
    for key, obj in before.items():
        if key[0] == "persistentvolumeclaims" and key[2].startswith("data-demo-"):
            obj["metadata"]["annotations"]["kvcluster.dev/protection"] = "auth,managed,tls"
            obj["metadata"]["annotations"]["kvcluster.dev/claim-uid"] = obj["metadata"]["uid"]
        if key[2].startswith("demo-archiver") and key[0] in ("pods", "statefulsets"):
            assert "--protection=auth managed tls" in str(after[key])
            continue
        if key[0] == "statefulsets" and key[2] in ("demo", "demo-reader"):
            # Members get the variable at their next restart.
            variables = after[key]["spec"]["template"]["spec"]["containers"][0]["env"]
            variables.remove({"name": AWAITS_LOGIN_VARIABLE, "value": "true"})
            for one in (obj, after[key]):
                del one["metadata"]["annotations"][ANNOTATION_APPLIED_HASH]
        for field in ("spec", "data"):
            assert after[key].get(field) == obj.get(field), key
        for field in ("uid", "labels", "annotations"):
            assert after[key]["metadata"].get(field) == obj["metadata"].get(field), key


async def test_nothing_is_taken_from_a_cluster_of_0_11_0():
    world = released.load("dad3bbbc-production")
    world.restart_operator()
    running, accounts, secret = pods(world), deepcopy(vars(world.accounts)), read_secret(world, "shop")
    spec = deepcopy(the_cluster(world)["spec"])
    await turns(world, 30)
    assert world.condition("Ready")["reason"] == user_condition(world)["reason"] == "AllGood"
    assert (pods(world), vars(world.accounts), the_cluster(world)["spec"]) == (running, accounts, spec)
    assert read_secret(world, "shop") == secret | {"KVCLUSTER_HOST": secret["host"], "KVCLUSTER_PORT": "2379"}
    assert not events(world, "type", "Warning")


async def test_a_finished_snapshot_is_written_once_and_keeps_its_result():
    world = load(PRODUCTION)
    before = deepcopy(world.kube.find(SNAPSHOTS, NAMESPACE, "daily")["status"])
    reconciler, writes = SNAPSHOT_KIND.make_reconciler(world.reconciler.tools), world.kube.writes
    for _ in range(3):
        await world.fill_cache()
        await reconciler.run_pass(NAMESPACE, "daily")
    del before["startedAt"], before["completedAt"]
    assert world.kube.find(SNAPSHOTS, NAMESPACE, "daily")["status"] == before
    assert world.kube.writes == writes + 1


@pytest.mark.parametrize("seed", range(4))
async def test_old_names_are_rewritten_once_and_no_member_restarts(seed):
    world = load(OLD_NAMES)
    running, generation = pods(world), the_cluster(world)["metadata"]["generation"]
    world.random.seed(seed)
    world.fault_rate = 0.05 * seed  # the operator may die between any two of its requests
    for _ in range(20):
        await world.operator_pass()
    await world.settle()
    await turns(world, 20)
    assert world.is_settled(), world.describe()
    assert pods(world) == running
    assert the_cluster(world)["metadata"]["generation"] == generation + 1
    wanted = deepcopy(FULL_SPEC) | DEFAULTS | {"readers": 1}
    wanted["storage"]["retention"] = {"whenDeleted": "Retain", "whenScaled": "Delete"}
    wanted["repair"]["mode"] = "Automatic"
    wanted["config"]["maxRequestSize"] = 2 * 2**20
    assert the_cluster(world)["spec"] == wanted


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"tls": {"mode": "Disabled", "clientAuth": "Require"}}, {}),
        ({"tls": {"clientAuth": "None"}}, {}),
        (
            {"tls": {"mode": "Secret", "clientSecretName": "c", "peerSecretName": "p", "peerHostName": "h"}},
            {"tls": {"client": {"secretName": "c"}, "peer": {"secretName": "p", "hostName": "h"}}},
        ),
        ({"tls": {"operatorSecretName": "o"}}, {"tls": {"operator": {"secretName": "o"}}}),
        ({"version": "0.1.0", "image": {"tag": "main"}}, {"version": "main", "image": {}}),
        ({"image": {"tag": "main", "digest": "sha256:ab"}}, {"version": "@sha256:ab", "image": {}}),
        ({"version": "0.10.0", "image": {"tag": "main"}}, {"version": "0.10.0", "image": {}}),
        ({"config": {"quota": "1Gi", "quotaBytes": 5}}, {"config": {"quota": "1Gi"}}),
        ({"podTemplate": {"affinity": {"a": 1}}}, {"podTemplate": {"spec": {"affinity": {"a": 1}}}}),
        *(
            ({"config": {"autoCompaction": {"mode": mode, "retention": retention}}}, {"config": config})
            for mode, retention, config in [
                ("Revision", "1000", {"autoCompaction": {"retentionRevisions": 1000}}),
                ("Periodic", "1500ms", {"autoCompaction": {"retentionSeconds": 2}}),
                ("Revision", "0", {}),
                ("Periodic", "0s", {}),
            ]
        ),
    ],
    ids=str,
)
def test_an_old_name_keeps_its_meaning(old, new):
    assert readable({"spec": old}) == readable({"spec": new}) == {"spec": new}


def test_a_contradiction_is_left_to_a_person():
    with pytest.raises(SpecError, match=r"spec\.tls\.mode"):
        readable({"spec": {"tls": {"mode": "Disabled", "clientSecretName": "c"}}})


async def test_the_status_has_the_patch_if_kubernetes_refuses_it():
    world = load(OLD_NAMES)
    running = pods(world)
    world.forbidden["patch", CLUSTERS.plural] = 403
    await turns(world, 3)
    assert '"heartbeatIntervalMilliseconds": 200' in world.condition("Ready")["message"]
    world.forbidden.clear()
    await world.settle()
    assert pods(world) == running


@pytest.mark.parametrize("has_status", [True, False])
async def test_a_cluster_of_0_1_0_gets_safe_defaults_but_keeps_its_quota_and_history(has_status):
    world = load(FIRST_DEFAULTS)
    assert not any("peer-cert-file" in flag or "quota" in flag for flag in member(world)["args"])
    if not has_status:
        world.kube.update(CLUSTERS, the_cluster(world), lambda cluster: cluster.pop("status"))
    for _ in range(150):
        await turns(world, 1)
        for pod in world.kube.all(PODS, NAMESPACE):
            assert names.ANNOTATION_QUOTA not in pod["metadata"]["annotations"]
            assert "ETCD_QUOTA_COMPACTION" not in str(pod["spec"])
    assert world.is_settled(), world.describe()
    assert f"--quota-backend-bytes={2 * 2**30}" in member(world)["args"]
    assert all(voter.peer_url.startswith("https:") for voter in world.voters())
    assert '"quota": "2Gi"' in events(world, "reason", "SpecMigrated")[0]

    world.change_spec({"config": {}})
    world.restart_operator()
    await world.settle()
    assert "ETCD_QUOTA_COMPACTION" in str(member(world)), "the owner may choose today's defaults"


async def test_a_volume_below_the_old_quota_is_left_to_a_person():
    world = load(FIRST_DEFAULTS)
    running = pods(world)
    world.change_spec({"storage": {"size": "1Gi", "storageClassName": "fast"}})
    await turns(world, 10)
    assert "spec.config.quota is '2Gi'" in world.condition("SpecInvalid")["message"]
    assert pods(world) == running


async def test_the_open_policy_of_0_1_0_closes_but_the_members_still_reach_each_other():
    world = load(FIRST_DEFAULTS)
    for resource, name in ((CLUSTERS, NAME), (NETWORK_POLICIES, names.headless_name(NAME))):
        world.kube.update(
            resource,
            world.kube.find(resource, NAMESPACE, name),
            lambda obj: obj["metadata"]["annotations"].pop(names.ANNOTATION_RESPECT_POLICIES),
        )
    deny = {"metadata": {"name": "deny", "namespace": NAMESPACE}, "spec": {"podSelector": {}}}
    world.kube.put(NETWORK_POLICIES, deny)
    for _ in range(10):
        await turns(world, 1)
        rules = world.kube.find(NETWORK_POLICIES, NAMESPACE, names.headless_name(NAME))["spec"]["ingress"]
        assert rules[0]["ports"] == [{"port": names.PEER_PORT, "protocol": "TCP"}]
    assert all(rule["from"] for rule in rules)


async def test_a_new_cluster_has_what_a_rollback_needs():
    world = await World.founded(0)
    await turns(world, 3)
    template = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]["template"]
    for obj in (the_cluster(world), template, *world.kube.all(CLAIMS, NAMESPACE)):
        assert obj["metadata"]["annotations"]["kvcluster.dev/defaults"] == "0.2.0"
    for obj in (the_cluster(world), *world.kube.all(NETWORK_POLICIES, NAMESPACE)):
        assert obj["metadata"]["annotations"]["kvcluster.dev/respect-policies"] == "true"
    assert not events(world, "reason", "SpecMigrated")


@pytest.mark.parametrize("evidence", ["answer", "tag", "level"])
@pytest.mark.parametrize("name", [PRODUCTION, OLD_NAMES])
async def test_nothing_changes_in_a_cluster_below_the_floor(name, evidence):
    def set_tag(tag):
        def change(pod):
            pod["spec"]["containers"][0]["image"] = f"node:{tag}"

        world.kube.update(PODS, world.kube.find(PODS, NAMESPACE, "demo-1"), change)

    world = load(name)
    world.cluster.version = "0.9.0" if evidence == "answer" else "0.10.0"
    world.cluster.feature_level = 1 if evidence == "level" else 2
    if evidence == "tag":
        set_tag("0.9.0")
    world.set_replicas(5)
    spec, accounts = deepcopy(the_cluster(world)["spec"]), deepcopy(vars(world.accounts))
    await world.operator_pass()
    add_user(world)
    for _ in range(10):
        world.now_s += 10
        await world.operator_pass()
    ready = world.condition("Ready")
    assert (ready["status"], ready["reason"]) == ("False", "VersionTooOld")
    assert ("feature level 1" if evidence == "level" else "members run 0.9.0") in ready["message"]
    assert {line.split()[2] for line in world.log if "operator:" in line} == {"patchstatus"}
    assert (the_cluster(world)["spec"], vars(world.accounts)) == (spec, accounts)
    assert not read_secret(world, "shop")

    world.cluster.version, world.cluster.feature_level = "0.10.0", 2
    set_tag("0.10.0")
    await world.settle()


async def test_no_cluster_is_created_with_an_old_version():
    world = World(0, spec={"version": "0.9.0"})
    await turns(world, 3)
    assert "spec.version must be 0.10.0 or later" in world.condition("Ready")["message"]
    assert not pods(world)
    world.change_spec({"version": "0.10.0"})
    await world.settle()


async def test_adopted_volumes_of_0_1_0_keep_their_quota_and_history():
    world = load(FIRST_DEFAULTS)
    cluster_id = world.status()["clusterID"]
    drills.apply_again(world)
    await turns(world, 5)
    assert the_cluster(world)["spec"]["config"] == {}
    request = {"annotations": {names.ANNOTATION_ADOPT_VOLUMES: cluster_id}}
    world.kube.update(CLUSTERS, the_cluster(world), lambda cluster: cluster["metadata"].update(request))
    await turns(world, 3)
    assert the_cluster(world)["spec"]["config"] == {"quota": "2Gi", "quotaCompaction": {"enabled": False}}
    await turns(world, 100)
    assert world.is_settled(), world.describe()
    assert world.status()["clusterID"] == cluster_id
