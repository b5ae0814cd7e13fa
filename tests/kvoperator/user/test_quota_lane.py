"""The quotas of a KVCluster and its KVUsers, beside those that people set."""

from typing import Any

import pytest
from kvoperator.clients.kube import USERS
from kvoperator.errors import MemberError
from kvoperator.model.quotas import QuotaRule
from kvoperator.model.spec import SpecError, parse_cluster_spec
from kvtest.operator.accounts import add_user, user_condition
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import pod_uids, settled, turns
from kvtest.operator.world import NAMESPACE, World

EVERYTHING = [{"prefix": "", "access": "ReadWrite"}]


@pytest.fixture
async def world() -> World:
    return await settled(1, auth={"managed": True})


def rule(prefix: str, keys: int, **more: Any) -> dict[str, Any]:
    return {"prefix": prefix, "maxKeys": keys, **more}


async def limits(world: World) -> dict[str, int]:
    await turns(world, 4, seconds=30)
    return {prefix: one.max_keys for prefix, one in world.accounts.quotas.items()}


def change_user(world: World, **spec: Any) -> None:
    world.kube.update(USERS, world.kube.find(USERS, NAMESPACE, "shop"), lambda one: one["spec"].update(spec))


async def test_rules_follow_the_spec_and_restart_nobody(world: World) -> None:
    pods = pod_uids(world)
    world.change_spec({"quotas": [rule(f"/{number}/", 5) for number in range(60)]})
    await world.settle()
    assert len(world.accounts.quotas) == 60
    world.change_spec({"quotas": [rule("/1/", 6)]})
    assert await limits(world) == {"/1/": 6}
    world.accounts.quotas.clear()
    assert await limits(world) == {"/1/": 6}
    assert world.condition("QuotasReady")["status"] == "True"
    world.change_spec({"quotas": []})
    world.restart_operator()
    assert await limits(world) == {}
    assert pod_uids(world) == pods
    assert "quota" not in str(world.status()).lower()


async def test_a_rule_that_was_set_by_hand_stays(world: World) -> None:
    world.accounts.quotas["/a/"] = QuotaRule("/a/", max_keys=1)
    world.change_spec({"quotas": [rule("/a/", 5), rule("/b/", 5)]})
    assert await limits(world) == {"/a/": 1, "/b/": 5}
    assert world.condition("Ready")["reason"] == "QuotaNotSet"
    world.change_spec({"quotas": []})
    assert await limits(world) == {"/a/": 1}


@pytest.mark.parametrize("is_by_hand", [False, True])
@pytest.mark.parametrize(
    ("asked", "keys", "problem"),
    [
        (rule("/shop/", 5), 5, ""),
        ({"prefix": "/shop/"}, 10, ""),
        (rule("/shop/a/", 50), 50, ""),  # the limit of /shop/ holds as well
        (rule("/shop/", 50), 10, "lowered to 10"),
        (rule("/shop/", 5, reportOnly=True), None, "would lift"),
        (rule("/*/", 50), 10, "is not set"),
    ],
)
@pytest.mark.costly
async def test_a_kvuser_lifts_no_limit(
    world: World, is_by_hand: bool, asked: dict[str, Any], keys: int | None, problem: str
) -> None:
    add_user(world, permissions=EVERYTHING, quotas=[asked])
    assert asked["prefix"] in await limits(world)
    if is_by_hand:
        world.accounts.quotas["/*/"] = QuotaRule("/*/", max_keys=10)
    else:
        world.change_spec({"quotas": [rule("/*/", 10)]})
    assert (await limits(world)).get(asked["prefix"]) == keys
    assert user_condition(world)["reason"] == ("QuotaNotSet" if problem else "AllGood")
    assert problem in user_condition(world)["message"]
    assert world.condition("Ready")["reason"] == "AllGood"


async def test_a_kvuser_limits_only_what_it_may_write(world: World) -> None:
    add_user(world, quotas=[rule(prefix, 1) for prefix in ("", "/*/", "/shop", "/mail/", "/shop/*/")])
    assert await limits(world) == {"/shop/*/": 1}
    change_user(world, quotas=[rule("/shop/*/", -1)])
    assert await limits(world) == {"/shop/*/": 1}
    assert "spec.quotas[0].maxKeys" in user_condition(world)["message"]
    change_user(world, permissions=[{"prefix": "/shop/", "access": "Read"}])
    assert await limits(world) == {}
    assert set(world.accounts.permissions["kvuser:shop"].values()) == {"read"}


async def test_of_two_kvusers_the_first_keeps_the_prefix(world: World) -> None:
    add_user(world, quotas=[rule("/shop/", 1)])
    await limits(world)
    add_user(world, "another", permissions=EVERYTHING, quotas=[rule("/shop/", 2)])
    assert await limits(world) == {"/shop/": 1}
    assert "KVUser shop has a rule" in user_condition(world, "another")["message"]
    change_user(world, quotas=[])
    assert await limits(world) == {"/shop/": 2}


async def test_a_refusal_is_shown_until_the_members_take_the_rule(world: World) -> None:
    class Refusing(dict[str, QuotaRule]):
        def __setitem__(self, *_: object) -> None:
            raise MemberError("quotas need feature level 2")

    world.accounts.quotas = Refusing()
    world.change_spec({"quotas": [rule("/a/", 5)]})
    add_user(world, quotas=[rule("/shop/", 1)])
    assert await limits(world) == {}
    for ready, status in ((world.condition("Ready"), "True"), (user_condition(world), "False")):
        assert (ready["status"], ready["reason"]) == (status, "QuotaNotSet")
        assert "feature level 2" in ready["message"]
    world.accounts.quotas = {}
    assert await limits(world) == {"/a/": 5, "/shop/": 1}


async def test_a_standby_changes_nothing_and_names_the_rules_that_it_would_lose() -> None:
    world = World(1, replicas=1, spec={"follow": FOLLOW, "quotas": [rule("/b/", 2)]})
    world.accounts.quotas["/a/"] = QuotaRule("/a/", "KVCluster", 1)
    await turns(world, 40)
    assert await limits(world) == {"/a/": 1}
    assert 'removes the quotas for "/a/"' in world.condition("QuotasReady")["message"]


@pytest.mark.parametrize(
    "bad",
    [{}, rule("/a/*", 1), rule("ä" * 129, 1), rule("a", 0), rule("a", 1, maxBytes="5m"), rule("a", 1, max=1)],
)
def test_an_invalid_rule_is_named(bad: dict[str, Any]) -> None:
    with pytest.raises(SpecError, match=r"spec.quotas\[1\]"):
        parse_cluster_spec({"quotas": [rule("", 1), bad]})


async def test_a_user_with_only_a_prefix_may_limit_it(world: World) -> None:
    add_user(world, prefix="/shop/", permissions=None, quotas=[rule("/shop/", 5)])
    assert await limits(world) == {"/shop/": 5}
