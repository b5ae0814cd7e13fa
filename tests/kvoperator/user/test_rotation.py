"""Deleting a KVUser's Secret rotates it: the Secret changes once, and the old credentials end."""

import copy
import itertools
import json
import random
from dataclasses import dataclass

import pytest
from kvoperator.base.certificates import KeyPair, issue
from kvoperator.clients.kube import SECRETS, USERS
from kvoperator.errors import KubeUnavailableError, MemberError
from kvoperator.model import auth
from kvoperator.model.names import ANNOTATION_NOTES
from kvtest.operator.accounts import (
    add_user,
    allow_users,
    certificate_name,
    read_secret,
    set_secret,
    user_condition,
)
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAMESPACE, World

SOURCE = {"passwordSecretRef": {"name": "vault"}}
LOGINS = {"password": {}, "certificate": {"login": "Certificate"}, "long name": {"username": "x" * 64}}


@dataclass(frozen=True)
class Copy:
    """The Secret as a pod, or a thief, has read it."""

    values: dict[str, str]
    certificate: str

    def opens(self, world: World) -> set[str]:
        """Those of its credentials that give access to keys."""
        accounts, user = world.accounts, self.values["username"]
        has_password = "password" in self.values and accounts.accepts(user, self.values["password"])
        users = {"password": user if has_password else "", "certificate": self.certificate}
        return {kind for kind, name in users.items() if accounts.roles.get(name)}

    def works(self, world: World) -> bool:
        return len(self.opens(world)) == ("password" in self.values) + bool(self.certificate)


def read(world: World) -> Copy:
    return Copy(read_secret(world, "shop"), certificate_name(world))


def kvuser(world: World) -> dict:
    return world.kube.find(USERS, NAMESPACE, "shop")


def edit(world: World, **spec) -> None:
    world.kube.update(USERS, kvuser(world), lambda user: user["spec"].update(spec))


def progressing(world: World) -> dict:
    return next((one for one in kvuser(world)["status"]["conditions"] if one["type"] == "Progressing"), {})


def delete_secret(world: World) -> Copy:
    leaked = read(world)
    world.kube.remove(SECRETS, world.kube.find(SECRETS, NAMESPACE, "shop"))
    return leaked


def certificate_for(world: World, name: str) -> dict[str, str]:
    authority = read_secret(world, "demo-client-ca")
    authority = KeyPair(authority["tls.crt"].encode(), authority["tls.key"].encode())
    pair = issue(authority, name, now_s=world.now_s, lifetime_s=30 * 86400)
    return {"tls.crt": pair.certificate.decode(), "tls.key": pair.key.decode()}


async def with_user(*, is_from_0_10: bool = False, **spec) -> World:
    world = await settled(1, tls={"managed": True}, auth={"managed": True})
    set_secret(world, "vault", {"password": "first", **certificate_for(world, "shop")})
    allow_users(world, "vault")
    add_user(world, **spec)
    await turns(world, 2)
    if is_from_0_10:
        world.accounts.change(auth.DeleteUser(certificate_name(world)))
        set_secret(world, "shop", certificate_for(world, spec.get("username", "shop")))
        await turns(world, 2, seconds=10)
    assert read(world).works(world)
    return world


@pytest.mark.parametrize("is_from_0_10", [False, True])
@pytest.mark.parametrize("login", LOGINS)
async def test_the_secret_changes_once_and_the_old_one_ends_after_the_grace_period(login, is_from_0_10):
    world = await with_user(is_from_0_10=is_from_0_10, **LOGINS[login])
    leaks = []
    for _ in range(3):
        leaks.append(delete_secret(world))
        await turns(world, 1)
        new, ends_s = read(world), world.now_s + 150
        assert new.values["tls.key"] != leaks[-1].values["tls.key"]
        assert user_condition(world)["reason"] == "RotatingPassword"
        while progressing(world)["status"] == "True":
            assert leaks[-1].works(world) or world.now_s >= ends_s - 10
            assert world.now_s < ends_s + 50
            await turns(world, 1, seconds=20)
            assert (read(world), new.works(world)) == (new, True)
        assert world.now_s >= ends_s - 10
        assert not any(leaked.opens(world) for leaked in leaks)
        assert user_condition(world)["reason"] == "AllGood"
    revision = world.accounts.revision
    world.restart_operator()
    await turns(world, 2, seconds=600)
    assert (read(world), world.accounts.revision) == (new, revision)
    world.kube.remove(USERS, kvuser(world))
    await turns(world, 2)
    assert world.accounts.roles.keys() == {"root"}


@pytest.mark.parametrize("is_from_0_10", [False, True])
@pytest.mark.parametrize("is_set_late", [False, True])
async def test_without_a_grace_period_the_old_secret_ends_at_once(is_from_0_10, is_set_late):
    world = await with_user(is_from_0_10=is_from_0_10)
    leaked = delete_secret(world)
    if is_set_late:
        await turns(world, 1)
    edit(world, passwordGracePeriodSeconds=0)
    await turns(world, 1)
    assert (leaked.opens(world), read(world).works(world)) == (set(), True)
    assert progressing(world)["status"] == "False"


