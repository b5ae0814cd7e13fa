"""An account that the operator has made lasts as long as its KVUser, whatever happens to the cluster."""

import asyncio
from copy import deepcopy
from dataclasses import replace
from functools import partial

import pytest
from kvoperator.clients.kube import CLUSTERS, EVENTS, PODS, SECRETS, SERVICES, USERS, has_labels
from kvoperator.model import auth
from kvoperator.model.observed import MemberStatus
from kvtest.operator.accounts import (
    add_user,
    certificate_name,
    pods_that_admit_users,
    read_secret,
    unmet_promise,
    user_condition,
)
from kvtest.operator.archiver import BACKUP
from kvtest.operator.drills import delete_user_while_stopped
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import settled, the_cluster, turns
from kvtest.operator.site import Site
from kvtest.operator.world import NAMESPACE, World


@pytest.fixture
async def world() -> World:
    world = await settled(1, auth={"managed": True}, tls={"managed": True})
    add_user(world)
    await turns(world, 2)
    assert not unmet_promise(world)
    return world


def delete_user(world: World, name: str = "shop") -> None:
    world.kube.mark_deleted(USERS, world.kube.find(USERS, NAMESPACE, name))
    if secret := world.kube.find(SECRETS, NAMESPACE, name):
        world.kube.remove(SECRETS, secret)


def add_account(world: World, user: str, role: str) -> None:
    for change in (auth.AddRole(role), auth.AddUser(user, "old"), auth.GrantRole(user, role)):
        world.accounts.change(change)


@pytest.mark.parametrize("state", ["hibernated", "paused"])
async def test_a_user_that_was_deleted_meanwhile_is_gone_before_the_cluster_is_ready(
    world: World, state: str
) -> None:
    world.change_spec({state: True})
    await turns(world, 5)
    delete_user(world)
    assert not list(world.kube.all(USERS, NAMESPACE))
    await turns(world, 3, seconds=60)
    assert "shop" in world.accounts.roles
    world.restart_operator()
    world.change_spec({state: False})
    await world.settle()
    assert not unmet_promise(world)
    assert world.condition("Ready")["reason"] == "AllGood"
    assert "UserRemoved" in [one["reason"] for one in world.kube.all(EVENTS, NAMESPACE)]


async def test_older_data_does_not_bring_a_user_back(world: World) -> None:
    earlier = deepcopy(world.accounts)
    delete_user(world)
    await turns(world, 2)
    world.accounts = earlier
    await turns(world, 1)
    assert not unmet_promise(world)


async def test_the_accounts_of_people_stay(world: World) -> None:
    add_account(world, "alice", "staff")
    for role in ("kvuser:alice", "kvuser:root", "kvuser:x:root"):
        world.accounts.change(auth.AddRole(role))
    world.accounts.change(auth.AddUser("bob", "his"))
    world.accounts.change(auth.GrantRole("bob", "kvuser:shop"))
    delete_user(world)
    await turns(world, 2)
    assert world.accounts.roles == {"root": {"root"}, "alice": {"staff"}, "bob": set()}


@pytest.mark.parametrize("login", ["Password", "Certificate"])
async def test_a_recreated_user_loses_the_old_password(world: World, login: str) -> None:
    old = read_secret(world, "shop")["password"]
    delete_user(world)
    add_user(world, login=login)
    await turns(world, 1)
    assert world.accounts.passwords["shop"] == read_secret(world, "shop").get("password") != old


async def test_a_lagging_cache_removes_nobody(world: World) -> None:
    add_account(world, "mail", "kvuser:mail")
    add_user(world, "mail")
    await world.reconciler.run_pass(NAMESPACE, "demo")
    assert world.accounts.accepts("mail", "old")


def is_reachable(world: World) -> bool:
    service = world.kube.find(SERVICES, NAMESPACE, "demo")
    pods = world.kube.all(PODS, NAMESPACE)
    return service is not None and any(has_labels(pod, service["spec"]["selector"]) for pod in pods)


@pytest.mark.parametrize("start", ["waking", "restored"])
async def test_the_service_leads_to_no_member_that_has_a_deleted_user(world: World, start: str) -> None:
    if start == "waking":
        world.change_spec({"hibernated": True})
        await turns(world, 5)
        delete_user(world)
        world.change_spec({"hibernated": False})
    else:
        world = World(
            0, replicas=1, spec={"tls": {"managed": True}, "backup": {**BACKUP, "autoRestore": True}}
        )
        add_account(world, "shop", "kvuser:shop")
    world.forbidden["list", USERS.plural] = 503  # holds up the removal
    for _ in range(25):
        await turns(world, 1)
        assert not is_reachable(world)
        assert not any(pods_that_admit_users(world).values())
    assert (world.condition("Available")["status"], world.condition("Ready")["status"]) == ("False", "False")
    assert world.condition("Ready")["reason"] == "ServiceClosed"
    world.forbidden.clear()
    await world.settle()
    assert is_reachable(world)
    assert "shop" not in world.accounts.roles


@pytest.mark.parametrize("how", ["hibernated", "scaled", "restored"])
@pytest.mark.costly
async def test_no_pod_accepts_a_user_that_was_deleted_during_a_stop(how: str) -> None:
    world = Site(0, replicas=1)
    for is_recreated in (False, True):
        await delete_user_while_stopped(world, how, is_recreated=is_recreated)
    await turns(world, 2)
    assert not unmet_promise(world)
    assert sum(role.startswith("kvusers-checked:") for role in world.accounts.permissions) == 1

    world.has_operator = False
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-0"))
    await turns(world, 5)
    assert pods_that_admit_users(world) == {"demo-0": True}


