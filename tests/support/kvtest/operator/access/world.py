"""A cluster with tenants and obstacles. It runs a pass only when the runtime would, and checks the rules."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from copy import deepcopy
from math import inf
from typing import Any, Final

from kvclient.tokens import Credentials
from kvoperator.clients.kube import CLUSTERS, NAMESPACES, SECRETS, USERS, Manifest, ResourceType
from kvoperator.errors import KubeError, KubeRefusedError, MemberRefusedError
from kvtest.operator.access.obstacles import Obstacle, Wait
from kvtest.operator.access.wishes import BY_LABEL, LOGIN, TEAMS, Team
from kvtest.operator.accounts import Accounts, pods_that_admit_users
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.restores import RestoringWorld
from kvtest.operator.world import NAME, NAMESPACE

__all__ = ["TenantWorld"]

_LIMIT_S: Final = 30
_TICK_S: Final = 5
_CLUSTER: Final = NAMESPACE, NAME
_OLD_LOGIN: Final = "the login of a deleted KVUser"


class _Kube(FakeKube):
    lists_namespaces = True

    async def get(self, resource: ResourceType, namespace: str, name: str) -> Manifest | None:
        if resource is SECRETS:
            self.before("get", f"secret {name}", None)
        return await super().get(resource, namespace, name)

    async def list_all(self, resource: ResourceType, *arguments: Any) -> Any:
        if resource is NAMESPACES and not self.lists_namespaces:
            raise KubeRefusedError("forbidden", code=403)
        return await super().list_all(resource, *arguments)


class _HinderedSession:
    def __init__(self, world: "TenantWorld", session: object) -> None:
        self._world, self._session = world, session

    def __getattr__(self, method: str) -> Callable[..., Any]:
        async def call(*arguments: object) -> object:
            name = type(arguments[0]).__name__ if method == "change" else method
            self._world.hinder(name, is_after=False)
            answer = await getattr(self._session, method)(*arguments)
            if method == "change":
                self._world.note_losses()
            self._world.hinder(name, is_after=True)
            return answer

        return call


class TenantWorld(RestoringWorld):
    def __init__(self, seed: int, **options: Any) -> None:
        self.obstacles: dict[str, Obstacle] = {}
        self.grants: list[Manifest] = [BY_LABEL]
        self.backup: Accounts | None = None
        self.owed: dict[Team, set[str]] = {team: set() for team in TEAMS}
        """What each team has had at a calm moment, and has wanted ever since."""
        self.narrowed: set[Team] = set()
        """The teams that have given up access since the last calm moment."""
        self.old_passwords: set[str | None] = set()
        self._loss = ""
        super().__init__(seed, make_kube=_Kube, **options)

    # -- the operator ----------------------------------------------------------

    def restart_operator(self) -> None:
        super().restart_operator()
        self._due_s: dict[tuple[str, str], float] = {}
        self._unhindered_s: dict[tuple[Team, str], float] = {}
        """Since when this operator could have ended each withdrawn access."""
        self._knowable_s: dict[tuple[Team, str], float] = {}
        """Since when it could have reported it."""
        if self.cluster is not None:  # after the founding, the other lanes would only cost time
            lanes = self.reconciler._lanes
            self.reconciler._lanes = {
                name: lanes[name] for name in ("children", "follow", "auth", "users", "quotas")
            }

    def object_changed(self, resource: ResourceType, obj: Manifest) -> None:
        self._due_s[_CLUSTER] = 0
        if resource is USERS:
            self._due_s[obj["metadata"]["namespace"], "web"] = 0

    async def fill_cache(self) -> None:
        for (resource, _), feed in self.cache.feeds.items():
            if not feed.is_complete or f"watch {resource.plural}" not in self.obstacles:
                await feed.follow()

    def hinder(self, call: str, *, is_after: bool) -> None:
        obstacle = self.obstacles.get(call)
        if obstacle and obstacle.error and obstacle.is_answer_lost == is_after:
            if isinstance(obstacle.error, MemberRefusedError):  # then whole permissions go, as documented
                for team in self.narrowed:
                    self.owed[team] &= {LOGIN}
            raise obstacle.error.with_traceback(None)

    def _before(self, verb: str, plural: str, obj: Manifest | None) -> None:
        self.hinder(f"{verb} {plural}", is_after=False)

    def _after(self, verb: str, plural: str, _obj: Manifest | None) -> None:
        self.hinder(f"{verb} {plural}", is_after=True)

    @asynccontextmanager
    async def open_accounts(self, credentials: Credentials | None) -> AsyncIterator[Any]:
        async with super().open_accounts(credentials) as session:
            yield _HinderedSession(self, session)

    async def run(self, seconds: int) -> None:
        for _ in range(seconds // _TICK_S):
            for _ in range(3):  # passes that follow one another at once
                self.run_controllers()
                self._check_withdrawals()
                await self.fill_cache()
                due = sorted(key for key, due_s in self._due_s.items() if due_s < self.now_s + 0.1)
                if not due:
                    break
                for key in self.random.sample(due, len(due)):
                    await self._run_pass(key)
            self.now_s += _TICK_S

    async def _run_pass(self, key: tuple[str, str]) -> None:
        try:
            delay_s = await (self.reconciler if key == _CLUSTER else self.users).run_pass(*key)
            if key == _CLUSTER:
                self._due_s |= dict.fromkeys(await self.users.outdated(*key), 0)
        except KubeError:
            delay_s = 2
        self._due_s[key] = inf if delay_s is None else self.now_s + delay_s
        self._require(not self._loss, self._loss)
        bugs = self.reconciler.tools.metrics.passes.labels("bug")._value.get()
        self._require(not bugs, "a lane has failed with an unexpected error")

    def _swap(self, pod: Manifest, volume: str, new_id: int) -> None:
        former = self.cluster
        super()._swap(pod, volume, new_id)
        if self.cluster is not former:
            self.say("the accounts are those of the backup")
            self.accounts = deepcopy(self.backup)
            self.old_passwords.clear()  # as documented, they last until the KVUser's next complete pass
            self.narrowed.update(TEAMS)
            for team in TEAMS:
                self.owed[team] &= team.held(self)

    # -- the rules -------------------------------------------------------------

    @property
    def is_standby(self) -> bool:
        return self.status().get("follow", {}).get("phase") not in (None, "Promoted")

    def admits_users(self) -> bool:
        return any(pods_that_admit_users(self).values())

    def note_losses(self) -> None:
        """Raises nothing, because the operator would catch it."""
        for team, owed in self.owed.items():
            if not self._loss and (lost := owed - team.held(self)):
                self._loss = f"{team.user} loses access that was always wanted: {sorted(lost)}"

    def _withdrawn(self, team: Team) -> set[str]:
        access = team.held(self) - team.wanted(self, self.grants)
        return access | (
            {_OLD_LOGIN} if self.accounts.passwords.get(team.user, "") in self.old_passwords else set()
        )

    def _may_wait(self, team: Team, wait: Wait | None) -> bool:
        match wait:
            case Wait.KVUSERS:
                return not self._withdrawn(team).isdisjoint({LOGIN, _OLD_LOGIN})
            case Wait.LABELS:
                return (
                    not self.kube.lists_namespaces and team.namespace != NAMESPACE and bool(team.kvuser(self))
                )
            case Wait.SECRET:
                return _OLD_LOGIN in self._withdrawn(team) and bool(team.kvuser(self))
        return wait is not None

    def _check_withdrawals(self) -> None:
        if self.is_standby:
            self.old_passwords.clear()  # its users are its source's
            return
        now_s, waits = self.now_s, {obstacle.wait for obstacle in self.obstacles.values()}
        withdrawn = [(team, access) for team in TEAMS for access in sorted(self._withdrawn(team))]
        hindered = {team for team in TEAMS if any(self._may_wait(team, wait) for wait in waits)}
        is_stale = Wait.SILENCE in waits or any(name.endswith(CLUSTERS.plural) for name in self.obstacles)
        self._unhindered_s = {
            key: self._unhindered_s.get(key, now_s) for key in withdrawn if key[0] not in hindered
        }
        self._knowable_s = {key: self._knowable_s.get(key, now_s) for key in withdrawn if not is_stale}
        if not self.admits_users():
            return
        for (team, access), since_s in self._unhindered_s.items():
            self._require(now_s - since_s < _LIMIT_S, f"{team.user} keeps withdrawn access: {access}")
        if self.condition("UsersMatch").get("status") == "True":
            for (team, access), since_s in self._knowable_s.items():
                self._require(now_s - since_s < _LIMIT_S, f"UsersMatch hides that {team.user} has {access}")

    def unmet_wish(self) -> str:
        for team in TEAMS:
            held, wanted = team.held(self), team.wanted(self, self.grants)
            if held != wanted:
                return f"{team.user} has {sorted(held)}, and should have {sorted(wanted)}"
            if wanted and not self.accounts.accepts(team.user, team.password(self)):
                return f"the Secret of {team.user} doesn't work"
            if wanted and self.condition("UsersMatch").get("status") != "True":
                return f"UsersMatch is {self.condition('UsersMatch')}"
        return "" if self.admits_users() else "no member admits the users"
