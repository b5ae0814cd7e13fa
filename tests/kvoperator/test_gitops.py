"""A cluster whose KVCluster comes from Git: requests act once, and an edit is judged by what it causes."""

import json
import re
from typing import Any

import pytest
from kvoperator.clients.kube import CLAIMS, CLUSTERS, EVENTS, PODS, STATEFUL_SETS, USERS, Manifest
from kvoperator.model import names
from kvoperator.model.requests import Answers, newest_answers
from kvoperator.model.status import to_timestamp
from kvtest.operator import advice
from kvtest.operator.gitops import GitController, kubectl_annotate
from kvtest.operator.mistakes import annotate, identities, lose_node, pod_uids, settled, the_cluster, turns
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.world import CRASHING_VERSION, NAME, NAMESPACE, World

RECOVER, REPLACE = names.ANNOTATION_RECOVER_FROM, names.ANNOTATION_REPLACE_MEMBER
RESTART, BACKUP = names.ANNOTATION_RESTARTED_AT, names.ANNOTATION_BACKUP_NOW
BACKUPS = {"schedule": "0 3 * * *", "target": {"s3": {"bucket": "backups", "credentialsSecretName": "keys"}}}


async def syncs(git: GitController, count: int = 2, seconds: int = 60) -> None:
    for _ in range(count):
        git.sync()
        await turns(git.world, seconds)


def refusals(world: World) -> list[str]:
    return [one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "RequestRefused"]


def volumes(world: World) -> set[str]:
    claims = (claim["metadata"] for claim in world.kube.all(CLAIMS, NAMESPACE))
    return {claim["uid"] for claim in claims if "deletionTimestamp" not in claim}


async def create_again(git: GitController) -> None:
    """Prune the KVCluster, and apply it again."""
    world, old = git.world, the_cluster(git.world)
    world.kube.remove(CLUSTERS, old)
    await turns(world, 10)
    metadata = {"name": NAME, "namespace": NAMESPACE}
    world.kube.put(
        CLUSTERS, {key: old[key] for key in ("apiVersion", "kind", "spec")} | {"metadata": metadata}
    )
    git.sync()
    await world.settle()


# -- requests --------------------------------------------------------------------


async def test_a_recovery_that_was_refused_does_not_act_in_a_later_outage() -> None:
    world = await settled()
    git, before = GitController(world, {RECOVER: "demo-0"}), volumes(world)
    await syncs(git, 1)
    assert "still has a quorum" in refusals(world)[0]
    lose_node(world, "demo-1")
    lose_node(world, "demo-2")
    await syncs(git, seconds=120)
    assert volumes(world) == before
    # The refusal says how to ask again.
    command = next(filter(None, (re.search("kubectl annotate .*", one) for one in refusals(world))))[0]
    advice.run(world, {"command": command})
    await turns(world, 30)
    assert len(volumes(world) & before) == 1


async def test_a_member_is_replaced_once_for_each_new_request() -> None:
    world = await settled()
    git, seen = GitController(world, {REPLACE: "demo-1"}), [identities(world)]

    def is_replaced() -> bool:
        seen.append(identities(world))
        assert world.is_settled()
        return seen[-1] != seen[-2]

    await syncs(git, 1)
    assert is_replaced()
    git.sync()
    for _ in range(5):
        await turns(world, 1)
        assert world.condition("Ready")["status"] == "True"
    assert not is_replaced()
    assert REPLACE not in the_cluster(world)["metadata"]["annotations"]

    git.annotations[REPLACE] = re.findall(r"=(\S+) -n ", refusals(world)[-1])[0]
    await syncs(git, 1)
    assert is_replaced()
    git.annotations[REPLACE] = "demo-1"  # the commit is reverted
    await syncs(git, 1)
    assert not is_replaced()
    for manager in ("kubectl-annotate", "kubectl-patch", names.PLUGIN_FIELD_MANAGER, "a-script"):
        kubectl_annotate(world, REPLACE, "demo-1", manager)
        await turns(world, 5)
        assert not is_replaced(), manager
    advice.run(world, {"command": re.findall("kubectl annotate .*", refusals(world)[-1])[0]})
    await turns(world, 60)
    assert is_replaced()


