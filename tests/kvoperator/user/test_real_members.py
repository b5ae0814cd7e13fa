"""The operator's passes in the simulated Kubernetes, with the users and roles of a real member."""

import asyncio
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient.errors import AuthenticationFailedError, PermissionDeniedError, QuotaExceededError
from kvclient.tokens import Credentials
from kvnode.pb.follow_pb2 import FollowRequest
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.kube import USERS
from kvoperator.clients.member import MemberClient
from kvtest.operator.accounts import add_user, read_secret, set_secret, user_condition
from kvtest.operator.mistakes import turns
from kvtest.operator.world import NAMESPACE, World
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S


class RealWorld(World):
    def __init__(self, endpoint: str, cluster_id: int) -> None:
        super().__init__(1, replicas=1, spec={"auth": {"managed": True}})
        self.endpoint = endpoint
        self._ids = iter([1, cluster_id])  # the first member and its cluster

    def open_accounts(self, credentials: Credentials | None) -> AbstractAsyncContextManager[AccountsApi]:
        return MemberClient().accounts([self.endpoint], credentials)

    async def admits(self, credentials: Credentials | None) -> bool:
        return not (await MemberClient(None, credentials).observe({0: self.endpoint})).problem


@pytest.fixture
def endpoint(tmp_path: Path) -> Iterator[str]:
    with ClusterProcesses(tmp_path, flags={"bcrypt-cost": "4"}) as processes:
        yield processes.endpoints[0]


@pytest.mark.slow
async def test_quotas_are_enforced_shown_and_removed(endpoint: str) -> None:
    async with Client([endpoint], timeout_s=DEADLINE_S) as anybody:
        world = RealWorld(endpoint, (await anybody.auth.status()).header.cluster_id)
        await anybody.quotas.set(b"/by-hand\xff/", max_keys=7)
    world.change_spec({"quotas": [{"prefix": "/*/", "maxKeys": 1}]})
    add_user(world, quotas=[{"prefix": "/shop/", "maxBytes": "1Ki"}])
    await world.settle()
    await turns(world, 3)
    assert user_condition(world)["reason"] == "AllGood"
    login = Credentials("root", read_secret(world, "demo-root")["password"])
    async with Client([endpoint], credentials=login, timeout_s=DEADLINE_S) as root:
        while (await root.quotas.usage()).is_counting:
            await asyncio.sleep(0.05)
        with pytest.raises(QuotaExceededError, match="1024"):
            await root.put("/shop/a", bytes(2000))
        for key in ("/shop/a", "/secret/a"):
            await root.put(key, "1")
        with pytest.raises(QuotaExceededError):
            await root.put("/shop/b", "1")
        await turns(world, 3, seconds=30)
        for ready in (user_condition(world), world.condition("Ready")):
            assert (ready["status"], ready["reason"]) == ("True", "PrefixFull")
            assert "secret" not in ready["message"]
        world.change_spec({"quotas": []})
        world.kube.mark_deleted(USERS, next(world.kube.all(USERS, NAMESPACE)))
        world.restart_operator()
        await turns(world, 3)
        assert [rule.max_keys for rule in (await root.quotas.list()).rules] == [7]