async def test_the_plain_user_loses_its_password_before_its_role():
    """Members cancel the watches of a user without access, but let those of an old password log in again."""
    world = await with_user()
    leaked = delete_secret(world)
    await turns(world, 1)
    world.now_s += 200
    for _ in range(2):
        await world.operator_pass()
        assert not world.accounts.accepts("shop", leaked.values["password"])
        assert (world.accounts.roles["shop"], progressing(world)["status"]) == ({"kvuser:shop"}, "True")
    await turns(world, 2, seconds=10)
    assert (world.accounts.roles["shop"], progressing(world)["status"]) == (set(), "False")


async def test_a_leaked_certificate_from_0_10_ends_although_it_was_renewed_since():
    world = await with_user(is_from_0_10=True, passwordGracePeriodSeconds=0)
    leaked = read(world)
    await turns(world, 2, seconds=11 * 86400)
    assert read(world).certificate != leaked.certificate
    delete_secret(world)
    await turns(world, 1)
    assert not leaked.opens(world)


@pytest.mark.parametrize("loss", ["restored data", "role by hand", "notes", "notes and certificate"])
async def test_nothing_brings_an_ended_secret_back(loss):
    world = await with_user(is_from_0_10=True)
    leaks, backups = [], []
    for _ in range(2):
        leaks.append(delete_secret(world))
        await turns(world, 1)
        backups.append(copy.deepcopy(vars(world.accounts)))
        await turns(world, 4, seconds=100)

    def overwrite(secret):
        del secret["metadata"]["annotations"]
        if loss == "notes and certificate":
            del secret["data"]["tls.crt"]

    for backup in backups:
        if loss == "restored data":
            vars(world.accounts).update(backup, revision=world.accounts.revision + 1)
        elif loss == "role by hand":
            world.accounts.change(auth.GrantRole("shop", "kvuser:shop"))
        else:
            world.kube.update(SECRETS, world.kube.find(SECRETS, NAMESPACE, "shop"), overwrite)
        await turns(world, 3, seconds=15)
        assert read(world).works(world)
        assert not any(leaked.opens(world) for leaked in leaks)


async def test_an_emptied_secret_is_rotated_like_a_deleted_one():
    world = await with_user()
    leaked = read(world)
    world.kube.update(SECRETS, world.kube.find(SECRETS, NAMESPACE, "shop"), lambda one: one.pop("data"))
    await turns(world, 1)
    assert (leaked.works(world), progressing(world)["status"]) == (True, "True")
    await turns(world, 4, seconds=100)
    assert (leaked.opens(world), read(world).works(world)) == (set(), True)
    assert "credentials of shop+next. A program that logs in as shop must" in user_condition(world)["message"]


@pytest.mark.parametrize("notes", [{"seed": "\ud800"}, {"keys": {"password": ["x"]}}, {"seed": 7}])
async def test_strange_notes_count_as_lost(notes):
    def overwrite(secret):
        annotations = secret["metadata"]["annotations"]
        annotations[ANNOTATION_NOTES] = json.dumps(json.loads(annotations[ANNOTATION_NOTES]) | notes)
        del secret["data"]["tls.crt"]

    world = await with_user()
    world.kube.update(SECRETS, world.kube.find(SECRETS, NAMESPACE, "shop"), overwrite)
    await turns(world, 4, seconds=100)
    assert (user_condition(world)["reason"], read(world).works(world)) == ("AllGood", True)


async def test_the_name_of_a_retired_user_stays_taken():
    world = await with_user(is_from_0_10=True, login="Certificate", passwordGracePeriodSeconds=0)
    leaked = delete_secret(world)
    await turns(world, 1)
    add_user(world, "twin", username="shop")
    await turns(world, 2)
    assert (user_condition(world, "twin")["reason"], leaked.opens(world)) == ("UsernameTaken", set())


@pytest.mark.parametrize("is_from_0_10", [False, True])
async def test_a_password_from_another_secret_stays_and_the_status_says_so(is_from_0_10):
    world = await with_user(is_from_0_10=is_from_0_10, **SOURCE)
    leaked = delete_secret(world)
    await turns(world, 4, seconds=100)
    assert "certificate" not in leaked.opens(world)
    assert (read(world).values["password"], read(world).works(world)) == ("first", True)
    assert world.accounts.accepts("shop", "first") != is_from_0_10
    for condition in (user_condition(world), progressing(world)):
        assert "doesn't end the password. To end it, change it in Secret vault" in condition["message"]


