"""Clients that get everything from a mounted Secret, and follow its changes."""

import asyncio
import os
import shutil
from contextlib import AsyncExitStack, suppress

import kvclient
import pytest
from kvclient import AuthenticationFailedError, Credentials, TlsConfig, prefix
from kvclient._services.follow import control
from kvclient._transport.environment import Access, client_from_env
from kvclient.aio import Client
from kvclient.errors import WatchCanceledError
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.following import following
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtools.ctl.session import Session


@pytest.fixture
def secret(tmp_path, monkeypatch):
    for name in list(os.environ):
        if name.startswith(("KVCTL_", "ETCDCTL_")):
            monkeypatch.delenv(name)
    folder = tmp_path / "secret"
    folder.mkdir()
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(folder))
    return folder


def fill(secret, **files):
    for name, text in files.items():
        (secret / name).write_text(text)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return TestAuthority(tmp_path_factory.mktemp("authority"))


async def add_users(client):
    for name in ("root", "shop"):
        await client.auth.add_user(name, "first")
        await client.auth.add_role(name)
        await client.auth.grant_role(name, name)
    await client.auth.grant_permission("shop", "readwrite", prefix("/shop/"))
    await client.auth.enable()


@pytest.fixture(scope="module")
def guarded(tmp_path_factory, authority):
    """A member with TLS and authentication, and the options of root's client."""
    files = authority.issue("root")
    tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)

    async def guard():
        async with Client(cluster.endpoints, tls=tls) as client:
            await add_users(client)

    with ClusterProcesses(
        tmp_path_factory.mktemp("guarded"), tls=files, flags={"bcrypt-cost": "4"}
    ) as cluster:
        asyncio.run(guard())
        yield {"endpoints": cluster.endpoints[0], "tls": tls}


def mount(secret, guarded, files):
    for name, path in {
        "ca.crt": files.ca_file,
        "tls.crt": files.cert_file,
        "tls.key": files.key_file,
    }.items():
        shutil.copy(path, secret / name)
    fill(secret, endpoints=guarded["endpoints"])


def test_the_client_and_kvctl_need_nothing_but_the_secret(secret, guarded, authority):
    mount(secret, guarded, authority.issue("shop"))
    with kvclient.Client.from_env() as client:
        client.put("/shop/a", "1")
    assert call_kvctl([], "get", "/shop/a").stdout == b"/shop/a\n1\n"
    assert b"permission denied" in call_kvctl([], "put", "/other", "1").stderr


async def test_a_running_client_reads_a_new_password(secret, guarded, authority):
    mount(secret, guarded, authority.issue("nobody"))
    async with Client(**guarded) as root, Client.from_env() as unknown:
        with pytest.raises(kvclient.PermissionDeniedError):
            await unknown.put("/shop/a", "0")
        await root.auth.change_password("shop", "second")
        fill(secret, username="shop\n", password="second\n")
        async with Client.from_env() as client:
            await client.put("/shop/a", "1")
            await root.auth.change_password("shop", "third")
            fill(secret, password="third")
            await client.put("/shop/a", "2")
        assert (await root.get("/shop/a")).value == b"2"


async def test_a_watch_continues_if_the_secret_does_not_name_the_stand_in_yet(secret, guarded, authority):
    mount(secret, guarded, authority.issue("nobody"))
    fill(secret, username="shop+next", password="of the last change")
    async with Client(**guarded) as root:
        await root.auth.add_user("shop+next", "of the last change")
        await root.auth.grant_role("shop+next", "shop")
        async with Client.from_env() as client, client.watch_batches("/shop/watched") as watch:
            fill(secret, username="shop", password="edited")
            await root.auth.change_password("shop+next", "edited")
            await root.put("/shop/watched", "seen")
            assert (await anext(watch)).events[0].kv.value == b"seen"


async def test_a_client_follows_the_secret_to_the_second_stand_in(secret, guarded, authority, monkeypatch):
    mount(secret, guarded, authority.issue("nobody"))
    monkeypatch.setenv("ETCDCTL_USER", "shop:from the pod's start")
    fill(secret, username="shop+next2", password="second turn")
    async with Client(**guarded) as root:
        await root.auth.add_user("shop+next2", "second turn")
        await root.auth.grant_role("shop+next2", "shop")
        async with Client.from_env() as client:
            await client.put("/shop/turn", "1")
            fill(secret, username="shop", password="fourth turn")
            await root.auth.change_password("shop+next2", "fourth turn")
            await client.put("/shop/turn", "2")


