"""The client library reads and writes keys on a real server."""

import pytest
from kvclient import CompactedError, FutureRevisionError, KvClientError, LeaseNotFoundError, prefix
from kvclient.aio import Client
from kvclient.txn import compare_mod, compare_value, op_get, op_put, op_txn
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode


async def test_pages_cover_a_prefix_at_one_revision(client: Client, space: str) -> None:
    for number in range(7):
        await client.put(f"{space}{number}", str(number))
    seen: list[bytes] = []
    revisions = set()
    async for page in client.pages(prefix(space), page_size=3):
        seen += [kv.value for kv in page.kvs]
        revisions.add(page.header.revision)
        # A later page must not contain this write.
        await client.put(f"{space}9", "late")
    assert seen == [b"0", b"1", b"2", b"3", b"4", b"5", b"6"]
    assert len(revisions) == 3


async def test_transactions_can_be_nested(client: Client, space: str) -> None:
    key = space + "k"
    inner = rpc_pb2.TxnRequest(compare=[compare_mod(key, "=", 0)], success=[op_put(key, "inner")])
    outer = await client.txn([compare_value(key, "!=", "x")], [op_get(key)], [op_txn(inner)])
    assert not outer.succeeded
    assert outer.responses[0].response_txn.succeeded
    found = await client.get(key)
    assert found is not None
    assert found.value == b"inner"


async def test_compacted_revisions_raise_their_own_error(client: Client, space: str) -> None:
    first = await client.put(space + "k", "1")
    second = await client.put(space + "k", "2")
    await client.compact(second, is_physical=True)
    with pytest.raises(CompactedError) as caught:
        await client.get(space + "k", revision=first)
    assert caught.value.code is StatusCode.OUT_OF_RANGE
    assert caught.value.text == "etcdserver: mvcc: required revision has been compacted"
    assert caught.value.endpoint == client.endpoints[0]
    assert not caught.value.is_maybe_applied


async def test_future_revisions_raise_their_own_error(client: Client, space: str) -> None:
    with pytest.raises(FutureRevisionError):
        await client.get(space + "k", revision=1 << 60)


async def test_an_unknown_lease_raises_its_own_error(client: Client, space: str) -> None:
    with pytest.raises(LeaseNotFoundError):
        await client.put(space + "k", "v", lease_id=12345)


async def test_other_errors_have_code_and_text(client: Client) -> None:
    with pytest.raises(KvClientError) as caught:
        await client.put("", "v")
    assert (caught.value.code, caught.value.text) == (
        StatusCode.INVALID_ARGUMENT,
        "etcdserver: key is not provided",
    )
