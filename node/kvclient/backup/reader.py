"""Makes the stream of changes from any server with etcd's API.

A watch of all keys gives the revisions.  Leases, users and the compaction mark have no revision, so they are
polled.  The result of a poll enters the stream after all revisions that preceded the poll.  So a lease never
ends before its keys are deleted.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress
from itertools import groupby
from typing import Final

from kvnode.backup.changes import UNKNOWN_TTL_S, Change, Kind, encode_events, encode_leases, encode_records
from kvnode.backup.replay import auth_state, is_about_users
from kvnode.pb.rpc_pb2 import ResponseHeader
from kvnode.storage.errors import SnapshotError
from kvnode.storage.keyspace import REVISION_PREFIX
from kvnode.storage.snapshots import SnapshotReader

from kvclient.backup.errors import BackupError, ForeignArchiveError
from kvclient.client import Client
from kvclient.errors import CompactedError
from kvclient.keys import everything
from kvclient.watch import WatchBatch, Watcher

__all__ = ["ChangeReader", "current", "events_at", "now_ms"]

#: How many leases to ask about at once.
_PARALLEL_CALLS: Final = 64
#: Give up on a watch that lacks revisions and sends nothing for this long.
_STALL_S: Final = 30.0


def now_ms() -> int:
    return time.time_ns() // 1_000_000


async def current(client: Client) -> ResponseHeader:
    """Return the cluster's ID and its revision, which includes every finished write."""
    return (await client.range(b"\0", count_only=True)).header


async def events_at(client: Client, revision: int) -> bytes | None:
    """Return the encoded events of a revision: none if it is in the future, and None if it is compacted."""
    if (await current(client)).revision < revision:
        return b""
    try:
        # A compaction at exactly this revision may have dropped some of its events.
        await client.range(b"\0", revision=revision - 1, count_only=True)
        async with client.watch(everything(), start_revision=revision) as watcher:
            batch = await _next(watcher, asyncio.get_running_loop().time() + _STALL_S)
    except CompactedError:
        return None
    if batch is None:
        raise BackupError(f"the watch did not send revision {revision}")
    return encode_events(event for event in batch.events if event.kv.mod_revision == revision)


