"""The transaction of ``compare_and_swap``, which the synchronous client sends from the caller's thread."""

from kvnode.pb import kv_pb2, rpc_pb2

from kvclient.records import Record
from kvclient.txn import compare_create, compare_mod, compare_value, op_put

__all__ = ["Expected", "swap_request"]

Expected = str | bytes | Record | kv_pb2.KeyValue | None


def swap_request(
    key: str | bytes, expected: Expected, value: str | bytes, lease_id: int | None
) -> rpc_pb2.TxnRequest:
    """Return a put on a condition.  If ``lease_id`` is None, the key keeps its lease."""
    if expected is None:
        condition = compare_create(key, "=", 0)
    elif isinstance(expected, Record | kv_pb2.KeyValue):
        condition = compare_mod(key, "=", expected.mod_revision)
    else:
        condition = compare_value(key, "=", expected)
    put = op_put(key, value, lease_id=0 if lease_id is None else lease_id)
    put.request_put.ignore_lease = lease_id is None and expected is not None
    return rpc_pb2.TxnRequest(compare=[condition], success=[put])
