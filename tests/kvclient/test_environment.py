"""Clients that get everything from a mounted Secret, and follow its changes."""

import asyncio
import os
import shutil

import kvclient
import pytest
from kvclient import AuthenticationFailedError, Credentials, TlsConfig, prefix
from kvclient.aio import Client
from kvclient.environment import Access
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses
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


@pytest.fixture(scope="module")
def guarded(tmp_path_factory, authority):
    """A member with TLS and authentication, and the options of root's client."""
    files = authority.issue("root")
    tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)

    async def guard():
        async with Client(cluster.endpoints, tls=tls) as client:
            for name in ("root", "shop"):
                await client.auth.add_user(name, "first")
                await client.auth.add_role(name)
                await client.auth.grant_role(name, name)
            await client.auth.grant_permission("shop", "readwrite", prefix("/shop/"))
            await client.auth.enable()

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
        await root.auth.change_password("shop", "not yet mounted")
        await client.put("/shop/b", "2")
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