class ChangeReader:
    """Reads the changes after ``revision``.  With authentication, the client needs the role root."""

    def __init__(self, client: Client, cluster_id: int, revision: int, *, poll_s: float) -> None:
        self._client, self._cluster_id, self._poll_s = client, cluster_id, poll_s
        self._revision = revision
        #: The TTLs of the leases that the stream has told of.
        self._leases: dict[int, int] = {}
        #: The leases that events have used since the last poll began.
        self._used: set[int] = set()
        self._auth: tuple[int, bool] | None = None
        self._compact_revision = 0

    async def changes(self) -> AsyncGenerator[Change, None]:
        """Yield changes without end.  The server holds back what the caller doesn't take.

        Raises:
            CompactedError: The next revision was compacted.
            KvClientError: The cluster failed.  A new reader can go on after the last revision.
            BackupError: The server skipped a revision, or belongs to another cluster.
        """
        loop = asyncio.get_running_loop()
        kind = Kind.ALL_LEASES
        async with self._client.watch(everything(), start_revision=self._revision + 1) as watcher:
            while True:
                next_poll_s = loop.time() + self._poll_s
                self._used.clear()
                await self._current_revision()  # so that the member's list of leases is up to date
                listed = {lease.ID for lease in (await self._client.lease.list()).leases}
                granted = await self._ttls(listed - self._leases.keys())
                others = await self._poll_others()
                target = await self._current_revision()
                while self._revision < target:
                    if (batch := await _next(watcher, loop.time() + _STALL_S)) is None:
                        raise BackupError(f"the watch did not send revision {self._revision + 1}")
                    for change in await self._changes_of(batch):
                        yield change
                ended = dict.fromkeys(self._leases.keys() - listed - self._used, 0)
                self._leases = {
                    key: ttl_s for key, ttl_s in (self._leases | granted | ended).items() if ttl_s
                }
                if kind is Kind.ALL_LEASES or granted or ended:
                    told = self._leases if kind is Kind.ALL_LEASES else granted | ended
                    yield self._change(kind, encode_leases(told))
                    kind = Kind.LEASES
                for other in (*others, (Kind.PROGRESS, b"")):
                    yield self._change(*other)
                while loop.time() < next_poll_s and (batch := await _next(watcher, next_poll_s)):
                    for change in await self._changes_of(batch):
                        yield change

    def _change(self, kind: Kind, data: bytes) -> Change:
        return Change(kind, self._revision, now_ms(), data)

    async def _current_revision(self) -> int:
        header = await current(self._client)
        self._check(header)
        if header.revision < self._revision:
            raise ForeignArchiveError(
                f"the cluster is at revision {header.revision}, but the archive has reached {self._revision}:"
                " the cluster was recreated or has lost data, and needs a new archive"
            )
        return header.revision

    def _check(self, header: ResponseHeader) -> None:
        if header.cluster_id != self._cluster_id:
            raise ForeignArchiveError(
                f"the endpoints now belong to cluster {header.cluster_id:x}, not to {self._cluster_id:x}"
            )

    async def _changes_of(self, batch: WatchBatch) -> list[Change]:
        self._check(batch.response.header)
        used = {event.kv.lease for event in batch.events} - {0}
        self._used |= used
        ttls_s = await self._ttls(used - self._leases.keys())
        changes = []
        for revision, group in groupby(batch.events, lambda event: event.kv.mod_revision):
            if revision != self._revision + 1:
                raise BackupError(f"the watch sent revision {revision} after {self._revision}")
            events = list(group)
            if used and (new := {event.kv.lease for event in events} - {0} - self._leases.keys()):
                granted = {lease_id: ttls_s.get(lease_id, UNKNOWN_TTL_S) for lease_id in new}
                self._leases |= granted
                changes.append(self._change(Kind.LEASES, encode_leases(granted)))
            self._revision = revision
            changes.append(self._change(Kind.EVENTS, encode_events(events)))
        return changes

    async def _ttls(self, lease_ids: Iterable[int]) -> dict[int, int]:
        """Return the granted TTLs of those leases that still exist."""
        wanted, ttls_s = list(lease_ids), {}
        for start in range(0, len(wanted), _PARALLEL_CALLS):
            calls = map(self._client.lease.time_to_live, wanted[start : start + _PARALLEL_CALLS])
            ttls_s.update(
                {life.ID: life.grantedTTL for life in await asyncio.gather(*calls) if life.grantedTTL}
            )
        return ttls_s

    async def _poll_others(self) -> list[tuple[Kind, bytes]]:
        found = []
        status = await self._client.auth.status()
        if (auth := (status.authRevision, status.enabled)) != self._auth:
            records = await self._users()
            self._auth = auth_state(records) if records else auth
            found.append((Kind.USERS, encode_records(records)))
        if (mark := await self._compaction_mark()) > self._compact_revision:
            self._compact_revision = mark
            found.append((Kind.COMPACTION, mark.to_bytes(8, "big", signed=True)))
        return found

    async def _users(self) -> dict[bytes, bytes]:
        """Read the beginning of a snapshot, because no other call returns password hashes."""
        reader, records = SnapshotReader(allows_digest=True), dict[bytes, bytes]()
        with suppress(SnapshotError):  # etcd's snapshots have another format
            async with aclosing(self._client.maintenance.snapshot()) as chunks:
                async for chunk in chunks:
                    for key, value in reader.feed(chunk.data):
                        if key >= REVISION_PREFIX:
                            return records
                        if is_about_users(key):
                            records[key] = value
        return records

    async def _compaction_mark(self) -> int:
        """Return the mark.  A read tells whether it has moved, and a refused watch tells where."""
        known = max(self._compact_revision, 1)
        try:
            await self._client.range(b"\0", revision=known, count_only=True)
        except CompactedError:
            try:
                async with self._client.watch(b"\0", start_revision=known) as watcher:
                    await _next(watcher, asyncio.get_running_loop().time() + 1)
            except CompactedError as error:
                return error.compact_revision or self._compact_revision
        return self._compact_revision


async def _next(watcher: Watcher, deadline_s: float) -> WatchBatch | None:
    try:
        async with asyncio.timeout_at(deadline_s):
            return await anext(watcher)
    except TimeoutError:
        return None
