"""Reads the few metrics that the overview and `kvctl status` need from the members' ``/metrics``."""

import asyncio
import re
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Final, TypeAlias

__all__ = ["Fetch", "Metrics", "Scraper", "version_for_people"]

#: Takes an endpoint and a path, blocks, and returns the page.
Fetch: TypeAlias = Callable[[str, str], bytes]

_WAIT_S: Final = 0.8


@dataclass(frozen=True, slots=True)
class Metrics:
    """One member's counters since its start, and its quota."""

    reads: float
    syncs: float
    sync_s: float
    quota_bytes: float
    member_id: int = 0
    """Who has answered.  Behind a Service, each request may reach another member."""
    kvcluster_version: str = ""
    """Empty for etcd."""


def version_for_people(api_version: str, metrics: Metrics | None) -> str:
    """Name what a member runs.  All members report etcd's version in their status, so only metrics tell."""
    if metrics is None:
        return f"API {api_version}"
    return metrics.kvcluster_version or f"etcd {api_version}"


def _parsed(text: str) -> Metrics:
    def total(series: str) -> float:
        return sum(map(float, re.findall(rf"\n{series} (\S+)", text)))

    server = re.search(r'\netcd_server_id\{server_id="([0-9a-f]+)"', text)
    version = re.search(r'\nkvnode_version\{version="([^"]+)"', text)
    return Metrics(
        kvcluster_version=version[1] if version else "",
        member_id=int(server[1], 16) if server else 0,
        reads=total(r'grpc_server_started_total\{[^}]*grpc_method="Range(?:Stream)?"[^}]*\}'),
        syncs=total("etcd_disk_wal_fsync_duration_seconds_count"),
        sync_s=total("etcd_disk_wal_fsync_duration_seconds_sum"),
        quota_bytes=total("etcd_server_quota_backend_bytes"),
    )


class Scraper:
    """Reads from all members at once, with at most one open request for each."""

    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._pending: dict[str, asyncio.Future[Metrics | None]] = {}

    async def read(self, endpoints: Sequence[str], wait_s: float = _WAIT_S) -> dict[str, Metrics]:
        """Return what arrives in time.  An endpoint may serve no metrics, as behind a gRPC proxy."""
        for endpoint in set(endpoints) - set(self._pending):
            result: Future[Metrics | None] = Future()
            result.set_running_or_notify_cancel()
            self._pending[endpoint] = asyncio.wrap_future(result)
            # Use a daemon thread.  At exit, the loop's executor would wait for a frozen member.
            threading.Thread(target=self._read_one, args=(endpoint, result), daemon=True).start()
        if self._pending:
            await asyncio.wait(self._pending.values(), timeout=wait_s)
        ended = {
            name: self._pending.pop(name).result()
            for name, request in list(self._pending.items())
            if request.done()
        }
        return {endpoint: metrics for endpoint, metrics in ended.items() if metrics}

    def _read_one(self, endpoint: str, result: Future[Metrics | None]) -> None:
        try:
            result.set_result(_parsed(self._fetch(endpoint, "/metrics").decode()))
        except (OSError, ValueError):
            result.set_result(None)