def name_cluster(world: World, name: str) -> None:
    user = world.kube.find(USERS, NAMESPACE, "shop")
    world.kube.update(USERS, user, lambda one: one["spec"].update(clusterRef={"name": name}))


async def test_a_user_stays_until_its_new_cluster_is_promoted_and_no_longer(world: World) -> None:
    secret = read_secret(world, "shop")
    name_cluster(world, "standby")
    await turns(world, 2)
    metadata = {"name": "standby", "namespace": NAMESPACE}
    standby = world.kube.put(CLUSTERS, {**the_cluster(world), "metadata": metadata})
    for phase in ("Following", "Promoted"):
        assert not unmet_promise(world)
        assert (user_condition(world)["reason"], read_secret(world, "shop")) == ("MovePending", secret)
        status = {"status": {"clusterID": "1", "members": None, "follow": {"phase": phase}}}
        await world.kube.patch(CLUSTERS, NAMESPACE, standby["metadata"]["name"], status, subresource="status")
        await turns(world, 2)
    assert "shop" not in world.accounts.roles


async def test_a_fenced_cluster_removes_a_deleted_user_at_once_and_a_moved_one_later(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "kvtest.operator.world.member_api.MemberStatus", partial(MemberStatus, is_fenced=True)
    )
    world.kube.put(CLUSTERS, {**the_cluster(world), "metadata": {"name": "standby", "namespace": NAMESPACE}})
    status = {"status": {"clusterID": "1", "members": None, "follow": {"phase": "Promoted"}}}
    await world.kube.patch(CLUSTERS, NAMESPACE, "standby", status, subresource="status")
    name_cluster(world, "standby")
    add_account(world, "gone", "kvuser:gone")
    await turns(world, 3, seconds=60)
    assert set(world.accounts.roles) == {"root", "shop", certificate_name(world)}
    assert (world.condition("Ready")["reason"], is_reachable(world)) == ("Switched", True)
    world.restart_operator()
    await turns(world, 4, seconds=60)
    assert set(world.accounts.roles) == {"root"}

    monkeypatch.undo()  # the way back
    name_cluster(world, "demo")
    await turns(world, 2)
    assert world.accounts.accepts("shop", read_secret(world, "shop")["password"])


async def test_a_promoted_standby_has_only_the_users_whose_kvusers_name_it(world: World) -> None:
    of_main, old = world.kube.find(SECRETS, NAMESPACE, "shop"), read_secret(world, "shop")
    world = await settled(1, follow=dict(FOLLOW), tls={"managed": True})
    for name in ("shop", "gone"):
        add_account(world, name, f"kvuser:{name}")
    add_user(world, clusterRef={"name": "main"})
    await world.kube.patch(USERS, NAMESPACE, "shop", {"status": {"cluster": "main"}}, subresource="status")
    del of_main["metadata"]["ownerReferences"]  # the KVUser has another uid in this world
    world.kube.put(SECRETS, of_main)
    await turns(world, 2)
    assert world.condition("Ready")["message"].endswith("at the promotion: gone, shop")
    world.follower.change(world, promote="Switch")
    await world.settle()
    await turns(world, 3)
    assert world.accounts.passwords == {}

    for name in ("shop", "other"):
        spec = {"volumes": [{"secret": {"secretName": name}}]}
        world.kube.put(
            PODS, {"kind": "Pod", "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec}
        )
    name_cluster(world, "demo")
    await world.operator_pass()
    assert world.accounts.passwords == {"shop": old["password"], certificate_name(world): None}
    assert all(read_secret(world, "shop")[key] != old[key] for key in ("ca.crt", "tls.crt"))
    shop, other = (world.kube.find(PODS, NAMESPACE, name)["metadata"] for name in ("shop", "other"))
    assert ("annotations" in shop, "annotations" in other) == (True, False)


@pytest.mark.parametrize("is_recreated", [False, True])
async def test_a_blocked_kvuser_inherits_its_account_at_the_promotion(is_recreated: bool) -> None:
    world = await settled(1, follow=dict(FOLLOW), tls={"managed": True})
    add_account(world, "shop", "kvuser:shop")
    add_user(world, passwordSecretRef={"name": "missing"})
    world.follower.change(world, promote="Switch")
    await turns(world, 8, seconds=10)
    if is_recreated:
        delete_user(world)
        add_user(world, passwordSecretRef={"name": "missing"})
    world.change_spec({"follow": None})
    world.restart_operator()
    await turns(world, 3, seconds=600)
    assert world.accounts.accepts("shop", "old") != is_recreated


async def test_users_no_longer_count_as_matching_while_no_pass_can_read_the_cluster(world: World) -> None:
    world.forbidden["get", SECRETS.plural] = 503
    world.restart_operator()
    for status in ("True", "Unknown"):
        await turns(world, 1, seconds=10)
        assert world.condition("UsersMatch")["status"] == status


async def test_users_that_can_not_be_checked_no_longer_count_as_matching(world: World) -> None:
    async def hang(*_: object) -> None:
        await asyncio.Event().wait()

    lanes, world.reconciler.tools.lane_wait_s = world.reconciler._lanes, 0
    lanes["users"] = replace(lanes["users"], propose_live=hang)
    for status in ("True", "Unknown"):
        await turns(world, 1, seconds=30)
        assert world.condition("UsersMatch")["status"] == status
