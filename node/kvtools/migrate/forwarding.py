"""Forwards the requests of a standby cluster's clients to its source, until the standby takes over."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from grpc import aio
from kvclient import methods
from kvclient._services.client import Client
from kvclient._services.pinned import ConnectionLostError
from kvclient._transport.connection import error_from_rpc
from kvclient.errors import ClientClosedError, ConnectionFailedError, KvClientError, was_refused
from kvnode.pb.follow_pb2 import RelayAnswer, RelayCall
from kvnode.pb.rpc_pb2 import CompactionRequest, CompactionResponse, RangeResponse, ResponseHeader
from kvnode.status import StatusCode

from kvtools.changes.errors import BackupError
from kvtools.changes.reader import current
from kvtools.migrate.feed import Feed
from kvtools.migrate.fence import FENCED

__all__ = ["FENCED", "Forwarder"]

#: As long as a standby's member waits for the answer to a forwarded call.
_TIMEOUT_S: Final = 7.0
_TIMED_OUT: Final = "etcdserver: request timed out at the source of this cluster"

_PATHS: Final = {
    RelayCall.PUT: methods.PUT.path,
    RelayCall.DELETE_RANGE: methods.DELETE_RANGE.path,
    RelayCall.TXN: methods.TXN.path,
    RelayCall.COMPACT: methods.COMPACT.path,
    RelayCall.LEASE_GRANT: methods.LEASE_GRANT.path,
    RelayCall.LEASE_REVOKE: methods.LEASE_REVOKE.path,
    # On the wire, a stream of one message each way is a unary call.
    RelayCall.LEASE_KEEP_ALIVE: methods.LEASE_KEEP_ALIVE.path,
    RelayCall.LEASE_TIME_TO_LIVE: methods.LEASE_TIME_TO_LIVE.path,
    RelayCall.LEASE_LEASES: methods.LEASE_LEASES.path,
}
_IDEMPOTENT: Final = frozenset(
    {RelayCall.REVISION, RelayCall.LEASE_KEEP_ALIVE, RelayCall.LEASE_TIME_TO_LIVE, RelayCall.LEASE_LEASES}
)
#: The answers to these calls have the source's newest revision.
_LINEARIZABLE: Final = frozenset({RelayCall.REVISION, RelayCall.PUT, RelayCall.DELETE_RANGE, RelayCall.TXN})


class Forwarder:
    """Forwards calls to the source.

    It does so only while `feed` is replicating, because the resulting revisions must reach the standby.
    """

    def __init__(self, source: Client) -> None:
        #: While `feed` is set, this client never reconnects.  It stays on the connection over which the
        #: source was verified to match the standby's copy, because a new connection might reach a restored
        #: cluster.
        self.source = source
        self.source_id = 0
        self.feed: Feed | None = None
        #: Why the cluster doesn't follow at the moment.
        self.problem = "the replicator is starting"
        #: Whether the source can be fenced (its writes blocked) without an alarm, which would fail its health
        #: probes.
        self.spares_probes = False
        #: Whether a switch of this cluster may have fenced the source.
        self.is_fencing = False
        self._is_paused = False
        self._writes_in_flight = 0
        self._is_idle = asyncio.Event()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Reject writes during this block.  The members retry them.

        Lease renewals are still forwarded.  Otherwise leases could expire at the source during a switch that
        is then refused.
        """
        self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = False

    async def drain(self) -> None:
        """Wait for the writes that began before the pause."""
        while self._writes_in_flight:
            self._is_idle.clear()
            await self._is_idle.wait()

    async def answer(self, call: RelayCall) -> RelayAnswer:
        feed = self.feed
        is_write = call.method not in _IDEMPOTENT
        if feed is None or (self._is_paused and is_write):
            return RelayAnswer(id=call.id, may_repeat=True, text=self.problem or "the switch is under way")
        self._writes_in_flight += is_write
        was_fencing = self.is_fencing
        try:
            return RelayAnswer(id=call.id, response=await self._call(self.source, call, feed))
        except ClientClosedError:
            text = f"{_TIMED_OUT}: the connection was lost"
            return RelayAnswer(id=call.id, may_repeat=not is_write, code=StatusCode.UNAVAILABLE, text=text)
        except (BackupError, ConnectionLostError) as error:
            return RelayAnswer(id=call.id, may_repeat=True, text=str(error))
        except KvClientError as error:
            is_unavailable = error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
            was_not_applied = isinstance(error, ConnectionFailedError) or was_refused(error.text)
            is_fenced = error.text == FENCED or (was_fencing and error.code is StatusCode.FAILED_PRECONDITION)
            if was_not_applied or is_fenced or (is_unavailable and not is_write):
                return RelayAnswer(id=call.id, may_repeat=True, text=f"the source has failed: {error}")
            if is_unavailable and not error.text.startswith("etcdserver: "):
                text = f"{_TIMED_OUT}: {error.text}"
                return RelayAnswer(id=call.id, code=StatusCode.UNAVAILABLE, text=text)
            return RelayAnswer(id=call.id, code=error.code, text=error.text)
        finally:
            self._writes_in_flight -= is_write
            self._is_idle.set()

    async def _call(self, source: Client, call: RelayCall, feed: Feed) -> bytes:
        min_revision = feed.read_revision
        if call.method == RelayCall.COMPACT:
            # Catch up first, or the compaction could remove revisions that the standby still needs.
            await feed.reach((await current(source)).revision)
        if call.method == RelayCall.REVISION:
            response = RangeResponse(header=await current(source)).SerializeToString()
        else:
            response = await self._send(source, _PATHS[call.method], call.request)
        if call.method == RelayCall.COMPACT:
            feed.compacted(CompactionRequest.FromString(call.request).revision)
        elif call.method in _LINEARIZABLE:
            # All responses have their header in the same field, so any response type can parse it.
            self._check_same_source(CompactionResponse.FromString(response).header, min_revision)
        return response

    def _check_same_source(self, header: ResponseHeader, min_revision: int) -> None:
        if header.cluster_id != self.source_id or header.revision < min_revision:
            raise KvClientError("the source was replaced or restored", code=StatusCode.UNAVAILABLE)

    async def _send(self, source: Client, path: str, request: bytes) -> bytes:
        """Send a client's request to the source, without an auth token.

        The token of `kvctl migrate` has the role root.  If the source has just enabled authentication,
        sending that token would give an anonymous client root's permissions.
        """
        async with source.open_channel() as (channel, endpoint):
            call: aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(path)
            try:
                response = await call(request, timeout=_TIMEOUT_S)
            except aio.AioRpcError as failure:
                error = error_from_rpc(failure, endpoint, is_write=True)
                if error.is_maybe_applied or was_refused(error.text):
                    source.avoid_endpoint(endpoint)
                raise error from None
        return response
