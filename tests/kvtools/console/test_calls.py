"""The console's calls, without a browser, on kvnode and on etcd."""

import asyncio
import os
import random
import socket
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, suppress
from unittest.mock import ANY

import pytest
from kvclient._services.client import Client
from kvclient._transport.connection import ConnectionOptions
from kvclient.aio import Lock
from kvclient.errors import NoSpaceError, PermissionDeniedError
from kvclient.keys import KeyRange, everything, prefix
from kvclient.tokens import Credentials
from kvclient.txn import op_put
from kvnode import __version__
from kvtest.console import running_console
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S, until
from kvtools.console import access, edits, exports, leases, records, scans, tree
from kvtools.console import store as store_module
from kvtools.console.members import Members, health
from kvtools.console.messages import Answers, Json, RefusedError, from_wire
from kvtools.console.permissions import learn_permissions
from kvtools.console.store import Store, merged

PATIENT = {"timeout_s": DEADLINE_S, "dial_timeout_s": DEADLINE_S}


@pytest.fixture(scope="module")
def cluster(new_cluster: Callable[..., ClusterProcesses]) -> Iterator[ClusterProcesses]:
    with new_cluster() as members:
        yield members


@pytest.fixture
async def store(cluster: ClusterProcesses) -> AsyncIterator[Store]:
    async with Client(cluster.endpoints, **PATIENT) as client:
        await client.delete(everything())
        yield Store(client)


async def last(answers: Answers) -> Json:
    return [answer async for answer in answers][-1]


async def put_all(client: Client, values: dict[bytes, bytes]) -> None:
    puts = [op_put(key, value) for key, value in values.items()]
    for first in range(0, len(puts), 128):
        await client.txn(success=puts[first : first + 128])


async def listed(store: Store, folder: bytes, limit: int = 100) -> list[tuple[bytes, bool, int]]:
    """Return all pages of a folder."""
    rows, counts, start = [], {}, ""
    while start is not None:
        async for answer in tree.folder(store, folder, from_wire(start), limit):
            rows += answer.get("rows", [])
            start = answer.get("next", start)
            counts.update(answer.get("counts", []))
    return [(from_wire(row["key"]), row["is_folder"], row["count"] or counts[row["key"]]) for row in rows]


