"""The everyday clients beside each member. They time their calls, and check what they are told."""

import asyncio
import contextlib
import random
from collections import Counter, defaultdict
from collections.abc import Coroutine, Sequence
from statistics import median
from time import monotonic
from typing import Any

import grpc
from kvnode.pb import rpc_pb2 as pb
from kvtest.wan.sites import Site

__all__ = ["Clients"]

_TTL_S = 5
_RENEWAL_PAUSE_S = 0.5


class Clients:
    """At each site, a client puts and reads ten times a second each, and keeps a lease alive."""

    def __init__(self, sites: Sequence[Site]) -> None:
        self.failed = self.lost_leases = 0
        #: What must never happen.
        self.broken: Counter[str] = Counter()
        self._times_s: dict[tuple[str, Site], list[float]] = defaultdict(list)
        self._revision = 0
        self._calls: set[asyncio.Task[None]] = set()
        self._jobs = [asyncio.create_task(job(site)) for site in sites for job in (self._send, self._lease)]

    async def stop(self) -> None:
        """Begin no more calls, and wait for those that are under way."""
        for job in self._jobs:
            job.cancel()
        await asyncio.gather(*self._calls)

    def median_ms(self, kind: str, site: Site) -> float:
        """Return the time of a "put", a "read" or a "renewal"."""
        return 1000 * median(self._times_s[kind, site])

    def _begin(self, call: Coroutine[Any, Any, None]) -> None:
        self._calls.add(task := asyncio.create_task(call))
        task.add_done_callback(self._calls.discard)

    async def _send(self, site: Site) -> None:
        while True:
            for kind in "put", "read":
                await asyncio.sleep(random.uniform(0.025, 0.075))
                self._begin(self._call(kind, site))

    async def _call(self, kind: str, site: Site) -> None:
        begun_s, known = monotonic(), self._revision
        try:
            answer = await (site.put(b"small", bytes(100)) if kind == "put" else site.get(b"small"))
        except grpc.RpcError:
            self.failed += 1
            return
        self._times_s[kind, site].append(monotonic() - begun_s)
        self.broken["stale answers"] += answer.header.revision < known
        self._revision = max(self._revision, answer.header.revision)

    async def _lease(self, site: Site) -> None:
        """Like etcd's client for Go, give a lease up once no renewal has been answered for a TTL."""
        while True:
            try:
                lease = await site.call(
                    "Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=_TTL_S), pb.LeaseGrantResponse
                )
            except grpc.RpcError:
                await asyncio.sleep(_RENEWAL_PAUSE_S)
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_TTL_S) as deadline:
                    await self._renew(site, lease.ID, deadline)
            self.lost_leases += 1

    async def _renew(self, site: Site, lease_id: int, deadline: asyncio.Timeout) -> None:
        valid_until_s = 0.0
        while True:
            call = site.stream("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse)
            try:
                while True:
                    begun_s = monotonic()
                    await call.write(pb.LeaseKeepAliveRequest(ID=lease_id))
                    if (answer := await call.read()) is grpc.aio.EOF:
                        break
                    if answer.TTL <= 0:
                        self.broken["leases that ended early"] += monotonic() < valid_until_s
                        return
                    valid_until_s = begun_s + _TTL_S
                    deadline.reschedule(monotonic() + _TTL_S)
                    self._times_s["renewal", site].append(monotonic() - begun_s)
                    await asyncio.sleep(_RENEWAL_PAUSE_S)
            except (grpc.RpcError, asyncio.InvalidStateError):
                await asyncio.sleep(_RENEWAL_PAUSE_S)
            finally:
                call.cancel()