@pytest.mark.parametrize("has_password", [False, True])
async def test_a_running_client_follows_a_kvuser_that_is_created_again(
    secret, guarded, authority, has_password
):
    name = f"again-{has_password}"

    async def add(life):
        for user, password in ((name, life), (f"{name}+cert-{life}", None)):
            await root.auth.add_user(user, password)
            await root.auth.grant_role(user, "shop")

    def show(life):
        mount(secret, guarded, authority.issue(f"{name}+cert-{life}"))
        fill(secret, **({"username": name, "password": life} if has_password else {}))

    async def writes():
        with suppress(kvclient.PermissionDeniedError):
            return await client.put("/shop/again", "1")

    async with Client(**guarded) as root:
        await add("first")
        show("first")
        async with Client.from_env() as client:
            assert await writes()
            for user in name, f"{name}+cert-first":
                await root.auth.delete_user(user)
            await add("second")
            assert not await writes()
            show("second")
            async with asyncio.timeout(DEADLINE_S):
                while not await writes():
                    await asyncio.sleep(0.05)


@pytest.mark.parametrize("old", ["rotated", "rotated+cert-first"])
async def test_a_client_without_a_password_fails_no_call_in_a_rotation(secret, guarded, authority, old):
    new = f"{old}+cert-next"
    async with Client(**guarded) as root:
        for user in old, new:
            await root.auth.add_user(user, None)
            await root.auth.grant_role(user, "shop")
        mount(secret, guarded, authority.issue(old))
        async with Client.from_env() as client, client.watch_batches("/shop/rotated") as watch:
            await client.put("/shop/other", "1")
            first_stream = watch._stream
            mount(secret, guarded, authority.issue(new))
            async with asyncio.timeout(DEADLINE_S):  # the grace period
                while watch._stream is first_stream:
                    await asyncio.sleep(0.05)
            await root.auth.delete_user(old)
            await client.put("/shop/rotated", "2")
            assert (await anext(watch)).events[0].kv.value == b"2"


async def test_a_running_kvctl_reads_a_new_password(secret, guarded, authority):
    mount(secret, guarded, authority.issue("nobody"))
    fill(secret, username="shop", password="before")
    async with Client(**guarded) as root, Session().client() as client:
        await root.auth.change_password("shop", "before")
        await client.put("/shop/c", "1")
        await root.auth.change_password("shop", "after")
        fill(secret, password="after")
        await client.put("/shop/c", "2")


def test_the_certificate_does_not_hide_a_wrong_password_in_the_options(secret, guarded, authority):
    mount(secret, guarded, authority.issue("shop"))
    assert b"authentication failed" in call_kvctl([], "--user=root:wrong", "get", "/shop/a").stderr


async def test_the_certificate_serves_until_the_new_password_is_mounted(secret, guarded, authority):
    mount(secret, guarded, authority.issue("shop"))
    fill(secret, username="shop", password="mounted")
    async with Client(**guarded) as root, Client.from_env() as client:
        await root.auth.change_password("shop", "mounted")
        await client.put("/shop/b", "1")
        async with client.watch_batches("/shop/b") as watch:
            await root.auth.change_password("shop", "not yet mounted")
            await client.put("/shop/b", "2")
            assert (await anext(watch)).events[0].kv.value == b"2"
        assert (await root.get("/shop/b")).value == b"2"
    async with Client(**guarded, credentials=Credentials("shop", "wrong")) as client:
        with pytest.raises(AuthenticationFailedError):
            await client.get("/shop/b")


def test_a_running_client_moves_to_tls_when_the_secret_does(secret, guarded, authority):
    with ClusterProcesses(secret.parent) as plain:
        fill(secret, endpoints=plain.endpoints[0])
        client = kvclient.Client.from_env()
        client.put("/shop/moved", "plain")
    mount(secret, guarded, authority.issue("shop"))
    with client:
        assert client.get("/shop/moved") is None


