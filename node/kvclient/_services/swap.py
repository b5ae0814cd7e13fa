"""The transaction of ``compare_and_swap``, which the synchronous client sends from the caller's thread."""

from kvnode.pb import kv_pb2, rpc_pb2

from kvclient._base.mistakes import warn_of_dropped_lease
from kvclient.records import Record
from kvclient.txn import compare_create, compare_mod, compare_value, op_put

__all__ = ["Swap"]


class Swap:
    """A put on a condition.  ``lease_id`` is None if the caller has named no lease."""

    def __init__(
        self,
        key: str | bytes,
        expected: str | bytes | Record | kv_pb2.KeyValue | None,
        value: str | bytes,
        lease_id: int | None,
    ) -> None:
        if expected is None:
            condition = compare_create(key, "=", 0)
        elif isinstance(expected, Record | kv_pb2.KeyValue):
            condition = compare_mod(key, "=", expected.mod_revision)
        else:
            condition = compare_value(key, "=", expected)
        self.request = rpc_pb2.TxnRequest(
            compare=[condition], success=[op_put(key, value, lease_id=0 if lease_id is None else lease_id)]
        )
        self.put = self.request.success[0].request_put
        self._key = key
        self._expected = expected
        self._may_drop_lease = lease_id is None

    def plain_request(self) -> rpc_pb2.TxnRequest:
        """Return the request for a key that gets no lease from the client.  Pass its answer to `outcome`."""
        self.put.prev_kv = self._may_drop_lease and isinstance(self._expected, str | bytes)
        return self.request

    def outcome(self, response: rpc_pb2.TxnResponse) -> bool:
        if self._may_drop_lease and response.succeeded:
            replaced = (part.response_put.prev_kv for part in response.responses)
            if getattr(self._expected, "lease_id", 0) or any(pair.lease for pair in replaced):
                warn_of_dropped_lease(self._key)
        return response.succeeded