@pytest.mark.slow
@pytest.mark.parametrize("has_variables", [False, pytest.param(True, id="with-envFrom")])
@pytest.mark.costly
async def test_an_application_without_tls_lives_through_new_passwords(
    endpoint: str, has_variables: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Client([endpoint], timeout_s=DEADLINE_S) as anybody:
        world = RealWorld(endpoint, (await anybody.auth.status()).header.cluster_id)
    add_user(world)
    await world.settle()
    await turns(world, 2)
    assert user_condition(world)["reason"] == "AllGood"

    def mount(secret: dict[str, str]) -> None:
        for key, value in {**secret, "endpoints": endpoint}.items():
            (tmp_path / key).write_text(value)

    first = read_secret(world, "shop")
    mount(first)
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    if has_variables:
        monkeypatch.setenv("ETCDCTL_USER", first["ETCDCTL_USER"])
    async with Client.from_env(timeout_s=DEADLINE_S) as application:
        with pytest.raises(PermissionDeniedError):
            await application.put("/other", "1")
        set_secret(world, "shop", {"password": "new"})
        set_secret(world, "demo-root", {"password": "new root"})
        versions = [first] * 3
        for _ in range(10):
            await asyncio.gather(turns(world, 1, seconds=30), application.put("/shop/a", "1"))
            await application.put("/shop/a", "2")
            versions.append(read_secret(world, "shop"))
            mount(versions[-4])  # 90 seconds late
        with pytest.raises(AuthenticationFailedError):
            await application.auth.authenticate("shop", first["password"])
        await application.auth.authenticate("shop", "new")

    async with Client([endpoint], credentials=Credentials("root", "new root"), timeout_s=DEADLINE_S) as root:
        revision = (await root.auth.status()).authRevision
        world.restart_operator()
        await turns(world, 2)
        assert (await root.auth.status()).authRevision == revision
        world.kube.mark_deleted(USERS, next(world.kube.all(USERS, NAMESPACE)))
        await turns(world, 1)
        assert (list((await root.auth.users()).users), list((await root.auth.roles()).roles)) == (
            ["root"],
            [],
        )


@pytest.mark.slow
async def test_logins_end_while_the_clusters_spec_is_invalid(endpoint: str) -> None:
    async with Client([endpoint], timeout_s=DEADLINE_S) as anybody:
        world = RealWorld(endpoint, (await anybody.auth.status()).header.cluster_id)
    names = ("deleted", "again", "narrowed", "stays")
    for name in names:
        add_user(world, name, permissions=[{"prefix": "/", "access": "ReadWrite"}])
    await world.settle()
    await turns(world, 3)
    logins = {name: Credentials(name, read_secret(world, name)["password"]) for name in names}

    async def write(name: str) -> None:
        async with Client([endpoint], credentials=logins[name], timeout_s=DEADLINE_S) as client:
            await client.put("/key", name)

    world.change_spec({"config": {"quota": "1Ti"}})
    for name in ("deleted", "again"):
        world.kube.remove(USERS, world.kube.find(USERS, NAMESPACE, name))
    add_user(world, "again")
    narrowed = world.kube.find(USERS, NAMESPACE, "narrowed")
    world.kube.update(USERS, narrowed, lambda user: user["spec"]["permissions"][0].update(access="Read"))
    await turns(world, 3, seconds=5)
    assert world.condition("Ready")["reason"] == "SpecInvalid"
    await write("stays")
    for name in ("deleted", "again"):
        with pytest.raises(AuthenticationFailedError):
            await write(name)
    with pytest.raises(PermissionDeniedError):
        await write("narrowed")


@pytest.mark.slow
async def test_a_fenced_member_takes_the_permission_that_it_cant_narrow(endpoint: str) -> None:
    async with Client([endpoint], timeout_s=DEADLINE_S) as anybody:
        world = RealWorld(endpoint, (await anybody.auth.status()).header.cluster_id)
    add_user(world)
    await world.settle()
    await turns(world, 3)
    login = Credentials("root", read_secret(world, "demo-root")["password"])
    async with Client([endpoint], credentials=login, timeout_s=DEADLINE_S) as root:
        assert (await root.auth.role("kvuser:shop")).perm
        await control.step(root, FollowRequest(step=FollowRequest.STOP_WRITES, switch_id=1))
        user = world.kube.find(USERS, NAMESPACE, "shop")
        world.kube.update(USERS, user, lambda one: one["spec"]["permissions"][0].update(prefix="/shop/a/"))
        await turns(world, 1)
        assert not (await root.auth.role("kvuser:shop")).perm