@pytest.fixture
async def pair(tmp_path):
    """A cluster with users and an empty one, with different authorities: root's client, and what to mount."""
    async with AsyncExitStack() as stack:
        found = []
        for name in ("main", "standby"):
            (folder := tmp_path / name).mkdir()
            authority = TestAuthority(folder)
            files, flags = authority.issue("root"), {"bcrypt-cost": "4"}
            cluster = stack.enter_context(ClusterProcesses(folder, tls=files, flags=flags, token=name))
            tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
            root = await stack.enter_async_context(Client(cluster.endpoints, tls=tls, timeout_s=DEADLINE_S))
            found += root, ({"endpoints": cluster.endpoints[0]}, authority.issue("nobody"))
        await add_users(found[0])
        yield found


@pytest.mark.impatient
async def test_a_write_a_watch_and_a_lease_get_through_a_switch(secret, pair, monkeypatch):
    main, of_main, standby, of_standby = pair
    mount(secret, *of_main)
    fill(secret, username="shop", password="first")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", main.endpoints[0])  # as with envFrom
    async with (
        Client.from_env(timeout_s=DEADLINE_S) as writer,
        Client.from_env(timeout_s=DEADLINE_S) as idle,
        idle.watch_batches("/shop/a") as watch,
    ):
        lease = (await writer.lease.grant(600)).ID
        await writer.put("/shop/a", "before", lease_id=lease)
        await anext(watch)
        async with following(main, standby):
            await control.switch(standby)
        calls = asyncio.gather(writer.put("/shop/a", "after"), writer.lease.keep_alive_once(lease))
        await standby.auth.change_password("shop", "second")
        assert (await writer.get("/shop/a")).value == b"before"
        mount(secret, *of_standby)
        fill(secret, password="second")
        assert (await calls)[1].TTL == 600
        assert [event.kv.value for event in (await anext(watch)).events] == [b"after"]
        assert writer.endpoints == idle.endpoints == standby.endpoints


async def test_a_watch_ends_if_a_forced_switch_has_lost_what_it_delivered(secret, pair):
    main, of_main, standby, of_standby = pair
    mount(secret, *of_main)
    fill(secret, username="shop", password="first")
    async with following(main, standby):
        pass
    await control.force_switch(standby)
    async with Client.from_env(timeout_s=DEADLINE_S) as client, client.watch_batches("/shop/a") as watch:
        await client.put("/shop/a", "lost")
        await anext(watch)
        mount(secret, *of_standby)
        with pytest.raises(
            WatchCanceledError, match="taken over at revision 1, but this watch had reached 2"
        ):
            await anext(watch)
        assert await client.get("/shop/a") is None


def test_files_are_newer_than_variables_from_the_same_secret(secret, monkeypatch):
    fill(secret, endpoints="http://demo:2379", username="shop", password="new")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "https://demo:2379")
    monkeypatch.setenv("ETCDCTL_USER", "shop:old")
    monkeypatch.setenv("ETCDCTL_CACERT", str(secret / "ca.crt"))
    found = Access.from_variables().with_secret()
    assert (found.endpoints, found.tls()) == (["http://demo:2379"], None)
    assert found.credentials() == Credentials("shop", "new")
    monkeypatch.setenv("ETCDCTL_USER", "root:other")
    assert Access.from_variables().with_secret().credentials() == Credentials("root", "other")


def test_the_password_goes_to_no_other_cluster(secret):
    fill(secret, endpoints="http://demo:2379", username="shop", password="private")
    assert Access(endpoints=["other:2379"]).with_secret().credentials() is None


def test_what_is_missing_is_named(secret, monkeypatch):
    with pytest.raises(ValueError, match=f"found no endpoints: mount the Secret of a KVUser at {secret}"):
        kvclient.Client.from_env()
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(secret / "typo"))
    assert b"typo, which is not a folder" in call_kvctl([], "get", "a").stderr


def test_client_from_env_needs_no_prefix(secret):
    fill(secret, endpoints="http://127.0.0.1:1")
    assert client_from_env(Client, timeout_s=1).endpoints == ["http://127.0.0.1:1"]
