"""`spec.follow` in the simulated Kubernetes."""

from dataclasses import replace
from typing import Any

import pytest
from kvoperator.clients.kube import CLUSTERS, EVENTS, PODS, SERVICES, STATEFUL_SETS, Manifest
from kvoperator.model.follow import FollowReport, Stage, lag_at
from kvoperator.model.status import from_timestamp, to_timestamp
from kvtest.operator import advice
from kvtest.operator.accounts import add_user, read_secret, set_secret, unmet_promise, user_condition
from kvtest.operator.archiver import BACKUP
from kvtest.operator.follower import FOLLOW, FOLLOWER, SOURCE_LOGIN
from kvtest.operator.world import NAME, NAMESPACE, World, on_lost_node

SECURE = {"endpoints": ["https://etcd:2379"], "tls": {"secretName": "theirs"}}
LOGIN = {"auth": {"secretName": SOURCE_LOGIN}}


async def run(world: World, passes: int = 8, step_s: float = 3) -> None:
    for _ in range(passes):
        world.now_s += step_s
        world.run_controllers()
        await world.operator_pass()


def new_world(follow: dict[str, Any] | None = None, **spec: Any) -> World:
    return World(1, replicas=1, spec={"follow": {**FOLLOW, **(follow or {})}, **spec})


async def following(follow: dict[str, Any] | None = None, **spec: Any) -> World:
    world = new_world(follow, **spec)
    await world.settle()
    assert shown(world) == ("AllGood", "Following")
    return world


def shown(world: World) -> tuple[str, str | None]:
    """The columns STATUS and FOLLOW of `kubectl get`."""
    return world.condition("Ready")["reason"], world.status().get("follow", {}).get("phase")


def message(world: World) -> str:
    text: str = world.status()["follow"]["message"]
    assert text == world.condition("Following")["message"]
    return text


def pod(world: World) -> Manifest:
    found = world.follower.pod(world)
    assert found is not None
    return found


def container(world: World) -> Manifest:
    return pod(world)["spec"]["containers"][0]


def workload(world: World) -> Manifest | None:
    return world.kube.find(STATEFUL_SETS, NAMESPACE, FOLLOWER)


def member_pods(world: World) -> list[str]:
    return [one["metadata"]["uid"] for one in world.kube.all(PODS, NAMESPACE)]


async def test_a_whole_move_restarts_nothing_and_warns_of_nothing() -> None:
    world = await following()
    members = member_pods(world)
    (member,) = world.kube.all(PODS, NAMESPACE)
    assert {"name": "ETCD_WAIT_FOR_FILL", "value": "true"} in member["spec"]["containers"][0]["env"]
    assert (
        world.status()["follow"].items() >= {"revision": 100, "sourceRevision": 100, "lagSeconds": 0}.items()
    )
    world.follower.change(world, promote="Switch")
    await run(world, 1)
    assert shown(world) == ("Switching", "Switching")
    await run(world)
    assert (shown(world), workload(world)) == (("AllGood", "Promoted"), None)
    assert world.condition("Following")["status"] == "False"

    # A manifest keeps the section for a while, loses it, and gets it back when a commit is reverted.
    for follow in ({**FOLLOW, "promote": "Switch", **SECURE}, None, FOLLOW):
        world.change_spec({"follow": follow})
        await run(world, 4)
        before = world.kube.writes
        await run(world, 4, 60)
        assert (shown(world), workload(world), world.kube.writes) == (("AllGood", "Promoted"), None, before)
        assert bool(world.condition("Following")) == (follow is not None)
    assert (member_pods(world), world.follower.starts) == (members, 1)
    assert [one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["type"] == "Warning"] == []


@pytest.mark.parametrize(("writes", "is_up", "most"), [(0, True, 1), (1, True, 20), (0, False, 6)])
@pytest.mark.costly
async def test_five_minutes_cause_few_writes(writes: int, is_up: bool, most: int) -> None:
    world = await following()
    world.follower.is_source_up = is_up
    await run(world, 2, 20)
    before = world.kube.writes
    for _ in range(60):
        world.follower.source_revision += writes
        await run(world, 1, 5)
    assert world.kube.writes - before <= most
    assert world.status()["follow"]["revision"] >= world.follower.source_revision - 3
    assert is_up or world.status()["follow"]["lagSeconds"] >= 280


