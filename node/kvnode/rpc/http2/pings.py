"""Limits how often clients may ping, and pings clients that may be gone."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvnode.rpc.http2.errors import Http2ConnectionError
from kvnode.rpc.http2.frames import ErrorCode

if TYPE_CHECKING:
    from kvnode.rpc.http2.settings import Limits

__all__ = ["TOO_MANY_PINGS", "Keepalive", "PingLimit"]

#: gRPC clients recognize this exact string.
TOO_MANY_PINGS: Final = "too_many_pings"


class PingLimit:
    """Limits how often a client may ping (gRFC A8)."""

    __slots__ = ("_last_s", "_limits", "_strikes")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._strikes = 0
        self._last_s: float | None = None

    def check(self, now_s: float, *, has_sent: bool) -> None:
        """Count a ping from the client.

        Args:
            now_s: when it came.
            has_sent: whether the client was sent anything since its last ping.  Then the ping is allowed,
                because clients measure their bandwidth that way.
        Raises:
            Http2ConnectionError: The client has pinged too often.
        """
        if has_sent:
            self._strikes = 0
        elif self._last_s is not None and now_s - self._last_s < self._limits.ping_min_interval_s:
            self._strikes += 1
            if self._strikes > self._limits.max_ping_strikes:
                raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, TOO_MANY_PINGS)
        self._last_s = now_s


class Keepalive:
    """Finds out whether a client is still there."""

    __slots__ = ("_limits", "_pinged_s", "heard_s")

    def __init__(self, limits: Limits, now_s: float) -> None:
        self._limits = limits
        #: When the client last sent anything.
        self.heard_s = now_s
        self._pinged_s: float | None = None

    def should_ping(self, now_s: float) -> bool:
        """Whether it is time for a ping; if so, the caller must send it."""
        interval_s = self._limits.keepalive_interval_s
        if self._pinged_s is not None and self._pinged_s > self.heard_s:
            return False
        if 0 < interval_s <= now_s - self.heard_s:
            self._pinged_s = now_s
            return True
        return False

    def is_dead(self, now_s: float) -> bool:
        """Whether the client has not answered a ping in time."""
        pinged_s, timeout_s = self._pinged_s, self._limits.keepalive_timeout_s
        return pinged_s is not None and pinged_s > self.heard_s and 0 < timeout_s <= now_s - pinged_s
