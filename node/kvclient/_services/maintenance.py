"""Maintenance of single members: status, snapshots, hashes, alarms, leadership."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Final, Literal

from grpc import aio
from kvnode.pb import load_pb2, rpc_pb2
from kvnode.status import StatusCode

from kvclient import methods
from kvclient._base.arguments import one_of
from kvclient._transport.connection import Connections, error_from_rpc
from kvclient.errors import KvClientError, NotLeaderError, SnapshotDamagedError
from kvclient.tokens import token_metadata

__all__ = ["DowngradeAction", "MaintenanceCalls", "MovedLeadership", "SnapshotChunk", "SnapshotFormat"]

DowngradeAction = Literal["validate", "enable", "cancel"]
SnapshotFormat = Literal["kvcluster", "etcd"]

_DOWNGRADES: Final[dict[str, rpc_pb2.DowngradeRequest.DowngradeAction.ValueType]] = {
    "validate": rpc_pb2.DowngradeRequest.VALIDATE,
    "enable": rpc_pb2.DowngradeRequest.ENABLE,
    "cancel": rpc_pb2.DowngradeRequest.CANCEL,
}

_FORMATS: Final = {name: ("kvcluster-snapshot-format", name) for name in ("kvcluster", "etcd")}
_DIGEST_BYTES: Final = 32

# A snapshot may take any time in total, but fails if no data arrives for this long.
_STALL_TIMEOUT_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """A piece of a snapshot, in order."""

    data: bytes
    remaining_bytes: int
    """The server's estimate of what it still has to send."""
    is_digest: bool
    """Whether this is the last chunk: the SHA-256 of all data before it, already verified.  Write it to the
    file too, because snapshot files end with it."""
    endpoint: str
    version: str


@dataclass(frozen=True, slots=True)
class MovedLeadership:
    """The result of a leadership transfer."""

    from_id: int
    response: rpc_pb2.MoveLeaderResponse