async def test_a_refused_switch_is_shown_and_not_repeated() -> None:
    world = await following()
    world.follower.refuses = "the hashes differ"
    world.follower.change(world, promote="Switch")
    await run(world)
    world.restart_operator()
    await run(world, 8, 100)
    assert (shown(world), world.follower.tries) == (("SwitchRefused", "Following"), 1)
    assert "the hashes differ" in world.condition("Ready")["message"]
    world.follower.refuses = ""
    world.follower.change(world, skipHashCheck=True)
    await run(world)
    assert shown(world) == ("AllGood", "Promoted")


@pytest.mark.parametrize("is_own", [True, False], ids=["the operator's", "a person's"])
async def test_without_promote_only_the_operators_own_request_is_withdrawn(is_own: bool) -> None:
    world = await following()
    follower = world.follower
    follower.is_stalled, follower.state = True, replace(follower.state, switch_id=7, is_own_switch=is_own)
    await run(world, 2, 1)
    follower.is_stalled = False
    await run(world)
    assert shown(world) == ("AllGood", "Following" if is_own else "Promoted")


async def test_force_beside_a_rival_stays_refused_when_the_source_is_gone() -> None:
    world = await following()
    follower = world.follower
    follower.is_source_up, follower.state = False, replace(follower.state, has_rival=True)
    follower.change(world, promote="Switch")
    await run(world, 12)
    assert (shown(world)[0], "Force" in message(world)) == ("FollowInterrupted", False)
    follower.change(world, promote="Force")
    await run(world)
    follower.state = replace(follower.state, has_rival=False)
    world.restart_operator()
    await run(world)
    assert shown(world) == ("SwitchRefused", "Stopped")
    for promote in (None, "Force"):
        follower.change(world, promote=promote)
    await run(world)
    assert shown(world) == ("AllGood", "Promoted")


@pytest.mark.parametrize("skipped", [0, 10**9])
async def test_a_forced_promotion_says_if_revisions_are_used_again(skipped: int) -> None:
    world = await following()
    follower = world.follower
    follower.change(world, promote="Force")
    await run(world)
    follower.state = replace(follower.state, revision=follower.state.revision + skipped)
    await run(world)
    assert ("are used again" in message(world)) == (not skipped)


async def test_a_source_that_is_gone_needs_force() -> None:
    world = await following({"passOn": False})
    assert "--no-pass-on" in container(world)["args"]
    world.follower.is_source_up = False
    world.follower.state = replace(world.follower.state, source_revision=103)
    world.follower.change(world, promote="Switch")
    await run(world, 12)
    assert (shown(world), world.follower.state.switch_id) == (("FollowInterrupted", "Stopped"), 0)
    assert "the source doesn't answer" in message(world)
    assert "set spec.follow.promote to Force" in message(world)
    advice.run(world, *advice.remedies(world))
    await run(world)
    assert shown(world) == ("AllGood", "Promoted")
    assert world.status()["follow"].items() >= {"revision": 100, "sourceRevision": 103}.items()


@pytest.mark.parametrize("promote", ["Switch", "Force"])
async def test_a_new_cluster_from_an_old_manifest_leaves_the_source_alone(promote: str) -> None:
    world = new_world({"promote": promote})
    await run(world, 20)
    assert (shown(world), workload(world)) == (("PromoteTooEarly", "Stopped"), None)
    await advice.follow_to_outcome(world, *advice.remedies(world))


async def test_the_lag_grows_across_restarts_and_a_forced_promotion_tells_the_age() -> None:
    world = await following()
    follower, lost_s = world.follower, world.now_s
    follower.is_source_up = False
    await run(world, 10, 5)
    assert lag_at(world.status()["follow"], world.now_s) == pytest.approx(50, abs=5)
    follower.state, follower.caught_up_s = replace(follower.state, is_lag_known=False), world.now_s
    await run(world, 1, 100)
    assert world.status()["follow"]["lagSeconds"] == pytest.approx(150, abs=5)
    follower.change(world, promote="Force")
    await run(world)
    time = world.status()["follow"]["syncTime"]
    assert from_timestamp(time) == pytest.approx(lost_s, abs=5)
    assert f"by force at revision 100, with the source's data of {time}" in message(world)


async def test_a_status_that_cannot_be_read_does_not_stay_good() -> None:
    world = await following()
    world.follower.members_answer = False
    await run(world, 2, 5)
    assert shown(world) == ("AllGood", "Following")
    await run(world, 2, 20)
    assert (shown(world)[1], world.condition("Following")["status"]) == ("Stopped", "False")
    assert world.status()["follow"]["lagSeconds"] >= 50
    world.follower.members_answer = True
    await run(world, 2, 5)
    assert (shown(world), world.status()["follow"].get("syncTime")) == (("AllGood", "Following"), None)


