"""A client under a prefix behaves like one that has a store to itself."""

import random

import pytest
from kvclient import KvClientError, methods, sync
from kvclient.aio import Client
from kvclient.keys import KeyRange, everything, prefix_end
from kvnode.pb import rpc_pb2 as pb
from kvtest.processes import ClusterProcesses

KEYS = [b"\0", b"\0\0", b"a", b"a/", b"a/b", b"b", b"/p/", b"\xff", b"\xff\xff"]
LEASE = 7


def random_call(rng, depth=0):
    key, flag = rng.choice([*KEYS, *KEYS, b""]), rng.random() < 0.5
    keys = {"key": key, "range_end": rng.choice([b"", b"\0", prefix_end(key), rng.choice(KEYS)])}
    kind = rng.choice(["put", "put", "range", "delete_range", *["txn"] * (2 - depth)])
    if kind == "put":
        return kind, pb.PutRequest(
            key=key, value=rng.randbytes(1), prev_kv=flag, lease=rng.choice([0, LEASE])
        )
    if kind == "range":
        return kind, pb.RangeRequest(
            **keys, limit=rng.randrange(4), sort_order=rng.randrange(3), keys_only=flag
        )
    if kind == "delete_range":
        return kind, pb.DeleteRangeRequest(**keys, prev_kv=flag)

    def branch():
        # One write at most: like etcd, a member overlooks that a put overlaps a deletion without an end.
        name, request = random_call(rng, depth + 1)
        return [{f"request_{name}": request}, {"request_range": keys}]

    compare = pb.Compare(**keys, result=rng.randrange(4), version=rng.randrange(3))
    return kind, pb.TxnRequest(compare=[compare], success=branch(), failure=branch())


async def outcome(client, kind, request):
    try:
        response = await client.call(getattr(methods, kind.upper()), request)
    except KvClientError as error:
        return error.text
    return [line for line in str(response).splitlines() if "_id: " not in line and "raft_term" not in line]


async def history(client, start):
    events = []
    async with client.watch_batches(KeyRange(b"", b"\0"), start_revision=start, prev_kv=True) as watch:
        await client.put("last", "")
        while not events or events[-1].kv.key != b"last":
            events += (await anext(watch)).events
    return events, sorted(
        (await client.call(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True))).keys
    )


@pytest.mark.parametrize("prefix", [b"/p/", b"p\xff", b"\xff"])
async def test_random_calls_give_the_results_of_an_empty_store_and_touch_nothing_else(
    tmp_path_factory, prefix
):
    print("seed", seed := random.randrange(2**32))
    rng = random.Random(seed)
    outside = {b"\0", b"a", prefix[:-1] or b"b", prefix, prefix_end(prefix)}
    with (
        ClusterProcesses(tmp_path_factory.mktemp("empty")) as empty,
        ClusterProcesses(tmp_path_factory.mktemp("shared")) as shared,
    ):
        async with (
            Client(empty.endpoints) as plain,
            Client(shared.endpoints) as root,
            Client(shared.endpoints, prefix=prefix) as team,
        ):
            for client in plain, root:
                await client.call(methods.LEASE_GRANT, pb.LeaseGrantRequest(ID=LEASE, TTL=3600))
                for key in outside:
                    await client.put(key, "", lease=LEASE)
            await plain.delete(everything())
            start = await root.put(prefix, "", lease=LEASE) + 1
            before = list((await root.range(everything())).kvs)
            for _ in range(200):
                call = random_call(rng)
                assert await outcome(team, *call) == await outcome(plain, *call), call
            assert await history(team, start) == await history(plain, start)
            await team.delete(everything())
            assert list((await root.range(everything())).kvs) == before


def test_recipes_and_busy_blocking_calls_are_relative(single, space):
    with sync.Client(single.endpoints, prefix=space) as kv, sync.Client(single.endpoints) as root:
        for number in range(50):  # enough for the fast path
            kv.put("n", str(number))
            assert (kv.get("n").key, root.get(f"{space}n").text) == ("n", str(number))
        with kv.view("") as view, kv.registration("me", "here"):
            assert kv.update("n", lambda old: old.text + "!").key == "n"
            view.wait(lambda state: state.text("n") == "49!")
            assert sorted(view.state) == kv.get_keys("") == ["me", "n"]
            assert (kv.count_prefix(""), root.count_prefix(f"{space}~kvclient-receipts/")) == (2, 1)
        with kv.lock("lock") as lock:
            assert kv.txn([lock.held_condition]).succeeded
            with pytest.raises(TimeoutError), root.lock(f"{space}lock", timeout_s=0):
                pass


def test_only_a_program_that_asks_gets_the_secrets_prefix(single, space, tmp_path, monkeypatch):
    monkeypatch.setenv("KVCLUSTER_CREDENTIALS", str(tmp_path))
    (tmp_path / "endpoints").write_text(single.endpoints[0])
    with pytest.raises(ValueError, match="names no prefix"):
        sync.Client.from_env(prefix=True)
    with pytest.raises(TypeError, match="prefix must be"):
        sync.Client.from_env(prefix=5)
    (tmp_path / "KVCLUSTER_PREFIX").write_text(space)
    with sync.Client.from_env(prefix=True) as kv:
        kv.put("a", "1")
    monkeypatch.setenv("KVCLUSTER_PREFIX", f"{space}b/")
    with sync.Client.from_env(prefix=True) as kv, sync.Client.from_env() as released:
        kv.put("a", "1")
        assert released.get_keys(space) == [f"{space}a", f"{space}b/a"]
        assert (kv.prefix, released.prefix) == (f"{space}b/", "")


@pytest.mark.parametrize("kind", [Client, sync.Client])
def test_a_client_tells_its_prefix(kind):
    assert kind(prefix=b"/shop/").prefix == "/shop/"