async def test_a_request_that_is_committed_after_it_was_made_by_hand_acts_once() -> None:
    world = await settled()
    kubectl_annotate(world, REPLACE, "demo-2")
    await turns(world, 60)
    before = identities(world)
    await syncs(GitController(world, {REPLACE: "demo-2"}))
    assert identities(world) == before


async def test_no_request_acts_again_in_a_kvcluster_that_is_created_again() -> None:
    world = await settled(backup=BACKUPS)
    git = GitController(world, {REPLACE: "demo-1", RECOVER: "demo-0", BACKUP: "monday", RESTART: "monday"})
    await syncs(git, 3)
    assert world.status()["backup"]["lastRequest"] == "monday"
    before = identities(world)
    await create_again(git)
    pods = pod_uids(world)
    await syncs(git)
    assert (identities(world), pod_uids(world)) == (before, pods)
    assert "lastRequest" not in world.status()["backup"]
    await create_again(git)
    lose_node(world, "demo-1")
    lose_node(world, "demo-2")
    await syncs(git, seconds=120)
    assert identities(world) == before


async def test_a_request_about_a_member_does_not_apply_to_a_cluster_on_new_volumes() -> None:
    world = World(21, replicas=3, spec={})
    git = GitController(world, {REPLACE: "demo-1"})
    git.sync()
    await world.settle()
    before = identities(world)
    await syncs(git)
    assert identities(world) == before
    assert any("older than the members" in message for message in refusals(world))
    assert not world.cluster.removed


async def test_a_manifest_may_adopt_volumes_for_each_kvcluster_that_it_creates() -> None:
    world = await settled(1)
    cluster_id, old = world.status()["clusterID"], the_cluster(world)
    for _ in range(2):
        world.kube.remove(CLUSTERS, the_cluster(world))
        await turns(world, 10)
        world.kube.put(CLUSTERS, {**old, "metadata": {"name": NAME, "namespace": NAMESPACE}, "status": {}})
        await syncs(GitController(world, {names.ANNOTATION_ADOPT_VOLUMES: cluster_id}))
        assert (world.is_settled(), world.status()["clusterID"]) == (True, cluster_id)


@pytest.mark.parametrize("in_git", [{}, {RESTART: "sunday"}])
async def test_a_restart_by_hand_happens_once(in_git: dict[str, str]) -> None:
    world = await settled(readers=1)
    git = GitController(world, in_git)
    await syncs(git, 1, seconds=120)
    old, start = pod_uids(world), len(world.log)
    kubectl_annotate(world, RESTART, "monday")
    while pod_uids(world) == old:
        await turns(world, 1)
    await syncs(git, 1, seconds=120)  # in the middle of the restart
    restarted = pod_uids(world)
    assert world.is_settled()
    assert not restarted & old
    await syncs(git)
    assert pod_uids(world) == restarted
    deletions = [one for one in world.kube.all(EVENTS, NAMESPACE) if one["reason"] == "PodDeleted"]
    assert sum(f"pod {NAME}-0" in one["message"] for one in deletions) <= 1 + len(in_git), world.log[start:]


async def test_a_restart_that_was_removed_is_refused_when_it_comes_back() -> None:
    world, restarts = await settled(1), []
    for value in ("now", None, "now", "later"):
        before = pod_uids(world)
        kubectl_annotate(world, RESTART, value)
        await turns(world, 30)
        restarts.append(pod_uids(world) != before)
    assert restarts == [True, False, False, True]
    (refusal,) = refusals(world)
    assert "now is refused" in refusal


async def test_a_failed_upgrade_is_not_tried_again_when_the_retry_is_removed() -> None:
    world = await settled()
    world.change_spec({"version": CRASHING_VERSION})
    kubectl_annotate(world, names.ANNOTATION_RETRY, "1")
    await advice.await_advice(world, "UpgradeRolledBack")
    await turns(world, 60)
    pods = pod_uids(world)
    await syncs(GitController(world))
    assert names.ANNOTATION_RETRY not in the_cluster(world)["metadata"]["annotations"]
    assert (pod_uids(world), world.status()["upgrade"]["attempt"]) == (pods, "1")


