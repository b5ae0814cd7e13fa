"""Users, roles, and tokens that the client renews when they are outdated."""

import asyncio
import re
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
import pytest_asyncio
from kvclient import AuthenticationFailedError, Credentials, KvClientError, PermissionDeniedError, prefix
from kvclient.aio import Client
from kvnode.status import StatusCode
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

ROOT = Credentials("root", "root's password")
ALICE = Credentials("alice", "alice's password")


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    """A cluster of one member with authentication enabled. alice may use the keys under alice/."""
    with ClusterProcesses(tmp_path_factory.mktemp("guarded"), flags={"bcrypt-cost": "4"}) as cluster:
        asyncio.run(_guard(cluster.endpoints))
        yield cluster
        cluster.print_logs()


async def _guard(endpoints: list[str]) -> None:
    async with Client(endpoints) as client:
        for user in (ROOT, ALICE):
            await client.auth.add_user(user.user, user.password)
        await client.auth.add_role("root")
        await client.auth.grant_role("root", "root")
        await client.auth.add_role("alices")
        await client.auth.grant_permission("alices", "readwrite", prefix("alice/"))
        await client.auth.grant_role("alice", "alices")
        await client.auth.enable()


@pytest_asyncio.fixture
async def root(guarded: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(guarded.endpoints, credentials=ROOT) as client:
        yield client


@pytest_asyncio.fixture
async def alice(guarded: ClusterProcesses) -> AsyncIterator[Client]:
    async with Client(guarded.endpoints, credentials=ALICE) as client:
        yield client


async def outdate_tokens(root: Client) -> None:
    """Set the same passwords again, which ends the users' tokens.  A change of roles would not."""
    for user in (ALICE, ROOT):
        await root.auth.change_password(user.user, user.password)


async def test_a_user_can_only_do_what_its_roles_allow(alice: Client) -> None:
    await alice.put("alice/k", "v")
    with pytest.raises(PermissionDeniedError, match="etcdserver: permission denied"):
        await alice.put("bob/k", "v")
    with pytest.raises(PermissionDeniedError):
        await alice.auth.add_user("mallory", "x")


async def test_a_watch_outlives_a_new_password_only_if_its_client_has_it(root: Client, alice: Client) -> None:
    async with alice.watch_batches("alice/watched") as watch:
        await outdate_tokens(root)
        await root.put("alice/watched", "seen")
        assert (await anext(watch)).events[0].kv.value == b"seen"
        try:
            await root.auth.change_password("alice", "another")
            await root.put("alice/watched", "secret")
            with pytest.raises(AuthenticationFailedError):
                await anext(watch)
        finally:
            await outdate_tokens(root)


def refuse_the_next_login(client: Client) -> Callable[[], bool]:
    """Return a function that says whether the login was refused."""
    tokens = client._connections.tokens
    authenticate = tokens.authenticate

    async def refuse_once(request: object) -> None:
        tokens.authenticate = authenticate
        raise KvClientError("etcdserver: too many requests", code=StatusCode.RESOURCE_EXHAUSTED)

    tokens.authenticate = refuse_once
    return lambda: tokens.authenticate is authenticate


async def test_a_watch_outlives_a_member_that_is_too_busy_for_its_login(root: Client, alice: Client) -> None:
    async with alice.watch_batches("alice/busy") as watch:
        has_refused = refuse_the_next_login(alice)
        await outdate_tokens(root)
        await root.put("alice/busy", "seen")
        assert (await anext(watch)).events[0].kv.value == b"seen"
    assert has_refused()


async def test_a_wrong_password_fails_the_first_call(guarded: ClusterProcesses) -> None:
    async with Client(guarded.endpoints, credentials=Credentials("alice", "wrong")) as client:
        with pytest.raises(AuthenticationFailedError, match="invalid user ID or password"):
            await client.get("alice/k")


async def test_without_a_user_writes_are_refused(guarded: ClusterProcesses) -> None:
    async with Client(guarded.endpoints) as client:
        with pytest.raises(KvClientError, match="etcdserver: user name is empty"):
            await client.put("alice/k", "v")


async def test_calls_get_a_new_token_when_theirs_is_outdated(root: Client, alice: Client) -> None:
    await alice.put("alice/k", "1")
    await outdate_tokens(root)
    await alice.put("alice/k", "2")
    await outdate_tokens(root)
    pair = await alice.get("alice/k")
    assert pair is not None
    assert pair.value == b"2"


async def test_many_calls_at_once_share_one_new_token(
    guarded: ClusterProcesses, root: Client, alice: Client
) -> None:
    def logins() -> float:
        """Return how many logins the member has answered."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"{guarded.endpoints[0]}/metrics") as page:
            counts = re.findall(
                r'^grpc_server_handled_total{.*"Authenticate".*} (.+)', page.read().decode(), re.M
            )
        return sum(map(float, counts))

    await alice.put("alice/k", "v")
    await outdate_tokens(root)
    before = logins()
    await asyncio.gather(*(alice.put(f"alice/{number}", "v") for number in range(20)))
    assert logins() == before + 1


async def test_a_watch_gets_a_new_token_when_its_own_is_outdated(root: Client, alice: Client) -> None:
    await alice.put("alice/k", "1")
    await outdate_tokens(root)
    async with alice.watch_batches(prefix("alice/")) as watcher:
        await alice.put("alice/k", "2")
        batch = await anext(watcher)
    assert batch.events[0].kv.value == b"2"


async def test_a_watch_without_permission_is_refused(alice: Client) -> None:
    with pytest.raises(KvClientError, match="permission denied"):
        async with alice.watch_batches("bob/k"):
            pass


async def test_a_renewal_of_a_lease_gets_a_new_token(root: Client, alice: Client) -> None:
    lease_id = (await alice.lease.grant(60)).ID
    await outdate_tokens(root)
    assert (await alice.lease.keep_alive_once(lease_id)).TTL == 60


async def test_a_lease_outlives_a_member_that_is_too_busy_for_its_login(root: Client, alice: Client) -> None:
    lease_id = (await alice.lease.grant(60)).ID
    has_refused = refuse_the_next_login(alice)
    await outdate_tokens(root)
    assert (await alice.lease.keep_alive_once(lease_id)).TTL == 60
    assert has_refused()


async def test_a_login_that_hangs_does_not_delay_the_loss_of_a_lease(root: Client, alice: Client) -> None:
    lease_id = (await alice.lease.grant(60)).ID
    alice._connections.tokens.authenticate = lambda _: asyncio.Future()
    await outdate_tokens(root)
    with pytest.raises(KvClientError):
        await asyncio.wait_for(anext(alice.lease.keep_alive(lease_id, ttl_s=1)), DEADLINE_S)


async def test_a_snapshot_gets_a_new_token(root: Client) -> None:
    await root.get("k")
    async with Client(root.endpoints, credentials=ROOT) as other:
        await outdate_tokens(other)
    chunks = [chunk async for chunk in root.maintenance.snapshot()]
    assert chunks[-1].is_digest


async def test_users_and_roles_are_listed_with_their_permissions(root: Client) -> None:
    assert list((await root.auth.users()).users) == ["alice", "root"]
    assert list((await root.auth.roles()).roles) == ["alices", "root"]
    assert list((await root.auth.user("alice")).roles) == ["alices"]
    (permission,) = (await root.auth.role("alices")).perm
    assert (permission.key, permission.range_end) == (b"alice/", b"alice0")
    assert (await root.auth.status()).enabled


async def test_a_new_password_replaces_the_old_one(root: Client) -> None:
    await root.auth.add_user("carol", "old")
    try:
        await root.auth.change_password("carol", "new")
        assert await root.auth.authenticate("carol", "new")
        with pytest.raises(AuthenticationFailedError):
            await root.auth.authenticate("carol", "old")
    finally:
        await root.auth.delete_user("carol")


async def test_credentials_are_ignored_while_authentication_is_off(tmp_path: Path) -> None:
    with ClusterProcesses(tmp_path, flags={"bcrypt-cost": "4"}) as cluster:
        async with Client(cluster.endpoints, credentials=ROOT) as client:
            await client.put("k", "v")
            # They are used as soon as it is enabled.
            await _guard(cluster.endpoints)
            await client.put("k", "v")


def test_the_repr_of_credentials_has_no_password() -> None:
    assert re.search("password", repr(ROOT)) is None
