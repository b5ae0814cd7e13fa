"""One sequence of edits and obstacles."""

import random
from copy import deepcopy
from typing import Final

from kvoperator.model import auth
from kvtest.operator.access.obstacles import random_obstacle
from kvtest.operator.access.wishes import BY_LABEL, TEAMS
from kvtest.operator.access.world import TenantWorld
from kvtest.operator.accounts import set_secret
from kvtest.operator.archiver import BACKUP
from kvtest.operator.follower import FOLLOW, SOURCE_LOGIN
from kvtest.operator.world import InvariantError

__all__ = ["play"]

_GRANTS: Final = (
    BY_LABEL,
    BY_LABEL | {"prefix": "/{namespace}/x/"},
    BY_LABEL | {"prefix": "/{namespace}/x/z/", "quota": {"maxKeys": 10}},
    {"namespaceSelector": {"matchLabels": {"kv": "other"}}, "prefix": "/{namespace}/x/"},
    {"namespace": "a"},
    {"namespace": "b", "prefix": "/b/y/"},
)


class _Standby(TenantWorld):
    async def settle(self, limit: int = 400) -> int:
        self.follower.source_password = "theirs"
        set_secret(self, SOURCE_LOGIN, {"username": "root", "password": "theirs"})
        return await super().settle(limit)


async def _begin(seed: int) -> TenantWorld:
    spec = {"auth": {"managed": True}, "grants": [BY_LABEL]}
    if random.Random(seed).random() < 0.2:
        follow = {**FOLLOW, "auth": {"secretName": SOURCE_LOGIN}}
        world = await _Standby.founded(0, replicas=1, spec=spec | {"follow": follow})
    else:
        world = await TenantWorld.founded(0, replicas=1, spec=spec)
    world.random.seed(seed + 2**32)
    world.now_s += 60
    world.kube.lists_namespaces = world.random.random() < 0.7
    for team in TEAMS:
        prefix, role = f"/{team.namespace}/", f"kvuser:{team.user}"
        team.label(world, "yes")
        team.create(world, [{"prefix": prefix, "access": "ReadWrite"}], brings_password=world.is_standby)
        if world.is_standby:
            world.accounts.change(auth.AddRole(role))
            world.accounts.change(auth.GrantPermission(role, auth.range_of_prefix(prefix), "readwrite"))
            world.accounts.change(auth.AddUser(team.user, team.password(world, "vault")))
            world.accounts.change(auth.GrantRole(team.user, role))
    await world.run(5)
    world.owed = {team: team.held(world) for team in TEAMS}
    world.backup = deepcopy(world.accounts)
    world.log.clear()
    return world


def _edit(world: TenantWorld) -> None:
    choose, team = world.random.choice, world.random.choice(TEAMS)
    before = {other: other.wanted(world, world.grants) for other in TEAMS}
    match kind := choose(["permissions", "permissions", "grants", "grants", "label", "delete", "recreate"]):
        case "permissions" if team.kvuser(world):
            team.edit(world, permissions=team.random_permissions(world))
        case "grants":
            world.grants = world.random.sample(_GRANTS, choose([0, 1, 2, 2, 3]))
        case "label":
            choose(TEAMS[:2]).label(world, choose(["yes", "no", "other"]))
        case _:
            world.say(f"{team.user} is deleted")
            world.old_passwords.add(world.accounts.passwords.get(team.user))
            world.owed[team] = set()
            team.delete(world)
            if kind != "delete":
                team.create(world, team.random_permissions(world), brings_password=choose([False, True]))
                world.say(f"{team.user} is created: {team.kvuser(world)['spec']}")
    for other in TEAMS:
        if withdrawn := before[other] - other.wanted(world, world.grants):
            world.owed[other] -= withdrawn
            world.narrowed.add(other)


def _change_obstacles(world: TenantWorld) -> None:
    chance = world.random
    world.obstacles = {name: one for name, one in world.obstacles.items() if chance.random() < 0.5}
    for _ in range(chance.choice([0, 1, 1, 2])):
        obstacle = random_obstacle(chance)
        world.obstacles[obstacle.name] = obstacle
    world.say(f"obstacles: {list(world.obstacles.values())}")
    if chance.random() < 0.2:
        world.say("the operator restarts")
        world.restart_operator()
    if world.is_standby and chance.random() < 0.6:
        world.follower.change(world, promote="Switch")
    elif not isinstance(world, _Standby) and chance.random() < 0.04:
        world.change_spec({"backup": BACKUP})
        world.ask_for_restore()


def _apply_specs(world: TenantWorld) -> None:
    obstacles = world.obstacles
    typos = [BY_LABEL | {"prefix": "typo"}] if "invalid grants" in obstacles else []
    world.change_spec(
        {
            "grants": world.grants + typos,
            "config": {"quota": "1Ti"} if "invalid spec" in obstacles else None,
            **{state: state in obstacles for state in ("paused", "hibernated")},
        }
    )
    secret = {"keys": {"password": "username"}} if "invalid KVUsers" in obstacles else None
    for team in TEAMS:
        if (kvuser := team.kvuser(world)) and kvuser["spec"].get("secret") != secret:
            team.edit(world, secret=secret)


async def _finish(world: TenantWorld) -> None:
    world.say("all obstacles end")
    world.obstacles = {}
    _apply_specs(world)
    if world.is_standby:
        world.follower.change(world, promote="Switch")
    for _ in range(80):
        await world.run(5)
        if not world.unmet_wish():
            return
    raise InvariantError(f"in the end, {world.unmet_wish()}: {world.condition('Ready')}")


async def play(seed: int) -> None:
    """Raises InvariantError with the seed and the story if a rule is broken."""
    world = await _begin(seed)
    choose = world.random.choice
    try:
        for _ in range(choose([2, 3, 3])):
            _change_obstacles(world)
            for _ in range(choose([1, 1, 2])):
                _edit(world)
            _apply_specs(world)
            await world.run(seconds := choose([5, 15, 35, 35]))
            is_calm = seconds > 10 and not any(obstacle.wait for obstacle in world.obstacles.values())
            if is_calm and not world.unmet_wish():
                world.owed, world.narrowed = {team: team.held(world) for team in TEAMS}, set()
        await _finish(world)
    except InvariantError as error:
        raise InvariantError("\n".join([f"seed {seed}: {error}", *world.log])) from error