async def test_an_interrupted_switch_says_that_nobody_takes_writes() -> None:
    world = await following()
    assert "turn off its liveness probe" in message(world)
    world.follower.state = replace(world.follower.state, switch_id=7, fence_id=7)
    world.follower.show(world, {"state": {"terminated": {"exitCode": 137}}})
    await run(world, 1)
    assert shown(world) == ("SwitchInterrupted", "Stopped")
    assert "neither cluster accepts writes" in message(world)


async def test_a_verdict_is_shown_and_a_persons_word_reaches_the_follower() -> None:
    world = await following()
    world.follower.state = replace(world.follower.state, has_verdict=True)
    world.follower.show(world, {"state": {"terminated": {"exitCode": 1}}})
    await run(world, 1)
    assert shown(world) == ("OtherHistory", "Stopped")
    world.follower.change(world, replaceCopyAt=100)
    await run(world)
    assert {"name": "KVCTL_REPLACE_COPY_AT", "value": "100"} in container(world)["env"]


async def test_the_volumes_of_a_finished_move_are_not_taken_for_a_new_one() -> None:
    world = new_world()
    world.follower.state = FollowReport(stage=Stage.SWITCHED, revision=9, switched_revision=9)
    await run(world, 20)
    world.follower.change(world, promote="Switch")
    await run(world)
    assert (shown(world), workload(world)) == (("NotEmpty", "Stopped"), None)
    assert "earlier migration" in message(world)
    await advice.follow_to_outcome(world, *advice.remedies(world))


async def test_a_promoted_cluster_without_its_status_stays_promoted() -> None:
    world = await following()
    world.follower.change(world, promote="Switch")
    await run(world)
    (cluster,) = world.kube.all(CLUSTERS, NAMESPACE)
    world.kube.update(CLUSTERS, cluster, lambda one: one.pop("status"))
    await run(world, 12)
    assert (shown(world), world.follower.starts) == (("AllGood", "Promoted"), 1)


async def test_a_cluster_that_cannot_follow_gets_no_follower() -> None:
    state, reason = FollowReport(stage=Stage.NONE, revision=9), "NotEmpty"
    world = World(1, replicas=1, spec={})
    await world.settle()
    members, world.follower.state = member_pods(world), state
    world.change_spec({"follow": FOLLOW})
    await run(world)
    assert (shown(world), workload(world)) == ((reason, "Stopped"), None)
    advice.run(world, *advice.remedies(world))
    await run(world)
    assert (shown(world), world.condition("Following"), member_pods(world)) == (
        ("AllGood", None),
        {},
        members,
    )


async def test_the_follower_stays_if_the_section_is_removed_too_early() -> None:
    world = await following()
    world.change_spec({"follow": None})
    await run(world)
    assert shown(world) == ("FollowRemoved", "Stopped")
    world.change_spec({"follow": FOLLOW})
    await run(world)
    assert (shown(world), world.follower.starts) == (("AllGood", "Following"), 1)


async def test_scaling_keeps_the_follower_and_hibernation_stops_it() -> None:
    world = await following()
    world.set_replicas(3)
    await world.settle()
    assert world.follower.starts == 1
    world.change_spec({"hibernated": True})
    await run(world, 20)
    assert (shown(world), world.follower.pod(world)) == (("Hibernated", "Stopped"), None)
    world.follower.source_revision = 200
    world.change_spec({"hibernated": False})
    await world.settle()
    assert world.status()["follow"]["revision"] == 200


async def test_backups_begin_after_the_fill() -> None:
    world = new_world(backup=BACKUP)
    world.follower.is_source_up = False
    await run(world, 25)
    assert (shown(world), world.archiver.starts) == (("FollowInterrupted", "Stopped"), 0)
    world.follower.is_source_up = True
    await run(world, 12)
    assert (shown(world), world.archiver.unmet_promise(world)) == (("AllGood", "Following"), "")


async def test_authentication_and_users_wait_for_the_promotion() -> None:
    world = new_world(auth={"managed": True})
    add_user(world)
    await run(world, 30)
    assert shown(world) == ("NotPromoted", "Following")
    assert world.kube.find(SERVICES, NAMESPACE, NAME) is None
    assert "until it is promoted" in user_condition(world)["message"]
    world.follower.change(world, promote="Switch")
    await run(world, 15)
    assert (shown(world), unmet_promise(world)) == (("AllGood", "Promoted"), "")


