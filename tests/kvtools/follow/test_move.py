"""A move from etcd or from another kvcluster, when all goes well."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvclient.errors import CompactedError, KvClientError, LeaseNotFoundError
from kvclient.keys import everything, prefix
from kvclient.tls import TlsConfig
from kvclient.tokens import Credentials
from kvclient.txn import op_delete, op_put
from kvnode.pb.follow_pb2 import FollowRequest, FollowState
from kvtest.certificates import TestAuthority
from kvtest.following import FollowerProcess, caught_up, contents, eventually, following, last_steps
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

Start = Callable[..., ClusterProcesses]
Connect = Callable[..., Client]

pytestmark = [pytest.mark.outside, pytest.mark.slow]
SOURCES = ["etcd", "kvnode", pytest.param("etcd37", marks=pytest.mark.nightly)]


async def write_history(client: Client) -> int:
    """Write some of everything. Return the compaction mark."""
    lease = (await client.lease.grant(600)).ID
    await client.lease.grant(700)
    for number in range(3):
        await client.put("often", str(number))
    await client.put("large", b"x" * 1_000_000)
    await client.put("leased", "1", lease_id=lease)
    await client.put("deleted", "1")
    mark = (await client.delete("deleted")).header.revision
    await client.compact(mark)
    await client.txn([], [op_put("a", "1"), op_delete("often"), op_put("b", "")])
    await client.put("often", "again")
    return mark


@pytest.mark.parametrize("kind", SOURCES)
async def test_clients_move_over_and_notice_no_switch(start: Start, connect: Connect, kind: str) -> None:
    old, new = start(kind), start(size=3 if kind == "etcd" else 1)
    source, target = connect(old), connect(new)
    mark = await write_history(source)
    members = [connect(member) for member in new]

    async with following(connect(old), connect(new)) as follower:
        assert await contents(target) == await contents(source)
        for revision in range(mark, mark + 3):
            ours, theirs = [await one.range(everything(), revision=revision) for one in (target, source)]
            assert ours.kvs == theirs.kvs

        # Each side sees at once what was written on the other.
        for member in members:
            revision = (await member.put("mine", "1")).header.revision
            assert (await member.get("mine", is_serializable=True)).mod_revision == revision
            assert (await source.get("mine")).mod_revision == revision
            revision = (await source.put("theirs", "1")).header.revision
            assert (await member.get("theirs")).mod_revision == revision
        assert len((await target.put("large", b"y" * 1_000_000, prev_kv=True)).prev_kv.value) == 1_000_000
        with pytest.raises(LeaseNotFoundError):
            await target.put("key", "value", lease_id=12345)
        with pytest.raises(KvClientError, match="follows another one; make the change there"):
            await target.auth.add_role("new")
        await target.compact(revision)
        with pytest.raises(CompactedError):
            await target.get("mine", revision=revision - 1)
        lease = (await target.lease.grant(300)).ID
        assert (await target.lease.keep_alive_once(lease)).TTL == 300
        assert (await source.lease.time_to_live(lease)).grantedTTL == 300
        assert "kvnode_following 1" in new[0].http_get("/metrics")[1]

        written: list[int] = []
        is_done = False

        async def write(client: Client) -> None:
            while not is_done:
                written.append((await client.put("count", "", lease_id=lease)).header.revision)
                await client.lease.keep_alive_once(lease)
                assert (await client.get("count")).mod_revision >= written[0]
                await asyncio.sleep(0.01)

        async with target.watch("count") as watcher:
            writers = asyncio.gather(*map(write, members))
            state = await control.switch(target)
            await target.put("after", "1")
            is_done = True
            await writers
            seen: list[int] = []
            while len(seen) < len(written):
                seen += [event.kv.mod_revision for event in (await anext(watcher)).events]
        assert seen == sorted(written)
        assert await follower == state

    assert (await source.range("any")).header.revision == state.switched_revision
    with pytest.raises(KvClientError, match="was switched to" if kind == "kvnode" else "corrupt cluster"):
        await source.put("late", "1")
    assert (await contents(target))["leases"] == (await contents(source))["leases"]
    assert await control.switch(target) == state


async def test_only_the_source_lets_leases_expire_until_the_switch(start: Start, connect: Connect) -> None:
    old, new = start("etcd"), start(election_timeout="1000")
    source, target = connect(old), connect(new)
    async with following(connect(old), connect(new), passes_on=False):
        kept = (await source.lease.grant(3600)).ID
        await source.put("kept", "1", lease_id=kept)
        await caught_up(source, target)
        await source.lease.revoke(kept)
        await eventually(lambda: _has_no_leases(target), "the revoked lease is gone")
        # The lease may expire at the source at any time from here on, so stop that and the follower.
        while True:
            short = (await source.lease.grant(2)).ID
            try:
                await source.put("short", "1", lease_id=short)
            except LeaseNotFoundError:
                continue
            break
        await caught_up(source, target)
    await last_steps(target)  # the lease's end may be on its way
    before = await contents(target)
    await asyncio.sleep(4)  # twice the TTL
    assert await contents(target) == before

    await control.force_switch(target)
    await eventually(lambda: _has_no_leases(target), "the lease expires after the switch")
    assert await target.get("short") is None


async def _has_no_leases(client: Client) -> bool:
    return not (await client.lease.list()).leases


@pytest.mark.parametrize("kind", SOURCES)
async def test_users_are_copied_and_writes_wait_for_the_switch(
    start: Start, connect: Connect, kind: str
) -> None:
    old, new = start(kind, bcrypt_cost="4"), start()
    root = Credentials("root", "secret")
    source, target = connect(old, credentials=root), connect(new, credentials=root)
    await source.auth.add_user("root", "secret")
    await source.auth.grant_role("root", "root")
    await source.auth.add_user("ann", "first")
    await source.auth.add_role("app")
    await source.auth.grant_role("ann", "app")
    await source.auth.grant_permission("app", "readwrite", prefix("app/"))
    await source.auth.enable()

    async with following(connect(old, credentials=root), connect(new, credentials=root)):
        await source.put("app/key", "1")
        assert (await connect(new, credentials=Credentials("ann", "first")).get("app/key")).value == b"1"
        with pytest.raises(KvClientError, match="user name is empty"):
            await connect(new).put("app/key", "2")
        await source.auth.change_password("ann", "second")
        ann = connect(new, credentials=Credentials("ann", "second"))
        await eventually(lambda: ann.get("app/key"), "the new password works")

        async def write() -> int:
            while True:
                try:
                    return (await ann.put("app/key", "3")).header.revision
                except KvClientError as error:  # on a slow machine
                    assert "takes writes only after `kvctl migrate switch`" in error.text  # noqa: PT017

        writing = asyncio.create_task(write())
        state = await control.switch(target)
        assert await writing == state.switched_revision + 1
    assert (await source.get("app/key")).value == b"1"
    with pytest.raises(KvClientError, match="permission denied"):
        await ann.put("other", "1")


async def test_users_protect_the_fill_and_the_follower_logs_in_despite_its_certificate(
    start: Start, connect: Connect, tmp_path: Path
) -> None:
    files = TestAuthority(tmp_path / "pki").issue("no user")
    tls = TlsConfig(ca_file=files.ca_file, cert_file=files.cert_file, key_file=files.key_file)
    root = Credentials("root", "secret")
    old, new = start("etcd", bcrypt_cost="4"), start(tls=files)
    source, stranger = connect(old, credentials=root), connect(new, tls=tls)
    await source.put("key", "1")
    await source.auth.add_user("root", "secret")
    await source.auth.grant_role("root", "root")
    await source.auth.enable()
    was_protected = []

    class Watched(Client):
        async def call(self, method, request, **options):  # type: ignore[no-untyped-def]
            if isinstance(request, FollowRequest) and request.step == FollowRequest.FILL:
                was_protected.append((await control.status(stranger)).is_auth_enabled)
            return await super().call(method, request, **options)

    async with (
        Watched(new.endpoints, tls=tls, credentials=root, timeout_s=DEADLINE_S) as target,
        following(connect(old, credentials=root), target),
    ):
        assert set(was_protected) == {True}
        assert (await target.get("key")).value == b"1"
        with pytest.raises(KvClientError, match="user name not found"):
            await control.force_switch(stranger)


@pytest.mark.parametrize("count", [5000, pytest.param(50_000, marks=pytest.mark.nightly)])
async def test_a_revision_that_deletes_many_keys_shows_whole(
    start: Start, connect: Connect, count: int
) -> None:
    # etcd gives a request 5 s and two election timeouts.
    patience = {"election_timeout": "10000"} if count > 5000 else {}
    old, new = start("etcd", max_txn_ops="1000", **patience), start()
    source, target = connect(old), connect(new)

    async def write() -> None:
        for first in range(0, count, 1000):
            await source.txn([], [op_put(f"many/{number:0100}", "") for number in range(first, first + 1000)])

    await write()
    await source.delete(prefix("many/"))  # this one is in the snapshot
    await write()
    async with following(connect(old), connect(new)):
        deleting = asyncio.create_task(source.delete(prefix("many/")))
        while left := (await target.range(prefix("many/"), count_only=True, is_serializable=True)).count:
            assert left == count
            await asyncio.sleep(0.005)
        await deleting
        assert await contents(target) == await contents(source)


@pytest.mark.impatient
async def test_only_a_new_cluster_follows_and_it_can_wait_for_that(start: Start, connect: Connect) -> None:
    old, new = start(), start(wait_for_fill="true")
    source, target = connect(old), connect(new)
    for call in (target.put("key", "1"), target.lease.grant(60, timeout_s=1), target.lease.list(timeout_s=1)):
        with pytest.raises(KvClientError, match="has not finished its initial sync"):
            await call
    with pytest.raises(FollowError, match="follows no source"):
        await control.switch(target)
    with pytest.raises(FollowError, match="can't follow itself"):
        async with following(connect(old), connect(old)):
            pass
    await source.put("key", "1")
    with pytest.raises(FollowError, match="only a new cluster can follow, but this one is at revision 2"):
        async with following(connect(old), connect(old)):
            pass
    held = start("level-1")
    await connect(held).put("key", "1")
    with pytest.raises(FollowError, match="only a new cluster can follow"):
        await control.step(connect(held), FollowRequest(step=FollowRequest.ATTACH))
    assert "kvnode_cluster_feature_level 0" in held[0].http_get("/metrics")[1]

    async with following(connect(old), connect(new)):
        assert (await control.switch(target)).phase == FollowState.SWITCHED
    await target.put("key", "2")


async def test_a_follower_brings_its_own_new_password_to_the_copy(
    start: Start, connect: Connect, tmp_path: Path
) -> None:
    old, new = start("kvnode", bcrypt_cost="4"), start()
    first, second = Credentials("root", "first"), Credentials("root", "second")
    source = connect(old, credentials=first)
    await source.auth.add_user("root", "first")
    await source.auth.grant_role("root", "root")
    await source.auth.enable()
    async with following(connect(old, credentials=first), connect(new, credentials=first)):
        pass
    await source.auth.change_password("root", "second")
    source, target = connect(old, credentials=second), connect(new, credentials=second)
    await source.put("key", "later")
    flags = "--from-user=root:second", "--old-password=first"
    with FollowerProcess(old.endpoints, new.endpoints, tmp_path / "follower.log", *flags):
        await caught_up(source, target)
        assert (await target.get("key")).value == b"later"