class MaintenanceCalls:
    """Calls of the Maintenance service; reached as ``client.maintenance``.

    An ``endpoint`` may belong to any member, even if it isn't one of the client's endpoints.  Without it, any
    of the client's endpoints answers.
    """

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def status(
        self, endpoint: str | None = None, *, timeout_s: float | None = None, with_memory: bool = False
    ) -> rpc_pb2.StatusResponse:
        """Return the member's status.  This works without a quorum.

        ``with_memory`` fills in ``memoryBytes``, which etcd leaves at 0.
        """
        return await self._connections.unary(
            methods.STATUS,
            rpc_pb2.StatusRequest(withMemory=with_memory),
            timeout_s=timeout_s,
            endpoint=endpoint,
        )

    async def load(
        self,
        endpoint: str | None = None,
        *,
        limit: int = 100,
        prefix: bytes = b"",
        timeout_s: float | None = None,
    ) -> load_pb2.TopResponse:
        """Return the clients and prefixes that load this member most.  etcd doesn't have this call.

        With a ``prefix``, the answer also lists the heaviest folders and keys in it.
        """
        request = load_pb2.TopRequest(limit=limit, prefix=prefix)
        return await self._connections.unary(methods.LOAD, request, timeout_s=timeout_s, endpoint=endpoint)

    async def hash_kv(
        self, endpoint: str | None = None, *, revision: int = 0, timeout_s: float | None = None
    ) -> rpc_pb2.HashKVResponse:
        """Return a hash of the member's history up to ``revision`` (0 = all).

        If ``hash_revision`` and ``compact_revision`` of two members are equal, their hashes must be equal.
        """
        request = rpc_pb2.HashKVRequest(revision=revision)
        return await self._connections.unary(methods.HASH_KV, request, timeout_s=timeout_s, endpoint=endpoint)

    async def alarms(self, *, timeout_s: float | None = None) -> rpc_pb2.AlarmResponse:
        """Return the raised alarms."""
        return await self._connections.unary(
            methods.ALARM, rpc_pb2.AlarmRequest(), timeout_s=timeout_s, is_read=True
        )

    async def disarm(
        self, alarm: rpc_pb2.AlarmMember, *, timeout_s: float | None = None
    ) -> rpc_pb2.AlarmResponse:
        """Clear an alarm that `alarms` returned."""
        request = rpc_pb2.AlarmRequest(
            action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
        )
        return await self._connections.unary(methods.ALARM, request, timeout_s=timeout_s)

    async def defragment(
        self, endpoint: str | None = None, *, timeout_s: float | None = None
    ) -> rpc_pb2.DefragmentResponse:
        """Release the disk space of deleted records.  If this fails, it is safe to call it again."""
        return await self._connections.unary(
            methods.DEFRAGMENT, rpc_pb2.DefragmentRequest(), timeout_s=timeout_s, endpoint=endpoint
        )

    async def move_leader(self, target_id: int, *, timeout_s: float | None = None) -> MovedLeadership:
        """Transfer leadership to the voter ``target_id``.

        Only the leader can do it.  So this call first looks for the leader, among the client's endpoints and
        then among the client URLs of all members.

        Raises:
            NotLeaderError: The leader can't be reached.
        """
        leader, leader_id = await self._leader()
        request = rpc_pb2.MoveLeaderRequest(targetID=target_id)
        response = await self._connections.unary(
            methods.MOVE_LEADER, request, timeout_s=timeout_s, endpoint=leader
        )
        return MovedLeadership(leader_id, response)

    async def snapshot(
        self,
        endpoint: str | None = None,
        *,
        stall_timeout_s: float = _STALL_TIMEOUT_S,
        file_format: SnapshotFormat = "kvcluster",
    ) -> AsyncGenerator[SnapshotChunk, None]:
        """Yield a consistent copy of the whole store in chunks.

        The checksum comes last, so the copy is only valid if the iteration ends without an error.

        Args:
            file_format: kvcluster's is faster, etcd's is for ``etcdutl``.  etcd always sends its own.

        Raises:
            SnapshotDamagedError: The checksum is wrong, or the stream ended before it.
            KvClientError: The member failed, or sent nothing for ``stall_timeout_s``.
        """
        import hashlib  # slow to import, and few programs need it

        digest = hashlib.sha256()
        format_header = one_of("file_format", file_format, _FORMATS)
        async with AsyncExitStack() as stack:
            token = await self._snapshot_token(endpoint)
            channel, source = await self._connections.channel(stack, endpoint, is_download=True)
            method = methods.SNAPSHOT
            call: aio.UnaryStreamCall[rpc_pb2.SnapshotRequest, rpc_pb2.SnapshotResponse]
            call = channel.unary_stream(method.path, method.serialize, method.deserialize)(
                rpc_pb2.SnapshotRequest(),
                metadata=aio.Metadata(format_header, *token_metadata(token)),
            )
            try:
                # The last message is the checksum.  Only its position tells it from data, so read one message
                # ahead.
                message = await _next_blob(call, source, stall_timeout_s)
                while message is not None:
                    next_message = await _next_blob(call, source, stall_timeout_s)
                    if next_message is None:
                        break
                    digest.update(message.blob)
                    yield SnapshotChunk(message.blob, message.remaining_bytes, False, source, message.version)
                    message = next_message
            finally:
                call.cancel()
            if message is None or len(message.blob) != _DIGEST_BYTES:
                raise SnapshotDamagedError(
                    "the snapshot ended before its checksum", code=StatusCode.DATA_LOSS, endpoint=source
                )
            if message.blob != digest.digest():
                raise SnapshotDamagedError(
                    f"the snapshot's SHA-256 is {digest.hexdigest()}, the server sent {message.blob.hex()}",
                    code=StatusCode.DATA_LOSS,
                    endpoint=source,
                )
            yield SnapshotChunk(message.blob, 0, True, source, message.version)

    async def downgrade(self, action: DowngradeAction, version: str = "") -> rpc_pb2.DowngradeResponse:
        """Check whether the cluster can be downgraded to ``version``, or start or cancel a downgrade."""
        request = rpc_pb2.DowngradeRequest(action=one_of("action", action, _DOWNGRADES), version=version)
        return await self._connections.unary(methods.DOWNGRADE, request)

    # -- private ---------------------------------------------------------------

    async def _snapshot_token(self, endpoint: str | None) -> str:
        """Return a valid token, because it can't be renewed while a snapshot is being sent."""
        token = await self._connections.tokens.current()
        if token:
            await self.status(endpoint)  # renews the token if it is outdated
            token = await self._connections.tokens.current()
        return token

    async def _leader(self) -> tuple[str, int]:
        """Return the leader's endpoint and ID."""
        tried: dict[str, None] = {}
        for endpoint in self._connections.endpoints:
            tried[endpoint] = None
            leader_id = await self._id_if_leader(endpoint)
            if leader_id:
                return endpoint, leader_id
        response = await self._connections.unary(
            methods.MEMBER_LIST, rpc_pb2.MemberListRequest(linearizable=False)
        )
        for member in response.members:
            for url in member.clientURLs:
                leader_id = 0 if url in tried else await self._id_if_leader(url)
                if leader_id:
                    return url, leader_id
        raise NotLeaderError(
            f"no leader among the endpoints {', '.join(tried)} and the members' client URLs",
            code=StatusCode.FAILED_PRECONDITION,
        )

    async def _id_if_leader(self, endpoint: str) -> int:
        try:
            status = await self.status(endpoint)
        except KvClientError:
            return 0
        return status.leader if status.leader == status.header.member_id else 0


async def _next_blob(
    call: aio.UnaryStreamCall[rpc_pb2.SnapshotRequest, rpc_pb2.SnapshotResponse],
    endpoint: str,
    stall_timeout_s: float,
) -> rpc_pb2.SnapshotResponse | None:
    try:
        async with asyncio.timeout(stall_timeout_s):
            message = await call.read()
    except TimeoutError:
        raise KvClientError(
            f"the member sent no more of the snapshot for {stall_timeout_s:g} s",
            code=StatusCode.DEADLINE_EXCEEDED,
            endpoint=endpoint,
        ) from None
    except aio.AioRpcError as error:
        raise error_from_rpc(error, endpoint) from None
    return message if isinstance(message, rpc_pb2.SnapshotResponse) else None
