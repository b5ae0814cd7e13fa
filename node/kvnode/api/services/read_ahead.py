"""Reads the next large page of a list while the client is still receiving and decoding the previous one.

A kube-apiserver asks for the keys after the last one it has, at the revision of the first page.  That answer
can't change, so it can be read ahead.  Clients that don't go on waste at most one page every ``KEEP_S``.
``make bench-growth SWEEPS=large-lists`` measures pages with and without it.
"""

import asyncio
from collections.abc import Iterator
from itertools import chain
from typing import Final

from kvnode.api.gate import Gate
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Step, Steps
from kvnode.mvcc.store import View
from kvnode.pb.rpc_pb2 import RangeRequest, TxnRequest
from kvnode.read.range_read import RangeRead, has_filter

__all__ = ["ReadAhead"]

#: Discard a page that nobody requests within this time.  Until then, no other page is read ahead.
KEEP_S: Final = 1.0
#: Read at most this much ahead.  The rest is read when the client asks for the page.
LIMIT_BYTES: Final = 16 * 2**20


class ReadAhead:
    """Holds at most one page that nobody has asked for yet."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        #: The page, and its remaining steps.
        self._page: tuple[RangeRead, Iterator[Step]] | None = None
        self._expiry: asyncio.TimerHandle | None = None

    def begin_after(self, answered: RangeRead) -> None:
        """Begin to read the page that follows ``answered``, unless another page is waiting."""
        request, view = answered.request, self._gate.member.applier.store.view()
        if (
            self._page is not None
            or not answered.has_more
            or request.sort_target != RangeRequest.KEY
            or request.sort_order == RangeRequest.DESCEND
            or has_filter(request)
            or answered.revision < view.compact_revision
            or self._gate.answer_line.must_wait()
        ):
            return
        expected = RangeRequest()
        expected.CopyFrom(request)
        expected.DiscardUnknownFields()
        expected.key, expected.revision = answered.last_key + b"\0", answered.revision
        read = RangeRead(view, expected)
        self._page = read, read.steps()
        self._expiry = asyncio.get_running_loop().call_later(KEEP_S, self._forget)
        this_scheduler().start(self._steps(self._page), Priority.UPKEEP, lambda _: None)

    def take(self, view: View, request: RangeRequest | TxnRequest) -> tuple[RangeRead, Iterator[Step]] | None:
        """Return the page for ``request`` if it was read ahead.  The caller takes its remaining steps."""
        page = self._page
        if page is None or not isinstance(request, RangeRequest):
            return None
        request.DiscardUnknownFields()  # comparing 2 MB of them would take half a second
        if page[0].request != request:
            return None
        self._forget()
        view.choose(request.revision)
        page[0].view = view
        return page

    def _steps(self, page: tuple[RangeRead, Iterator[Step]]) -> Steps[None]:
        read, steps = page
        try:
            while page is self._page and read.held_bytes < LIMIT_BYTES:
                if prefetch := next(steps):
                    # Stop here: the client may never ask for this page, so don't read from the disk.
                    self._page = read, chain([prefetch], steps)
                yield None
        except StopIteration:
            pass
        except Exception:  # if the client does ask for this page, it gets the same error
            self._forget()

    def _forget(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        self._page = self._expiry = None
