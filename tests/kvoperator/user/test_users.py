"""Managed authentication and KVUsers in the simulated cluster."""

from typing import Any

import pytest
from kvoperator.clients.kube import PODS, SECRETS, SERVICES, SNAPSHOTS, USERS
from kvoperator.errors import MemberError
from kvoperator.model import auth
from kvoperator.model.status import to_timestamp
from kvtest.operator.accounts import add_user, allow_users, read_secret, set_secret, user_condition
from kvtest.operator.mistakes import pod_uids, settled, turns
from kvtest.operator.world import NAME, NAMESPACE, World

MANAGED = {"auth": {"managed": True}}


@pytest.fixture
async def world() -> World:
    world = await settled(1, **MANAGED)
    add_user(world)
    await turns(world, 2)
    assert user_condition(world)["reason"] == "AllGood"
    return world


def works(world: World, secret: dict[str, str]) -> bool:
    return world.accounts.accepts(secret["username"], secret["password"])


def delete(world: World, resource: Any, name: str) -> None:
    live = world.kube.find(resource, NAMESPACE, name)
    assert live is not None
    world.kube.mark_deleted(resource, live)


def change_user(world: World, **fields: Any) -> None:
    live = world.kube.find(USERS, NAMESPACE, "shop")
    assert live is not None
    world.kube.update(USERS, live, lambda one: one["spec"].update(fields))


async def test_a_new_cluster_has_no_service_before_authentication_is_on() -> None:
    world = World(1, replicas=3, spec=MANAGED)
    add_user(world)
    for _ in range(200):
        await turns(world, 1)
        assert world.accounts.is_enabled or world.kube.find(SERVICES, NAMESPACE, NAME) is None
        assert not read_secret(world, "shop") or works(world, read_secret(world, "shop"))
        if world.is_settled():
            break
    assert world.is_settled()
    assert works(world, read_secret(world, "demo-root"))
    secret = read_secret(world, "shop")
    assert secret == {
        "KVCLUSTER_PREFIX": "/shop/",
        "endpoints": "http://demo.apps.svc:2379",
        "KVCLUSTER_HOST": "demo.apps.svc",
        "KVCLUSTER_PORT": "2379",
        "username": "shop",
        "password": secret["password"],
        "ETCDCTL_ENDPOINTS": "http://demo.apps.svc:2379",
        "ETCDCTL_USER": f"shop:{secret['password']}",
    }


async def test_a_running_cluster_gets_its_users_first_and_then_authentication() -> None:
    world = await settled(1)
    add_user(world)
    await turns(world, 3)
    assert user_condition(world)["reason"] == "AuthenticationOff"
    secret = read_secret(world, "shop")
    world.accounts.change(auth.AddUser("root", "forgotten"))
    world.change_spec(MANAGED)
    await world.settle()
    assert world.accounts.is_enabled
    assert works(world, secret)
    assert read_secret(world, "shop") == secret
    assert user_condition(world)["reason"] == "AllGood"


async def test_only_differences_are_written(world: World) -> None:
    before = world.accounts.revision, world.kube.writes
    world.restart_operator()
    await turns(world, 5, seconds=20)
    assert (world.accounts.revision, world.kube.writes) == before
    world.log.clear()
    change_user(
        world, permissions=[{"prefix": "/shop/", "access": "ReadWrite"}, {"key": "a", "access": "Read"}]
    )
    await turns(world, 3)
    assert world.accounts.revision == before[0] + 1
    change_user(world, permissions=[{"prefix": "", "access": "Read"}, {"prefix": "", "access": "Write"}])
    await turns(world, 1)
    assert world.accounts.permissions["kvuser:shop"] == {(b"\0", b"\0"): "readwrite"}


async def test_a_changed_secret_takes_effect_without_a_change_to_the_resource(world: World) -> None:
    """Each version of the Secret works for as long as a pod may still see it."""
    set_secret(world, "mine", {"password": "first"})
    allow_users(world, "mine")
    change_user(world, passwordSecretRef={"name": "mine"})
    await turns(world, 20, seconds=10)
    seen = [read_secret(world, "shop")]
    set_secret(world, "mine", {"password": "second"})
    for _ in range(30):
        await turns(world, 1, seconds=10)
        seen.append(read_secret(world, "shop"))
        assert all(works(world, one) for one in seen[-12:])
    assert (seen[-1]["username"], seen[-1]["password"]) == ("shop+next2", "second")
    assert world.accounts.accepts("shop", "second")
    assert not world.accounts.accepts("shop", "first")


