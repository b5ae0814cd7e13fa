"""A transport's counters for each method, which the metrics read at scrape time."""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeVar

from kvnode.api.port import Call
from kvnode.api.request_keys import keys_in
from kvnode.base.counting import Histogram
from kvnode.server.unexpected import refusal_for
from kvnode.status import StatusCode

__all__ = ["CLIENT_VERSION", "LOGGED_BYTES", "ClientStats", "MethodStats", "RpcStats", "counted"]

logger = logging.getLogger(__name__)

ResultT = TypeVar("ResultT")

#: The metadata with which etcd's clients name the version of the API that they use.
CLIENT_VERSION: Final = "client-api-version"
#: Clients can send any string, so a version counts as "unknown" if it doesn't match this pattern, or if
#: ``_MAX_VERSIONS`` different ones are tracked already.
_VERSION: Final = re.compile(r"\d\.\d{1,2}")
_MAX_VERSIONS: Final = 32

#: Prometheus' customary bounds for request durations, in seconds.
DURATION_BUCKETS_S = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)

#: The warning about a slow request looks for keys in this many bytes at the start of the request.
LOGGED_BYTES: Final = 512
#: Under overload every request is slow, and a warning for each would add to the load.
WARNINGS_PER_S: Final = 20


class MethodStats:
    """Counters of one method."""

    __slots__ = ("duration_s", "handled", "kind", "method", "received", "sent", "service", "started")

    def __init__(self, path: str, kind: str) -> None:
        _, self.service, self.method = path.split("/", 2)
        #: ``unary``, ``server_stream`` or ``bidi_stream``.
        self.kind = kind
        self.started = 0
        #: Messages of streams.  Unary calls have one in each direction, which needs no separate counter.
        self.received = 0
        self.sent = 0
        #: By status code.
        self.handled = [0] * 17
        self.duration_s = Histogram(DURATION_BUCKETS_S)


class ClientStats:
    """Number of calls by clients of one version."""

    __slots__ = ("streams", "unary")

    def __init__(self) -> None:
        self.unary = 0
        self.streams = 0


class RpcStats:
    """Counters of a transport."""

    def __init__(self, slow_s: float = 0.0) -> None:
        #: Unary calls that take longer than this are logged.  0 turns that off.
        self.slow_s = slow_s
        self._warned_second = self._warnings = self._suppressed_warnings = 0
        self.methods: dict[str, MethodStats] = {}
        #: By version.
        self.clients: dict[str, ClientStats] = {}
        self.received_bytes = 0
        self.sent_bytes = 0

    def of(self, path: str, kind: str) -> MethodStats:
        """Return a method's counters; create them on first use."""
        stats = self.methods.get(path)
        if stats is None:
            stats = self.methods[path] = MethodStats(path, kind)
        return stats

    def client(self, version: str | None) -> ClientStats:
        """Return the counters for clients that send this ``CLIENT_VERSION``."""
        known = self.clients.get(version or "")
        if known is not None:
            return known
        if version is None or not _VERSION.fullmatch(version) or len(self.clients) >= _MAX_VERSIONS:
            version = "unknown"
        return self.clients.setdefault(version, ClientStats())

    def log_slow(
        self,
        path: str,
        client_of: Callable[[Call], str] | None,
        call: Call,
        request_prefix: bytes,
        size_bytes: int,
        took_s: float,
    ) -> None:
        """Log a unary call that took longer than ``slow_s``."""
        second = int(asyncio.get_running_loop().time())
        self._warnings = self._warnings + 1 if second == self._warned_second else 1
        self._warned_second = second
        if self._warnings > WARNINGS_PER_S:
            self._suppressed_warnings += 1
            return
        fields = {
            "method": path,
            "took_s": round(took_s, 3),
            "limit_s": self.slow_s,
            "request_bytes": size_bytes,
            "peer": call.peer,
            "client": client_of(call) if client_of else "",
            "keys": keys_in(path, request_prefix[:LOGGED_BYTES]),
        }
        if self._suppressed_warnings:
            fields["unlogged_before"], self._suppressed_warnings = self._suppressed_warnings, 0
        logger.warning("slow request", extra=fields)

    def all_methods(self) -> Iterable[MethodStats]:
        """Return the counters of all known methods, in a fixed order."""
        return [self.methods[path] for path in sorted(self.methods)]


async def counted(stats: MethodStats, serving: Awaitable[ResultT]) -> ResultT:
    """Await the result and count the call; all errors except cancellation become ``KvError``."""
    stats.started += 1
    now_s = asyncio.get_running_loop().time
    begun_s = now_s()
    code = StatusCode.CANCELLED
    try:
        result = await serving
        code = StatusCode.OK
    except Exception as error:
        refusal = refusal_for(error, f"/{stats.service}/{stats.method}")
        code = refusal.code
        raise refusal from None
    finally:
        stats.handled[code] += 1
        if stats.kind == "unary":
            stats.duration_s.observe(now_s() - begun_s)
    return result