async def test_a_certificate_of_the_users_own_stays_and_the_status_says_so():
    world = await with_user(passwordGracePeriodSeconds=0)
    delete_secret(world)
    await turns(world, 1)
    edit(world, certificateSecretRef={"name": "vault"})
    await turns(world, 2)
    assert (read(world).certificate, read(world).works(world)) == ("shop", True)
    leaked = delete_secret(world)
    await turns(world, 2)
    assert (leaked.opens(world), user_condition(world)["reason"]) == ({"certificate"}, "AllGood")
    assert "can't end a certificate from Secret vault" in progressing(world)["message"]


async def test_an_open_cluster_ends_nothing_and_the_status_says_so():
    world = await settled(1)
    add_user(world)
    await turns(world, 2)
    delete_secret(world)
    await turns(world, 2)
    assert "old credentials still work" in progressing(world)["message"]


async def test_a_new_password_in_another_secret_changes_the_secret_once():
    world = await with_user(**SOURCE)
    for password in ("second", "third", "fourth"):
        old = read(world)
        set_secret(world, "vault", {"password": password})
        await turns(world, 1, seconds=10)
        new = read(world)
        assert (new.values["password"], old.works(world)) == (password, True)
        for _ in range(4):
            await turns(world, 1, seconds=50)
            assert (read(world), new.works(world)) == (new, True)
        assert old.opens(world) == {"certificate"}
        assert "password alone doesn't end a certificate" in progressing(world)["message"]
        assert world.accounts.accepts("shop", password)


class Faults:
    """Fails the operator's nth write from now on, before or after it takes effect."""

    def __init__(self, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
        self.left = -1
        self._world = world
        monkeypatch.setattr(world, "_maybe_fail", lambda verb, is_after: verb == "member" and self._step())
        for method in ("write_secret", "patch"):
            monkeypatch.setattr(type(world.cache), method, self._failing(getattr(type(world.cache), method)))

    def _step(self, error: Exception | None = None) -> None:
        self.left -= 1
        if self.left == -1:
            raise error or MemberError("timed out")

    def _failing(self, call):
        async def failing(*arguments, **options):
            self._step(KubeUnavailableError("timed out", code=0))
            result = await call(*arguments, **options)
            self._step(KubeUnavailableError("timed out", code=0))
            return result

        return failing

    async def user_pass(self, step: int) -> bool:
        """Return whether the fault has happened. The operator then also loses its memory."""
        self.left = step
        await self._world.fill_cache()
        try:
            await self._world.users.run_pass(NAMESPACE, "shop")
        except KubeUnavailableError:
            pass
        has_failed, self.left = self.left < 0, -1
        if has_failed:
            self._world.restart_operator()
        return has_failed


@pytest.mark.parametrize("is_from_0_10", [False, True])
@pytest.mark.sample(2)
async def test_an_operator_that_dies_at_any_step_neither_locks_out_nor_leaks(is_from_0_10, monkeypatch):
    for step in itertools.count():
        world = await with_user(is_from_0_10=is_from_0_10)
        with monkeypatch.context() as patches:
            faults, has_failed = Faults(world, patches), False
            for _ in range(2):
                leaked = delete_secret(world)
                has_failed |= await faults.user_pass(step)
                assert leaked.works(world)
                if world.kube.find(SECRETS, NAMESPACE, "shop"):
                    assert (read(world).works(world), progressing(world)["status"]) == (True, "True")
                await turns(world, 1)
                new = read(world)
                assert (leaked.works(world), new.works(world)) == (True, True)
                world.now_s += 200
                has_failed |= await faults.user_pass(step)
                assert new.works(world)
                assert progressing(world)["status"] == "True" or not leaked.opens(world)
                await turns(world, 3, seconds=10)
                assert (read(world), leaked.opens(world)) == (new, set())
                assert (user_condition(world)["reason"], progressing(world)["status"]) == ("AllGood", "False")
        if not has_failed:
            break
    assert step > 8


@pytest.mark.parametrize("seed", range(6))
async def test_in_any_history_the_secret_works_and_a_finished_rotation_has_ended_all_before(seed):
    choose = random.Random(seed)
    world = await with_user(is_from_0_10=bool(seed % 2))
    leaks = []
    for _ in range(30):
        held, grace_s = read(world), kvuser(world)["spec"].get("passwordGracePeriodSeconds", 150)
        event = choose.choice(["deletion", "password", "grace", "restart", "time", "time"])
        if event == "deletion":
            leaks.append(delete_secret(world))
        elif event == "password":
            set_secret(world, "shop", {"password": f"{choose.getrandbits(64):x}"})
        elif event == "grace":
            edit(world, passwordGracePeriodSeconds=choose.choice([0, 150, 150]))
        elif event == "restart":
            world.restart_operator()
        elif event == "time":
            world.now_s += choose.choice([40, 200])
        await turns(world, 1)
        assert read(world).works(world)
        assert held.works(world) or (event in ("deletion", "password") and not grace_s)
        assert event in ("deletion", "password") or read(world) == held
        if progressing(world).get("status") == "False":
            assert not any(leaked.opens(world) for leaked in leaks)