@pytest.mark.parametrize("pause_s", [20, 400])
async def test_a_login_from_the_last_rotation_gets_its_grace_too(world: World, pause_s: int) -> None:
    """A program that is restarted for a new password reads the stand-in's name."""
    held = read_secret(world, "shop")
    for password in ("first", "second", "third", "fourth"):
        set_secret(world, "shop", {"password": password})
        await turns(world, 2)
        assert works(world, held)
        earlier, held = held, read_secret(world, "shop")
        await turns(world, pause_s // 10, seconds=10)
        assert (held["password"], works(world, held), works(world, earlier)) == (
            password,
            True,
            pause_s < 150,
        )


async def test_a_password_that_is_taken_back_gets_its_grace_too(world: World) -> None:
    original = read_secret(world, "shop")
    set_secret(world, "shop", {"password": "mistake"})
    await turns(world, 2)
    held = read_secret(world, "shop")
    set_secret(world, "shop", {"password": original["password"]})
    await turns(world, 14, seconds=10)
    assert all(works(world, one) for one in (original, held, read_secret(world, "shop")))
    await turns(world, 4, seconds=10)
    assert [works(world, one) for one in (read_secret(world, "shop"), original, held)] == [True, True, False]


async def test_the_status_names_the_pods_that_are_older_than_the_credentials(world: World) -> None:
    def start(name, **container):
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": NAMESPACE}}
        pod["spec"] = {
            "containers": [{"name": "main", **container}],
            "volumes": [{"name": "kv", "secret": {"secretName": "shop"}}],
        }
        world.kube.put(PODS, pod)
        restart(name)

    def restart(name):
        state = {"running": {"startedAt": to_timestamp(world.now_s)}}
        status = {"containerStatuses": [{"name": "main", "state": state}]}
        world.kube.update(PODS, world.kube.find(PODS, NAMESPACE, name), lambda pod: pod.update(status=status))

    async def stale_pods():
        for _ in range(3):
            world.now_s += 100
            await world.fill_cache()
            await world.users.run_pass(NAMESPACE, "shop")
        return world.kube.find(USERS, NAMESPACE, "shop")["status"].get("stalePods")

    start("mounts", volumeMounts=[{"name": "kv"}])
    start("all-variables", envFrom=[{"secretRef": {"name": "shop"}}])
    start("one-variable", env=[{"valueFrom": {"secretKeyRef": {"name": "shop"}}}])
    start("unrelated", envFrom=[{"secretRef": {"name": "other"}}])
    assert await stale_pods() is None
    set_secret(world, "shop", {"password": "new"})
    assert await stale_pods() == ["all-variables", "mounts", "one-variable"]
    assert user_condition(world)["reason"] == "AllGood"
    assert user_condition(world)["message"].endswith("all-variables, mounts, one-variable")
    restart("mounts")
    restart("one-variable")
    assert await stale_pods() == ["all-variables"]
    restart("all-variables")
    assert await stale_pods() is None


async def test_without_a_grace_period_the_old_password_ends_at_once(world: World) -> None:
    change_user(world, passwordGracePeriodSeconds=0)
    set_secret(world, "shop", {"password": "new"})
    await turns(world, 1)
    assert world.accounts.passwords.keys() == {"root", "shop"}
    assert world.accounts.accepts("shop", "new")
    assert read_secret(world, "shop")["ETCDCTL_USER"] == "shop:new"


@pytest.mark.parametrize(("password", "cause"), [("x" * 73, "73 bytes"), ("x\n", "line break")])
async def test_a_password_that_cannot_work_changes_nothing(world: World, password: str, cause: str) -> None:
    revision = world.accounts.revision
    for name in ("shop", "demo-root"):
        set_secret(world, name, {"password": password})
    await turns(world, 2)
    assert cause in user_condition(world)["message"]
    assert cause in world.condition("AuthenticationReady")["message"]
    assert world.condition("Available")["status"] == "True"
    assert world.accounts.revision == revision


async def test_renamed_keys_keep_the_password(world: World) -> None:
    password = read_secret(world, "shop")["password"]
    change_user(world, secret={"keys": {"password": "pass", "endpoints": "urls"}})
    await turns(world, 2)
    secret = read_secret(world, "shop")
    assert secret["pass"] == password
    assert secret.keys() == {
        "KVCLUSTER_HOST",
        "KVCLUSTER_PORT",
        "pass",
        "urls",
        "username",
        "ETCDCTL_ENDPOINTS",
        "ETCDCTL_USER",
        "KVCLUSTER_PREFIX",
    }


async def test_foreign_users_and_secrets_are_left_alone(world: World) -> None:
    world.accounts.change(auth.AddUser("alice", "hers"))
    set_secret(world, "bob", {"password": "his"})
    revision = world.accounts.revision
    wanted = {
        "alice": ({}, "UsernameTaken"),
        "bob": ({}, "SecretTaken"),
        "twin": ({"username": "shop"}, "UsernameTaken"),
        "thief": ({"secret": {"name": "demo-root"}}, "SecretTaken"),
        "other": ({"secret": {"name": "shop"}}, "SecretTaken"),
        "spy": ({"passwordSecretRef": {"name": "demo-root"}}, "SpecInvalid"),
        "root": ({}, "SpecInvalid"),
        "far": ({"clusterRef": {"name": NAME, "namespace": "other"}}, "NotGranted"),
        "lost": ({"clusterRef": {"name": "missing"}}, "ClusterMissing"),
    }
    for name, (spec, _) in wanted.items():
        add_user(world, name, **spec)
    await turns(world, 2)
    assert {name: user_condition(world, name)["reason"] for name in wanted} == {
        name: reason for name, (_, reason) in wanted.items()
    }
    for name in wanted:
        delete(world, USERS, name)
    await turns(world, 2)
    assert [one["metadata"]["name"] for one in world.kube.all(USERS, NAMESPACE)] == ["shop"]
    assert world.accounts.revision == revision
    assert read_secret(world, "bob") == {"password": "his"}
    assert not read_secret(world, "alice")


async def test_a_drifted_user_is_corrected_and_shown(world: World) -> None:
    world.accounts.change(auth.SetPassword("shop", "by hand"))
    world.accounts.change(auth.GrantRole("shop", "root"))
    await turns(world, 3)
    assert works(world, read_secret(world, "shop"))
    assert world.accounts.roles["shop"] == {"kvuser:shop"}
    assert user_condition(world)["reason"] == "PasswordDriftCorrected"


async def test_a_drift_is_shown_even_if_the_answer_to_the_reset_is_lost(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose_answer(verb: str, *, is_after: bool) -> None:
        if verb == "member" and is_after:
            raise MemberError("timed out")

    world.accounts.change(auth.SetPassword("shop", "by hand"))
    monkeypatch.setattr(world, "_maybe_fail", lose_answer)
    await turns(world, 3)
    assert user_condition(world)["reason"] == "PasswordDriftCorrected"


async def test_a_drifted_password_of_root_is_shown_until_the_secret_has_it(world: World) -> None:
    pods = pod_uids(world)
    world.accounts.change(auth.SetPassword("root", "by hand"))
    await turns(world, 3, seconds=10)
    assert world.condition("AuthenticationReady")["reason"] == "PasswordDrifted"
    assert world.condition("Ready")["reason"] == "PasswordDrifted"
    assert "demo-root" in world.condition("Ready")["message"]
    set_secret(world, "demo-root", {"password": "by hand"})
    await world.settle()
    assert pod_uids(world) == pods


async def test_the_operator_is_not_locked_out_by_a_new_password_of_root(world: World) -> None:
    set_secret(world, "demo-root", {"password": "new"})
    for _ in range(3):
        await turns(world, 1)
        assert world.condition("Available")["status"] == "True"
    assert world.accounts.accepts("root", "new")


@pytest.mark.parametrize("name", ["demo-root", "demo-root-applied", "shop"])
async def test_a_deleted_secret_comes_back_and_works(world: World, name: str) -> None:
    before = read_secret(world, name)
    delete(world, SECRETS, name)
    await turns(world, 3)
    assert works(world, before)
    assert works(world, read_secret(world, name))


async def test_restored_data_gets_the_password_in_the_new_clusters_secret() -> None:
    world = World(1, replicas=1, spec={**MANAGED, "bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}})
    snapshot = {
        "apiVersion": SNAPSHOTS.api_version,
        "kind": SNAPSHOTS.kind,
        "metadata": {"name": "s", "namespace": NAMESPACE},
        "spec": {"clusterRef": {"name": "old"}, "target": {"pvc": {"claimName": "backups"}}},
        "status": {"phase": "Succeeded", "artifact": {"uri": "pvc://backups/s.snap", "sha256": "ab" * 32}},
    }
    world.kube.put(SNAPSHOTS, snapshot)
    set_secret(world, "demo-root", {"username": "root", "password": "new"})
    for change in (
        auth.AddUser("root", "new"),  # the agent sets it while it restores
        auth.GrantRole("root", "root"),
        auth.AddRole("kvuser:shop"),
        auth.AddUser("shop", "old"),
        auth.EnableAuth(),
    ):
        world.accounts.change(change)
    add_user(world)
    await world.settle()
    await turns(world, 2)
    assert not world.accounts.accepts("shop", "old")
    assert works(world, read_secret(world, "demo-root"))
    assert works(world, read_secret(world, "shop"))


async def test_the_password_of_root_stays_as_long_as_the_volumes(world: World) -> None:
    def owners() -> object:
        return (world.kube.find(SECRETS, NAMESPACE, "demo-root") or {})["metadata"].get("ownerReferences")

    assert not owners()
    world.change_spec({"storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}})
    await turns(world, 3)
    assert owners()


async def test_deletion_removes_the_user_its_stand_in_and_its_role(world: World) -> None:
    set_secret(world, "shop", {"password": "new"})
    await turns(world, 1)
    delete(world, USERS, "shop")
    await turns(world, 1)
    assert world.kube.find(USERS, NAMESPACE, "shop") is None
    assert (world.accounts.passwords.keys(), world.accounts.permissions) == ({"root"}, {})


async def test_the_secret_of_root_loses_the_label_by_which_argo_cd_would_prune_it(world: World) -> None:
    label, before = "app.kubernetes.io/instance", read_secret(world, "demo-root")
    live = world.kube.find(SECRETS, NAMESPACE, "demo-root")
    world.kube.update(SECRETS, live, lambda one: one["metadata"]["labels"].update({label: NAME}))
    await turns(world, 2)
    assert label not in world.kube.find(SECRETS, NAMESPACE, "demo-root")["metadata"]["labels"]
    assert read_secret(world, "demo-root") == before


@pytest.mark.parametrize(
    ("places", "named"),
    [
        ([{"key": "/k"}, {"prefix": "/z/"}, {"prefix": "/a/"}], "/z/"),
        ([{"prefix": ""}], ""),
        ([{"key": "/k"}], None),
    ],
)
async def test_the_secret_names_the_first_prefix(world: World, places, named) -> None:
    add_user(world, "new", permissions=[place | {"access": "Read"} for place in places])
    await turns(world, 2)
    assert read_secret(world, "new").get("KVCLUSTER_PREFIX") == named


@pytest.mark.parametrize(
    ("spec", "permissions", "reason"),
    [
        ({"prefix": "/web/"}, {(b"/web/", b"/web0"): "readwrite"}, "AllGood"),
        ({"prefix": "/web/", "permissions": []}, {}, "NotAllowed"),
        ({"prefix": ""}, {}, "NotAllowed"),
        ({}, {}, "AllGood"),
    ],
    ids=str,
)
async def test_a_prefix_alone_permits_its_keys_and_no_others(world: World, spec, permissions, reason) -> None:
    add_user(world, "web", **{"permissions": None} | spec)
    await turns(world, 4)
    assert world.accounts.permissions["kvuser:web"] == permissions
    assert user_condition(world, "web")["reason"] == reason


async def test_a_renamed_key_is_not_overwritten_by_the_host(world: World) -> None:
    change_user(world, secret={"keys": {"endpoints": "KVCLUSTER_HOST"}})
    await turns(world, 2)
    assert read_secret(world, "shop")["KVCLUSTER_HOST"] == "http://demo.apps.svc:2379"


async def test_the_host_and_port_of_the_last_release_stay_until_somebody_removes_them(world: World) -> None:
    def remove_them(secret: dict) -> None:
        del secret["data"]["host"], secret["data"]["port"]

    before = read_secret(world, "shop")
    set_secret(world, "shop", {"host": "outdated", "port": "2379"})
    await turns(world, 2)
    assert read_secret(world, "shop") == before | {"host": "demo.apps.svc", "port": "2379"}
    assert "Make programs read KVCLUSTER_HOST" in user_condition(world)["message"]
    world.kube.update(SECRETS, world.kube.find(SECRETS, NAMESPACE, "shop"), remove_them)
    await turns(world, 2)
    assert "KVCLUSTER_HOST" not in user_condition(world)["message"]
    assert read_secret(world, "shop") == before
