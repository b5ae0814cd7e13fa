"""Dials again: if no endpoint can be connected, or the only one is connected but doesn't serve.

Behind a Service or a load balancer, a new connection may reach another member.  The client moves only once
that member has answered a linearizable read.  So without a quorum, it keeps its connection and its streams.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from grpc import aio
from kvnode.pb import rpc_pb2

from kvclient._transport.channel import Connection, call_once
from kvclient._transport.grpc_errors import (
    blames_endpoint,
    error_from_rpc,
    may_be_starting,
    was_late,
    was_sent_away,
)
from kvclient._transport.options import ConnectionOptions
from kvclient.errors import ClientClosedError, ConnectionFailedError, KvClientError
from kvclient.methods import MEMBER_LIST

__all__ = ["Redials", "leave_if_sick"]

#: With one bad member of three, fewer than 1 in 200 searches find only that one.
_DIALS: Final = 5
_PROBE_S: Final = 1.0
#: The pause after a search in vain, so that clients don't flood an overloaded cluster with handshakes.
_PAUSE_S: Final = 4.0
#: A tunnel still delivers what was under way to a closed connection.  grpc's 4 MB take 17 s at 2 Mbit/s.
_BACKLOG_S: Final = 20.0


class Redials:
    """Decides whether one call or stream goes on after no endpoint could be connected.

    A caller that names its endpoint wants that member's state, so it gets the first failure.
    """

    def __init__(self, options: ConnectionOptions, endpoint_count: int, *, is_named: bool) -> None:
        self._now = asyncio.get_running_loop().time
        self._spare_dials = _DIALS if endpoint_count == 1 and not is_named else 0
        waits = options.waits_for_start and not is_named
        self._start_deadline_s = self._now() + options.dial_timeout_s if waits else -inf
        self._backlog_until_s: float | None = None

    def expect_backlog(self) -> None:
        """Note that a large answer may have delayed a ping.  The next dials then wait behind its rest."""
        self._backlog_until_s = self._backlog_until_s or self._now() + _BACKLOG_S

    def waits_for_backlog(self, failures: Sequence[KvClientError], deadline_s: float) -> bool:
        """Return whether to dial again, because the link may still be full."""
        return self._now() < min(self._backlog_until_s or -inf, deadline_s) and any(map(was_late, failures))

    def take_spare(self, failures: Sequence[KvClientError], deadline_s: float = inf) -> bool:
        """Return whether to dial the only address again at once, because a member has sent us away."""
        if self._spare_dials and any(map(was_sent_away, failures)) and self._now() < deadline_s:
            self._spare_dials -= 1
            return True
        return False

    def raise_unless_starting(self, failures: Sequence[KvClientError], pause_s: float = 0.0) -> None:
        """Raise one `ConnectionFailedError` for all failures, unless a member may start after the pause."""
        if not may_be_starting(failures) or self._now() + pause_s >= self._start_deadline_s:
            unreached = [failure for failure in failures if isinstance(failure, ConnectionFailedError)]
            # Each attempt that failed in its login has tried all endpoints.
            reasons = dict(pair for failure in unreached for pair in failure.failures)
            raise ConnectionFailedError(list(reasons.items()))


async def leave_if_sick(connection: Connection, token: str) -> None:
    serves = partial(_serves, token=token)
    with suppress(KvClientError, ClientClosedError):
        if await connection.passes(serves):
            return
        for _ in range(_DIALS):
            if await connection.replace_if(serves):
                return
            await asyncio.sleep(_PROBE_S / _DIALS)
        await asyncio.sleep(_PAUSE_S)


async def _serves(channel: aio.Channel, token: str) -> bool:
    request = rpc_pb2.MemberListRequest(linearizable=True)
    try:
        # A member without a leader says so at once, and before it asks for a login.
        await call_once(channel, MEMBER_LIST, request, _PROBE_S, token, ("hasleader", "true"))
    except aio.AioRpcError as error:
        return not blames_endpoint(error_from_rpc(error, ""))
    return True
