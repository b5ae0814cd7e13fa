"""Protects the server from clients that flood it with cheap frames."""

from collections.abc import Callable
from typing import Final

from kvnode.rpc.http2.errors import Http2ConnectionError
from kvnode.rpc.http2.frames import ErrorCode

__all__ = ["Allowance"]


class Allowance:
    """How many more frames without a request or data a connection may send.

    Pings, settings, resets, empty data and the like cost a client nine bytes each, and the server some work
    (CVE-2019-9512, -9515, -9518, CVE-2023-44487).  The allowance is a token bucket that refills with each
    answer and over time.  The clock is read only when the bucket is empty.
    """

    __slots__ = ("_now_s", "_refilled_s", "left")

    LIMIT: Final = 10_000
    PER_SECOND: Final = 1000
    #: Frames that a client earns with each answered request.
    PER_ANSWER: Final = 10
    #: Clients respond to DATA frames with WINDOW_UPDATE frames, which use up tokens, so sending data adds
    #: tokens.  A DATA frame that is sent immediately adds ``PER_DATA_FRAME``.  Data that had to be queued
    #: adds one token per ``BYTES_PER_FRAME``.
    PER_DATA_FRAME: Final = 4
    BYTES_PER_FRAME: Final = 256
    #: Cost of a request that the client cancels before its answer has begun.
    RESET_COST: Final = 2

    def __init__(self, now_s: Callable[[], float]) -> None:
        self.left = self.LIMIT
        self._now_s = now_s
        self._refilled_s = now_s()

    def charge(self, cost: int) -> None:
        """Charge the client for a frame without a request or data."""
        self.left = min(self.left, self.LIMIT) - cost
        if self.left > 0:
            return
        now_s = self._now_s()
        earned = int((now_s - self._refilled_s) * self.PER_SECOND)
        self._refilled_s = now_s
        self.left = min(self.LIMIT, self.left + earned)
        if self.left <= 0:
            raise Http2ConnectionError(
                ErrorCode.ENHANCE_YOUR_CALM, "too many frames that carry no request or data"
            )