async def test_listings_and_scans_miss_no_key_of_any_shape(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    # With these limits, a few keys take all the paths that a million take.
    monkeypatch.setattr(store_module, "_WIDE_KEYS", 3)
    monkeypatch.setattr(store_module, "_PAGE_VALUES", 7)
    monkeypatch.setattr(tree, "_PAGE_KEYS", 4)
    seed = random.randrange(2**32)
    print("seed", seed)
    chance = random.Random(seed)
    keys = sorted({bytes(chance.choices(b"//0a\x00\xff", k=chance.randint(1, 5))) for _ in range(150)})
    await put_all(store.client, dict.fromkeys(keys, b"value"))
    parts = [prefix("/"), KeyRange(b"/a", b"0/a"), KeyRange(keys[-20]), KeyRange(b"\xffa", b"\x00")]
    for readable in (store.readable, merged(parts)):
        store.readable = readable
        allowed = keys
        if len(readable) > 1:
            allowed = [key for key in keys if b"/" <= key < b"0/a" or key == keys[-20] or key >= b"\xffa"]
        assert [record.key async for page in store.pages(b"", keys_only=False) for record in page] == allowed
        for folder in (b"", b"/", b"\xff/"):
            entries = Counter(tree.child_of(folder, key) for key in allowed if key.startswith(folder))
            assert await listed(store, folder, 9) == [(*entry, count) for entry, count in entries.items()]
        for limit in (2, 1000):
            assert await last(tree.folder(store, b"", limit=limit)) == {"total": len(allowed)}


async def test_a_listing_does_not_count_the_rest_of_the_folder_at_each_step(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The count in an answer is the number of keys that etcd has walked for it."""
    monkeypatch.setattr(store_module, "_WIDE_KEYS", 4)
    monkeypatch.setattr(tree, "_PAGE_KEYS", 4)
    names = [uuid.uuid5(uuid.NAMESPACE_OID, str(number)) for number in range(60)]
    await put_all(store.client, {f"/{name}/{each}".encode(): b"" for name in names for each in range(8)})
    counts, real = [], Client.range

    async def counting(*arguments: object, **options: object) -> object:
        counts.append((page := await real(*arguments, **options)).count)
        return page

    monkeypatch.setattr(Client, "range", counting)
    assert sum([len(rows) async for rows in tree.children(store, b"/")]) == 60
    assert sum(counts) < 10 * 480
    assert len(counts) < 5 * 60


async def test_the_tree_outlasts_answers_that_are_too_large(store: Store, cluster: ClusterProcesses) -> None:
    keys = [b"long/%d" % number + bytes(30_000) for number in range(4)]
    await put_all(store.client, dict.fromkeys(keys, b""))
    small = ConnectionOptions(max_receive_bytes=100_000, dial_timeout_s=DEADLINE_S)
    async with Client(cluster.endpoints, timeout_s=DEADLINE_S, connecting=small) as client:
        assert [key for key, *_ in await listed(Store(client), b"long/")] == keys
        async with asyncio.timeout(DEADLINE_S), aclosing(tree.changes(Store(client))) as changes:
            await anext(changes)
            await store.client.delete(prefix("long/"))
            assert (await anext(changes))["has_gap"]
            await store.client.put("later", "")
            assert [each["key"] for each in (await anext(changes))["changes"]] == ["later"]


async def test_a_search_goes_on_where_it_has_stopped_and_spares_secrets(store: Store) -> None:
    values = {b"k/%03d" % number: "Straße".encode() for number in range(230)}
    await put_all(store.client, values | {b"/registry/secrets/a/b": "Straße".encode()})
    first = await last(scans.search(store, b"", b"STRASSE", in_values=True))
    second = await last(scans.search(store, b"", b"STRASSE", in_values=True, start=from_wire(first["next"])))
    assert first["keys"] + second["keys"] == [key.decode() for key in values]
    assert "next" not in second
    assert (await last(scans.search(store, b"", b"strasse")))["keys"] == []
    await put_all(store.client, {b"\xfe": b"", b"\xff": b""})
    assert (await last(scans.search(store, b"", b"\xff")))["keys"] == ["\xff"]


async def test_the_bytes_of_a_secret_must_be_asked_for(store: Store) -> None:
    key = b"/registry/secrets/a/b"
    revision = (await store.client.put(key, "hidden")).header.revision
    assert await last(records.raw(store, key, revision)) == {"is_masked": True}
    assert (await last(records.raw(store, key, revision, reveals=True)))["base64"] == "aGlkZGVu"


async def test_usage_reads_more_than_fits_into_one_answer(store: Store, cluster: ClusterProcesses) -> None:
    await put_all(store.client, {b"/top/a%02d" % number: b"x" for number in range(40)})
    for number in range(6):
        await store.client.put(f"/top/big/{number}", bytes(300_000 + number))
    small = ConnectionOptions(max_receive_bytes=1 << 20, dial_timeout_s=DEADLINE_S)
    async with Client(cluster.endpoints, timeout_s=DEADLINE_S, connecting=small) as client:
        usage = await last(scans.usage(Store(client), b""))
    assert (usage["key"], usage["scanned"], usage["size"]) == ("/top/", 46, 40 * 9 + 1_800_075)
    assert usage["entries"][0] == {
        "key": "/top/big/",
        "is_folder": True,
        "size": 1_800_075,
        "keys": 6,
        "writes": 6,
    }
    assert (len(usage["entries"]), usage["largest"][0]["key"]) == (30, "/top/big/5")


async def test_history_is_paged_and_ends_at_a_compaction(store: Store, has_times: bool) -> None:
    revisions = []
    for number in range(30):
        revisions.append((await store.client.put("key", str(number))).header.revision)
        await store.client.put("other", "")
    page = await last(records.history(store, b"key"))
    assert ([each["revision"] for each in page["versions"]], page["end"]) == (revisions[:4:-1], "more")
    time_s = (await store.client.history.time_of(revisions[-1])).timestamp() if has_times else None
    assert page["versions"][0].get("time_s") == time_s
    assert (await last(records.history(store, b"key", revisions[5])))["end"] == "created"

    await store.client.compact(revisions[-2] + 1)
    page = await last(records.history(store, b"key"))
    assert ([each["version"] for each in page["versions"]], page["end"]) == ([30, 29], "compacted")
    assert (await last(records.difference(store, b"key", *revisions[-2:])))["lines"] == ["-28", "+29"]
    await store.client.compact(revisions[-1] + 1)
    assert (await last(records.value(store, b"key", revisions[-1])))["text"] == "29"


async def test_a_write_needs_the_state_that_the_user_saw(store: Store) -> None:
    created = (await last(edits.put(store, b"key", "one", 0)))["revision"]
    assert (await last(edits.put(store, b"key", "two", 0)))["conflict"]["revision"] == created
    await store.client.put("key", "three")
    assert await last(edits.delete(store, b"key", False, created)) == {"deleted": None}
    await store.client.delete("key")
    assert (await last(edits.put(store, b"key", "four", created)))["conflict"]["revision"] == 0
    with pytest.raises(RefusedError, match="pairs of hexadecimal digits"):
        await last(edits.put(store, b"key", "abc", 0, is_hex=True))
    with pytest.raises(RefusedError, match="must not be empty"):
        await last(edits.delete(store, b"", True, created))


async def test_a_copy_or_rename_keeps_bytes_and_lease_and_replaces_nothing(store: Store) -> None:
    lease_id = (await store.client.lease.grant(3600)).ID
    revision = (await store.client.put("a", b"\xff\r\n", lease_id=lease_id)).header.revision
    await last(edits.copy(store, b"a", revision, b"b"))
    for seen, target, reason in (
        (revision, b"b", "exists already"),
        (revision, b"a", "another name"),
        (revision, b"", "not be empty"),
        (revision - 1, b"c", "in the meantime"),
    ):
        with pytest.raises(RefusedError, match=reason):
            await last(edits.copy(store, b"a", seen, target, moves=True))
    await last(edits.copy(store, b"a", revision, b"c", moves=True))
    found = [(each.key, each.value, each.lease) for each in (await store.client.range(prefix(""))).kvs]
    assert found == [(key, b"\xff\r\n", lease_id) for key in (b"b", b"c")]


async def test_a_ttl_changes_only_the_lease_of_its_key(store: Store) -> None:
    shared = (await store.client.lease.grant(3600)).ID
    await store.client.put("other", "", lease_id=shared)
    revision = (await store.client.put("key", b"\xff", lease_id=shared)).header.revision
    before = (await last(leases.leases(store)))["total"]
    with pytest.raises(RefusedError, match="in the meantime"):
        await last(edits.set_ttl(store, b"key", revision - 1, 7200))
    assert (await last(leases.leases(store)))["total"] == before
    revision = (await last(edits.set_ttl(store, b"key", revision, 7200)))["revision"]
    (record,) = (await store.get(b"key")).kvs
    assert (await last(leases.time_left(store, f"{record.lease:x}")))["granted_s"] == 7200
    await last(edits.set_ttl(store, b"key", revision, 0))
    found = [(each.value, each.lease) for each in (await store.client.range(prefix(""))).kvs]
    assert found == [(b"\xff", 0), (b"", shared)]


@pytest.mark.parametrize("asked_leases", [1000, 0], ids=["by lease", "by key"])
async def test_locks_are_in_order_of_arrival_with_exact_ids(
    store: Store, monkeypatch: pytest.MonkeyPatch, asked_leases: int
) -> None:
    monkeypatch.setattr(leases, "_MAX_LEASE_LOOKUPS", asked_leases)
    ids = [2**63 - 1 - asked_leases, 2**53 + 1 + asked_leases]
    for lease_id in ids:
        await store.client.lease.grant(7_000_000, lease_id=lease_id)
        await store.client.put(f"jobs/daily/{lease_id:x}", "kind: Secret\ndata: hidden", lease_id=lease_id)
        await store.client.put(f"plain/{lease_id}", "", lease_id=lease_id)
    (lock,) = (await last(leases.locks(store)))["locks"]
    assert (lock["name"], [int(place["lease"], 16) for place in lock["queue"]]) == ("jobs/daily", ids)
    assert "hidden" not in str(lock)
    (lease,) = (await last(leases.leases(store, text=f"{ids[1]:016x}")))["leases"]
    assert (lease["granted_s"], lease["count"]) == (7_000_000, 2)


@pytest.mark.parametrize("asked_leases", [1000, 0], ids=["by lease", "by key"])
async def test_locks_show_their_process_and_since_when_they_are_held(
    store: Store, monkeypatch: pytest.MonkeyPatch, asked_leases: int, has_times: bool
) -> None:
    async def named_queue(asked: Store = store) -> list[Json]:
        (lock,) = (await last(leases.locks(asked)))["locks"]
        return lock["queue"]

    monkeypatch.setattr(leases, "_MAX_LEASE_LOOKUPS", asked_leases)
    client, begun_s = store.client, int(time.time())
    first, second = (Lock(client, "jobs", 60, None, None, True) for _ in range(2))
    await first.acquire()
    waiting = asyncio.create_task(second.acquire())
    while len(queue := await until(named_queue)) < 2:
        assert not waiting.done()
    holder, waiter = queue
    assert holder["value"] == waiter["value"] == f"{socket.gethostname()}, process {os.getpid()}"
    assert (holder["held_since"], "held_since" in waiter) == (first.revision, False)
    for _ in range(5):
        before = (await client.put("other")).header.revision
    await first.release()
    await waiting
    for _ in range(5):
        latest = (await client.put("other")).header.revision
    (holder,) = await named_queue()
    assert (holder["held_since"], "is_earlier" in holder) == (before + 1, False)
    assert (begun_s - 1 <= holder.get("since_s", 0) <= time.time()) == has_times

    await client.compact(latest)
    assert await named_queue() == [holder | {"left_s": ANY}]
    (holder,) = await named_queue(Store(client))
    assert (holder["held_since"], holder["is_earlier"], "since_s" in holder) == (latest, True, has_times)
    await second.release()


@pytest.mark.parametrize("asked_leases", [1000, 0], ids=["by lease", "by key"])
async def test_locks_that_wait_for_another_kind_of_key_have_no_holder(
    store: Store, monkeypatch: pytest.MonkeyPatch, asked_leases: int
) -> None:
    async def standings() -> dict[str, tuple[str | None, bool]]:
        rows = (await last(leases.locks(store)))["locks"]
        assert all(6000 < row["queue"][0]["left_s"] <= 7000 for row in rows)
        return {row["name"]: (row.get("waits_for"), "held_since" in row["queue"][0]) for row in rows}

    monkeypatch.setattr(leases, "_MAX_LEASE_LOOKUPS", asked_leases)
    client = store.client
    lease_id = (await client.lease.grant(7000)).ID
    await client.put("jobs/z")
    for name in "jobs/nightly", "jobs":
        await client.put(f"{name}/{lease_id:x}", lease_id=lease_id)
    await client.put("jobs/nightly/later")
    assert await standings() == {"jobs": ("jobs/z", False), "jobs/nightly": (None, True)}
    await client.delete("jobs/z")
    assert (await standings())["jobs"] == (f"jobs/nightly/{lease_id:x}", False)
    await client.delete(f"jobs/nightly/{lease_id:x}")
    assert await standings() == {"jobs": (None, True)}


async def test_the_overview_names_what_a_member_runs(cluster: ClusterProcesses, has_times: bool) -> None:
    def is_known(state: Json) -> bool:
        return any(not row.get("runs", "API").startswith("API") for row in state["members"])

    with running_console(cluster.endpoints) as console:
        (row,) = (await console.call("overview", until=is_known))[-1]["members"]
    assert row["runs"] == (__version__ if has_times else f"etcd {row['version']}")


async def test_a_user_with_a_small_permission_sees_just_that(
    new_cluster: Callable[..., ClusterProcesses],
) -> None:
    with new_cluster(flags={"bcrypt-cost": "4", "quota-backend-bytes": "1000000"}) as cluster:
        async with Client(cluster.endpoints, **PATIENT) as admin:
            await put_all(
                admin, dict.fromkeys([b"/pub/a", b"/pub/b", b"/private", b"one", b"only/written"], b"")
            )
            await admin.auth.add_role("reader")
            for right, keys in (("read", prefix("/pub/")), ("read", "one"), ("write", prefix("only/"))):
                await admin.auth.grant_permission("reader", right, keys)
            for user, role in (("root", "root"), ("ann", "reader")):
                await admin.auth.add_user(user, "password")
                await admin.auth.grant_role(user, role)
            await admin.auth.enable()
        async with (
            Client(cluster.endpoints, credentials=Credentials("root", "password"), **PATIENT) as root,
            Client(cluster.endpoints, credentials=Credentials("ann", "password"), **PATIENT) as client,
        ):
            store = Store(client, "ann")
            await learn_permissions(store)
            assert await listed(store, b"") == [(b"/", True, 2), (b"one", False, 1)]
            await root.auth.change_password("ann", "password")  # Her token is now invalid.
            async with aclosing(tree.changes(store)) as changes:
                await anext(changes)
                lease_id = (await root.lease.grant(3600)).ID
                for name in ("/private", "/pub"):
                    await root.put(f"{name}/{lease_id:x}", "", lease_id=lease_id)
                assert [each["key"] for each in (await anext(changes))["changes"]] == [f"/pub/{lease_id:x}"]
            assert [lock["name"] for lock in (await last(leases.locks(store)))["locks"]] == ["/pub"]
            own = (await root.lease.grant(3600)).ID
            await root.put("one", "", lease_id=own)
            for text in ("", f"{own:x}"):
                rows = (await last(leases.leases(store, text=text)))["leases"]
                assert [row["keys"] for row in rows if row["keys"]] == [["one"]]
            assert (store.writable, store.sees_all(b"/pub/"), store.sees_all(b"/")) == ([], True, False)
            exported = await last(exports.export(store, b"/pub/"))
            assert (exported["scanned"], exported["leased"]) == (2, 1)
            with pytest.raises(RefusedError, match="may not read all"):
                await last(exports.export(store, b"/"))
            assert (await last(access.access(store)))["users"] == [{"name": "ann", "roles": ["reader"]}]
            assert len((await last(access.access(Store(root, "root"))))["users"]) == 2
            with pytest.raises(PermissionDeniedError):
                await last(edits.put(store, b"/pub/c", "", 0))
            granted = (await last(leases.leases(Store(root))))["total"]
            with pytest.raises(PermissionDeniedError):
                await last(edits.set_ttl(store, b"/pub/a", 1, 3600))
            assert (await last(leases.leases(Store(root))))["total"] == granted
            await until_health(Members(client), "Healthy")

            with suppress(NoSpaceError):
                for _ in range(1000):  # with a tenth of the quota left, kvnode would clear the alarm
                    await root.put("large", random.randbytes(50_000))
            (row,) = await until_health(Members(root), "Alarm")
            assert (row["alarms"], row["quota"]) == (["NOSPACE"], 1_000_000)


async def until_health(members: Members, title: str) -> list[Json]:
    """A round waits only a second, so on a busy machine it may take several."""
    async with asyncio.timeout(DEADLINE_S):
        while health(rows := await members.ask(), "")["title"] != title:
            await asyncio.sleep(0.05)
    return rows
