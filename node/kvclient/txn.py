"""Builds the parts of a transaction: comparisons and operations.

This creates a key unless it exists, and otherwise reads it:

    result = kv.txn([compare_version("owner", "=", 0)], [op_put("owner", "a")], [op_get("owner")])
    if not result.succeeded:
        print(result.responses[0].response_range.kvs[0].value)
"""

from typing import Any, Final, Literal

from kvnode.pb import rpc_pb2

from kvclient._base.arguments import check_lease_id, one_of
from kvclient.keys import Keys, as_bytes, as_value, deletable, key_range

__all__ = [
    "Sign",
    "compare_create",
    "compare_lease",
    "compare_mod",
    "compare_value",
    "compare_version",
    "op_delete",
    "op_get",
    "op_put",
    "op_txn",
]

Sign = Literal["=", "!=", "<", ">"]

_RESULTS: Final[dict[str, rpc_pb2.Compare.CompareResult.ValueType]] = {
    "=": rpc_pb2.Compare.EQUAL,
    "!=": rpc_pb2.Compare.NOT_EQUAL,
    "<": rpc_pb2.Compare.LESS,
    ">": rpc_pb2.Compare.GREATER,
}


def compare_version(keys: Keys, sign: Sign, version: int) -> rpc_pb2.Compare:
    """Compare the number of puts since the key was created; 0 = it does not exist."""
    return _compare(keys, sign, rpc_pb2.Compare.VERSION, version=version)


def compare_create(keys: Keys, sign: Sign, revision: int) -> rpc_pb2.Compare:
    """Compare the revision that created the key; 0 = it does not exist."""
    return _compare(keys, sign, rpc_pb2.Compare.CREATE, create_revision=revision)


def compare_mod(keys: Keys, sign: Sign, revision: int) -> rpc_pb2.Compare:
    """Compare the revision that last changed the key; 0 = it does not exist."""
    return _compare(keys, sign, rpc_pb2.Compare.MOD, mod_revision=revision)


def compare_value(keys: Keys, sign: Sign, value: str | bytes) -> rpc_pb2.Compare:
    """Compare the value, in byte order; never true for a key that does not exist."""
    return _compare(keys, sign, rpc_pb2.Compare.VALUE, value=as_value(value))


def compare_lease(keys: Keys, sign: Sign, lease_id: int) -> rpc_pb2.Compare:
    """Compare the lease that the key is attached to; 0 = none."""
    return _compare(keys, sign, rpc_pb2.Compare.LEASE, lease=lease_id)


def op_get(keys: Keys, *, limit: int = 0, keys_only: bool = False) -> rpc_pb2.RequestOp:
    """Read keys; `Client.range` has more options."""
    bounds = key_range(keys)
    return rpc_pb2.RequestOp(
        request_range=rpc_pb2.RangeRequest(
            key=bounds.key, range_end=bounds.range_end, limit=limit, keys_only=keys_only
        )
    )


def op_put(
    key: str | bytes, value: str | bytes = b"", *, lease_id: int = 0, prev_kv: bool = False
) -> rpc_pb2.RequestOp:
    """Write a key."""
    check_lease_id(lease_id)
    request = rpc_pb2.PutRequest(key=as_bytes(key), value=as_value(value), lease=lease_id, prev_kv=prev_kv)
    return rpc_pb2.RequestOp(request_put=request)


def op_delete(keys: Keys, *, prev_kv: bool = False) -> rpc_pb2.RequestOp:
    """Delete keys.  Raises ValueError for an empty prefix: to delete all keys, pass ``everything()``."""
    bounds = deletable(keys)
    return rpc_pb2.RequestOp(
        request_delete_range=rpc_pb2.DeleteRangeRequest(
            key=bounds.key, range_end=bounds.range_end, prev_kv=prev_kv
        )
    )


def op_txn(request: rpc_pb2.TxnRequest) -> rpc_pb2.RequestOp:
    """Run a nested transaction."""
    return rpc_pb2.RequestOp(request_txn=request)


def _compare(
    keys: Keys, sign: Sign, target: rpc_pb2.Compare.CompareTarget.ValueType, **value: Any
) -> rpc_pb2.Compare:
    bounds = key_range(keys)
    for name, operand in value.items():
        if name != "value" and operand is not None and not hasattr(operand, "__index__"):
            raise TypeError(f"the {name} to compare with must be an int, not {type(operand).__name__}")
    return rpc_pb2.Compare(
        result=one_of("the sign of a comparison", sign, _RESULTS),
        target=target,
        key=bounds.key,
        range_end=bounds.range_end,
        **value,
    )