@pytest.mark.parametrize("chosen", ["", "ours"])
async def test_root_has_the_password_of_the_source_until_the_promotion(chosen: str) -> None:
    world = new_world(LOGIN, auth={"managed": True})
    if chosen:
        set_secret(world, "demo-root", {"username": "root", "password": chosen})
    for password in ("first", "second"):
        world.follower.source_password = password
        set_secret(world, SOURCE_LOGIN, {"username": "root", "password": password})
        await run(world, 20, 30)
        assert shown(world) == ("AllGood", "Following")
        assert read_secret(world, "demo-root-applied")["password"] == password
    assert world.follower.starts == 2
    (old,) = (one for one in container(world)["env"] if one["name"] == "KVCTL_OLD_PASSWORD")
    assert old["valueFrom"]["secretKeyRef"]["name"] == "demo-root-applied"
    world.follower.change(world, promote="Switch")
    await run(world)
    assert (world.accounts.passwords["root"], unmet_promise(world)) == (chosen or "second", "")


@pytest.mark.parametrize(
    ("follow", "name", "content", "text"),
    [
        (SECURE, "other", {}, "Secret theirs (spec.follow.tls) does not exist"),
        (SECURE, "theirs", {"ca.crt": "a", "tls.crt": "b"}, "both tls.crt and tls.key"),
        (LOGIN, SOURCE_LOGIN, {"username": "root"}, "needs the keys username and password"),
        (LOGIN, SOURCE_LOGIN, {"username": "admin", "password": "a"}, "must be root"),
    ],
)
async def test_a_wrong_secret_is_named(
    follow: Manifest, name: str, content: dict[str, str], text: str
) -> None:
    world = new_world(follow, auth={"managed": True}, tls={"managed": True})
    set_secret(world, name, content)
    await run(world, 20)
    assert (shown(world), workload(world)) == (("FollowerFailed", "Stopped"), None)
    assert text in message(world)


async def test_the_pod_gets_the_certificates_of_both_sides_and_the_users_additions() -> None:
    additions = {"podTemplate": {"metadata": {"labels": {"egress": "yes"}}}, "maxPauseSeconds": 9}
    world = new_world({**SECURE, **additions}, tls={"managed": True}, resources={"limits": {"memory": "4Gi"}})
    set_secret(world, "theirs", {"ca.crt": "a", "ca.key": "private"})
    await world.settle()
    flags = dict(one.partition("=")[::2] for one in container(world)["args"])
    assert set(flags) == {
        "--from",
        "--endpoints",
        "--max-pause",
        "--from-cacert",
        "--cacert",
        "--cert",
        "--key",
    }
    assert flags["--endpoints"].startswith("https://demo.$(POD_NAMESPACE).svc:2379,")
    assert "ca.key" not in str(pod(world))
    assert pod(world)["metadata"]["labels"]["egress"] == "yes"
    assert container(world)["resources"]["limits"] == {"memory": "1Gi"}
    set_secret(world, "theirs", {"ca.crt": "renewed"})
    await run(world, 5, 100)
    assert world.follower.starts == 1


@pytest.mark.parametrize(
    ("state", "text"),
    [
        (
            {"terminated": {"exitCode": 1, "message": "a log\nError: the source was restored\n"}},
            "1: the source was",
        ),
        ({"terminated": {"exitCode": 137, "reason": "OOMKilled"}}, "Raise spec.follow.resources"),
        ({"waiting": {"reason": "ErrImagePull", "message": "not found"}}, "ErrImagePull: not found"),
    ],
)
async def test_a_failed_follower_is_explained(state: Manifest, text: str) -> None:
    world = await following()
    world.follower.show(world, {"state": state})
    await run(world, 1)
    assert shown(world) == ("Pending", "Stopped")
    world.now_s += 120
    await run(world, 1)
    assert shown(world) == ("FollowerFailed", "Stopped")
    assert text in message(world)


async def test_a_follower_on_a_lost_node_is_replaced() -> None:
    world = await following()
    running = {"state": {"running": {"startedAt": to_timestamp(world.now_s)}}}
    world.follower.show(world, running, conditions=on_lost_node(world.now_s))
    await run(world)
    assert (shown(world), world.follower.starts) == (("AllGood", "Following"), 2)


async def test_a_stateful_set_of_somebody_else_is_left_alone() -> None:
    world = new_world()
    metadata = {"name": FOLLOWER, "namespace": NAMESPACE}
    theirs = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": {"replicas": 0}}
    world.kube.put(STATEFUL_SETS, theirs)
    await run(world, 20)
    assert "the operator did not create it" in message(world)
    assert (workload(world) or {})["spec"] == {"replicas": 0}
