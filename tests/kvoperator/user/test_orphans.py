"""An account that the operator has made lasts as long as its KVUser, whatever happens to the cluster."""

from copy import deepcopy

import pytest
from kvoperator.clients.kube import EVENTS, SECRETS, USERS
from kvoperator.model import auth
from kvoperator.model.names import FINALIZER
from kvtest.operator.accounts import add_user, read_secret, unmet_promise
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import settled, turns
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


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_the_released_finalizer_is_removed(world: World, is_deleted: bool) -> None:
    user = world.kube.find(USERS, NAMESPACE, "shop")
    world.kube.update(USERS, user, lambda one: one["metadata"].update(finalizers=[FINALIZER, "theirs"]))
    if is_deleted:
        delete_user(world)
    await turns(world, 1)
    assert world.kube.find(USERS, NAMESPACE, "shop")["metadata"]["finalizers"] == ["theirs"]
    assert ("shop" in world.accounts.roles) != is_deleted


async def test_a_standby_names_the_users_that_its_promotion_removes_and_keeps_the_others() -> None:
    world = await settled(1, follow=dict(FOLLOW), tls={"managed": True})
    for name in ("shop", "gone"):
        add_account(world, name, f"kvuser:{name}")
    add_user(world, clusterRef={"name": "main"})
    await turns(world, 2)
    assert world.condition("Ready")["message"].endswith("at the promotion: gone")
    world.follower.change(world, promote="Switch")
    await world.settle()
    await turns(world, 3)
    assert world.accounts.passwords == {"shop": "old"}
    assert world.condition("Ready")["reason"] == "InheritedUsers"
    add_user(world, "new-shop", username="shop")
    await turns(world, 3)
    assert world.accounts.roles == {"shop": {"kvuser:new-shop:shop"}}
    assert world.condition("Ready")["reason"] == "AllGood"
