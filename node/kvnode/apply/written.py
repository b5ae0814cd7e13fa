"""The answer to a write that only puts keys or deletes one, without protobuf's objects.

Such an answer carries only a revision.  Building, serializing and freeing it as a message would take a tenth
of a put's time, and more for a transaction.
"""

from google.protobuf.message import Message

from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.base.steps import finish
from kvnode.mvcc.records import varint
from kvnode.mvcc.wire import SUCCEEDED, encode_header
from kvnode.pb.rpc_pb2 import PutResponse, TxnResponse

__all__ = ["Written", "as_message"]


class Written:
    """Stands for a ``PutResponse``, or for the ``TxnResponse`` of ``txn_puts`` puts or of one deletion."""

    __slots__ = ("is_deletion", "revision", "txn_puts")

    def __init__(self, revision: int, txn_puts: int, is_deletion: bool = False) -> None:
        self.is_deletion = is_deletion
        self.revision = revision
        self.txn_puts = txn_puts

    def encoded(self, header: bytes) -> bytes:
        """Return the serialized response.  ``header`` is its first field, with tag and length."""
        if self.is_deletion:
            # DeleteRangeResponse.deleted = 1, nested in response_delete_range in TxnResponse.responses.
            deletion = encode_header(self.revision) + b"\x10\x01"
            return b"%b%b\x1a%b\x1a%b%b" % (
                header,
                SUCCEEDED,
                varint(len(deletion) + 2),
                varint(len(deletion)),
                deletion,
            )
        if not self.txn_puts:
            return header
        put = encode_header(self.revision)
        # TxnResponse.responses and ResponseOp.response_put, after TxnResponse.succeeded.
        op = b"\x1a%b\x12%b%b" % (varint(len(put) + 2), varint(len(put)), put)
        return b"%b%b%b" % (header, SUCCEEDED, op * self.txn_puts)


def as_message(response: Message | Written | DeferredRanges) -> Message:
    """Return any response as a message, reading deferred ranges now.  The header has only the revision."""
    if isinstance(response, DeferredRanges):
        finish(response.steps())
        return response.response
    if not isinstance(response, Written):
        return response
    data = response.encoded(encode_header(response.revision))
    is_txn = response.txn_puts > 0 or response.is_deletion
    return TxnResponse.FromString(data) if is_txn else PutResponse.FromString(data)