async def test_a_refused_restore_does_not_act_when_it_comes_back() -> None:
    world = await RestoringWorld.founded(21, spec={"backup": BACKUPS})
    request = {"clusterID": world.status()["clusterID"], "expires": to_timestamp(world.now_s + 3600)}
    git = GitController(world, {names.ANNOTATION_RESTORE: json.dumps({**request, "revision": 1})})
    world.change_spec({"paused": True})
    await syncs(git, 1, seconds=10)
    assert "paused" in world.status()["restore"]["error"]
    kubectl_annotate(world, names.ANNOTATION_RESTORE, "{}")
    await turns(world, 10)
    world.change_spec({"paused": False})
    await syncs(git)
    assert world.swaps == 0


def test_a_value_that_keeps_coming_back_is_never_forgotten() -> None:
    answers = Answers().adding(RESTART, "in Git")
    for number in range(100):
        answers = answers.adding(RESTART, str(number)).adding(RESTART, "in Git", has_acted=False)
    assert answers.of(RESTART)[-2:] == ("in Git", "99")
    assert len(answers.encode()) < 200


@pytest.mark.parametrize("text", ["", "{", "[]", '{"serial": "1"}', "[" * 100_000])
def test_a_damaged_record_gives_way_to_a_copy(text: str) -> None:
    good = Answers().adding(REPLACE, "demo-1")
    objects = [
        {"metadata": {"annotations": {names.ANNOTATION_ANSWERED: one}}} for one in (text, good.encode())
    ]
    assert newest_answers(objects) == good


async def test_a_script_that_repeats_the_advised_recovery_does_nothing_in_a_later_outage() -> None:
    async def advised_after_outage():
        lose_node(world, "demo-1")
        lose_node(world, "demo-2")
        await turns(world, 12, seconds=10)
        (remedy,) = (one for one in advice.remedies(world) if RECOVER in one["command"])
        return remedy

    world = await settled(3)
    advice.run(world, script := await advised_after_outage())
    await turns(world, 12, seconds=10)
    del world.run_kubelet  # new nodes
    await world.settle()
    members = set(world.cluster.members)

    await advised_after_outage()
    advice.run(world, script)
    await turns(world, 12, seconds=10)
    assert set(world.cluster.members) == members
    assert "was answered before" in refusals(world)[-1]

    advice.run(world, await advised_after_outage())
    await turns(world, 12, seconds=10)
    assert len(members & set(world.cluster.members)) == 1
    assert world.commit()


async def test_a_value_that_comes_back_is_refused_once() -> None:
    world = await settled(1)
    for value in ("monday", "tuesday", "monday"):
        before = pod_uids(world)
        annotate(world, RESTART, value)
        await turns(world, 20)
    assert pod_uids(world) == before
    (refusal,) = refusals(world)
    assert "monday is refused" in refusal


async def test_a_request_from_the_time_of_hibernation_does_not_recover_a_slow_wake_up() -> None:
    world = await settled()
    world.change_spec({"hibernated": True})
    await turns(world, 8)
    before = volumes(world)
    annotate(world, RECOVER, "demo-0")
    for name in ("demo-1", "demo-2"):
        world.lifecycle.times_s["node", name] = world.now_s + 300
    world.change_spec({"hibernated": False})
    await turns(world, 24, seconds=15)
    await world.settle()
    assert volumes(world) == before
    assert "still has a quorum" in refusals(world)[0]


@pytest.mark.parametrize(("listed_s", "is_kept"), [(-60, True), (60, False)])
async def test_a_user_that_is_newer_than_the_list_stays(listed_s: int, is_kept: bool) -> None:
    world = await settled(1, auth={"managed": True})
    add_user(world, "new", {names.ANNOTATION_LISTED_BY: NAME})
    annotate(world, names.ANNOTATION_LISTED_USERS, "other,revision=4")
    fields = {"f:metadata": {"f:annotations": {f"f:{names.ANNOTATION_LISTED_USERS}": {}}}}
    entry = {"manager": "helm", "time": to_timestamp(world.now_s + listed_s), "fieldsV1": fields}
    world.kube.update(
        CLUSTERS, the_cluster(world), lambda live: live["metadata"].update(managedFields=[entry])
    )
    await turns(world, 3)
    assert bool(list(world.kube.all(USERS, NAMESPACE))) == is_kept


