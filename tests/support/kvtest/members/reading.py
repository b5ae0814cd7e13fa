"""Reads from a store without a member."""

from collections.abc import Callable
from typing import Any

import pytest
from kvnode.base.steps import Steps, finish
from kvnode.mvcc.store import Store
from kvnode.mvcc.view import StoreView
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest, TxnResponse
from kvnode.read.range_read import RangeRead
from kvnode.read.txn import TxnRead

__all__ = ["before_each_step", "encode_range", "execute_read_txn"]


def before_each_step(
    monkeypatch: pytest.MonkeyPatch, work: Callable[[int], object] = lambda _: None, kind: Any = RangeRead
) -> list[Any]:
    """Call ``work`` with the number of each step, from 1.  The returned list gets each step's reading."""
    reads: list[Any] = []
    original = kind.steps

    def steps(read: Any, *arguments: int) -> Steps[None]:
        reads.append(read)
        work(len(reads))
        for step in original(read, *arguments):
            yield step
            reads.append(read)
            work(len(reads))

    monkeypatch.setattr(kind, "steps", steps)
    return reads


def encode_range(store: Store, request: RangeRequest) -> bytes:
    """Return the serialized response without its header."""
    read = RangeRead(StoreView(store), request)
    finish(read.steps())
    return b"".join(read.parts())


def execute_read_txn(store: Store, request: TxnRequest) -> TxnResponse:
    """Return the response to a transaction of only ranges."""
    read = TxnRead(StoreView(store), request)
    finish(read.steps())
    response = TxnResponse.FromString(b"".join(read.parts()))
    response.header.revision = read.view.revision
    return response