# -- what health checks read -----------------------------------------------------


def is_settled(obj: Manifest) -> bool:
    return bool(obj["status"].get("settledGeneration") == obj["metadata"]["generation"])


@pytest.mark.parametrize(
    ("edit", "is_in_effect"),
    [({"commonMetadata": {"labels": {"team": "shop"}}}, True), ({"config": {"quota": "500Mi"}}, False)],
    ids=str,
)
async def test_an_older_problem_holds_up_only_an_edit_that_waits_for_it(
    edit: dict[str, Any], is_in_effect: bool
) -> None:
    world = await settled()
    lose_node(world, "demo-1")
    await turns(world, 60)
    assert is_settled(the_cluster(world))
    world.change_spec(edit)
    await turns(world, 10)
    assert world.condition("Ready")["status"] == "False"
    hashes = {
        pod["metadata"]["annotations"][names.ANNOTATION_SPEC_HASH] for pod in world.kube.all(PODS, NAMESPACE)
    }
    template = world.kube.find(STATEFUL_SETS, NAMESPACE, NAME)["spec"]["template"]["metadata"]["annotations"]
    assert (
        (hashes == {template[names.ANNOTATION_SPEC_HASH]}) == is_settled(the_cluster(world)) == is_in_effect
    )


@pytest.mark.parametrize("edit", [{"version": CRASHING_VERSION}, {"replicas": 4}], ids=str)
async def test_an_edit_that_causes_a_problem_never_settles(edit: dict[str, Any]) -> None:
    world = await settled()
    spec = the_cluster(world)["spec"]
    for change in (edit, {"commonMetadata": {"labels": {"team": "shop"}}}):
        world.change_spec(change)
        await turns(world, 200)
        assert world.status()["settledGeneration"] == 1
    world.kube.update(CLUSTERS, the_cluster(world), lambda live: live.update(spec=spec))
    await turns(world, 60)
    assert is_settled(the_cluster(world))


def add_user(world: World, name: str, annotations: dict[str, str]) -> None:
    metadata = {"name": name, "namespace": NAMESPACE, "annotations": annotations}
    kind = {"apiVersion": USERS.api_version, "kind": USERS.kind}
    world.kube.put(USERS, {**kind, "metadata": metadata, "spec": {"clusterRef": {"name": NAME}}})


@pytest.mark.parametrize("field", ["hibernated", "paused"])
async def test_nobody_has_to_wait_for_the_user_of_a_resting_cluster(field: str) -> None:
    world = await settled(1, auth={"managed": True})
    add_user(world, "shop", {})
    for is_resting, expected in (
        (True, [("Ready", "False", "ClusterNotReady"), (field.title(), "True", field.title())]),
        (False, [("Ready", "True", "AllGood")]),
    ):
        world.change_spec({field: is_resting})
        await turns(world, 12, seconds=10)
        conditions = world.kube.find(USERS, NAMESPACE, "shop")["status"]["conditions"]
        assert [(one["type"], one["status"], one["reason"]) for one in conditions] == expected


# -- users that Helm keeps -------------------------------------------------------


async def test_only_a_user_that_the_chart_no_longer_lists_is_deleted() -> None:
    world = await settled(1, auth={"managed": True})
    for name in ("stays", "goes"):
        add_user(world, name, {names.ANNOTATION_LISTED_BY: f"{NAME}/{name}"})
    add_user(world, "by-hand", {names.ANNOTATION_LISTED_BY: f"{NAME}/stays"})  # a copy
    add_user(world, "of-another-release", {names.ANNOTATION_LISTED_BY: "other"})

    async def users() -> set[str]:
        await turns(world, 10)
        found = {user["metadata"]["name"] for user in world.kube.all(USERS, NAMESPACE)}
        assert set(world.accounts.passwords) - {"root"} == found
        return found

    everybody = await users()  # without a list, none is deleted
    assert len(everybody) == 4
    annotate(world, names.ANNOTATION_LISTED_USERS, "stays")
    assert await users() == everybody - {"goes"}
    annotate(world, names.ANNOTATION_LISTED_USERS, "")
    assert await users() == {"by-hand", "of-another-release"}
