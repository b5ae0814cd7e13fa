"""Calls that list and change the members of the cluster."""

from collections.abc import Sequence

from kvnode.pb import readers_pb2, rpc_pb2, serving_pb2
from kvnode.status import StatusCode

from kvclient import methods
from kvclient._transport.connection import Connections
from kvclient.errors import KvClientError

__all__ = ["ClusterCalls", "role_of"]


def role_of(member: rpc_pb2.Member | rpc_pb2.StatusResponse, leader_id: int) -> str:
    """Return ``leader``, ``follower``, ``learner`` or ``reader``."""
    if leader_id == (member.ID if isinstance(member, rpc_pb2.Member) else member.header.member_id):
        return "leader"
    return "reader" if member.isReader else "learner" if member.isLearner else "follower"


class ClusterCalls:
    """Calls of the Cluster service; reached as ``client.cluster``."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections

    async def list_members(
        self,
        *,
        is_linearizable: bool = True,
        endpoint: str | None = None,
        timeout_s: float | None = None,
    ) -> rpc_pb2.MemberListResponse:
        """Return all members.  Without ``is_linearizable``, the list may be stale, but needs no quorum."""
        request = rpc_pb2.MemberListRequest(linearizable=is_linearizable)
        return await self._connections.unary(
            methods.MEMBER_LIST, request, timeout_s=timeout_s, endpoint=endpoint
        )

    async def problems(
        self, *, endpoint: str | None = None, timeout_s: float | None = None
    ) -> dict[int, str]:
        """Return why members can't serve or be reached, by their IDs, as far as one member knows."""
        answer = await self._connections.unary(
            methods.PROBLEMS, serving_pb2.ProblemsRequest(), timeout_s=timeout_s, endpoint=endpoint
        )
        return {problem.member_id: problem.text for problem in answer.problems}

    async def step_aside(self, endpoint: str, *, timeout_s: float | None = None) -> None:
        """Tell a member that others serve.  If it can't, it disconnects its clients for five seconds."""
        await self._connections.unary(
            methods.STEP_ASIDE, serving_pb2.StepAsideRequest(), timeout_s=timeout_s, endpoint=endpoint
        )

    async def add_member(
        self, peer_urls: Sequence[str], *, is_learner: bool = False, timeout_s: float | None = None
    ) -> rpc_pb2.MemberAddResponse:
        """Add a member that will be started at ``peer_urls``."""
        request = rpc_pb2.MemberAddRequest(peerURLs=peer_urls, isLearner=is_learner)
        return await self._connections.unary(methods.MEMBER_ADD, request, timeout_s=timeout_s)

    async def add_reader(
        self, peer_urls: Sequence[str], *, skip_delay: bool = False, timeout_s: float | None = None
    ) -> rpc_pb2.MemberAddResponse:
        """Add a reader that will be started at ``peer_urls``: it serves all requests, but never votes.

        The first reader raises the cluster's feature level, which limits how far members can be downgraded.
        A cluster with data refuses it until all members have run for ``--feature-level-delay``, unless you
        set ``skip_delay``.
        """
        request = readers_pb2.ReaderAddRequest(peerURLs=peer_urls, skipDelay=skip_delay)
        try:
            return await self._connections.unary(methods.READER_ADD, request, timeout_s=timeout_s)
        except KvClientError as error:
            if error.code is not StatusCode.UNIMPLEMENTED:
                raise
            text = "this server has no readers; they need kvcluster"
            raise KvClientError(text, code=error.code) from error

    async def remove_member(
        self, member_id: int, *, timeout_s: float | None = None
    ) -> rpc_pb2.MemberRemoveResponse:
        """Remove a member.  Its ID can't be used again."""
        request = rpc_pb2.MemberRemoveRequest(ID=member_id)
        return await self._connections.unary(methods.MEMBER_REMOVE, request, timeout_s=timeout_s)

    async def update_member(
        self, member_id: int, peer_urls: Sequence[str], *, timeout_s: float | None = None
    ) -> rpc_pb2.MemberUpdateResponse:
        """Change a member's peer URLs."""
        request = rpc_pb2.MemberUpdateRequest(ID=member_id, peerURLs=peer_urls)
        return await self._connections.unary(methods.MEMBER_UPDATE, request, timeout_s=timeout_s)

    async def promote_member(
        self, member_id: int, *, timeout_s: float | None = None
    ) -> rpc_pb2.MemberPromoteResponse:
        """Make a learner a voter.

        Raises:
            LearnerNotReadyError: It has not caught up yet; try again later.
        """
        request = rpc_pb2.MemberPromoteRequest(ID=member_id)
        return await self._connections.unary(methods.MEMBER_PROMOTE, request, timeout_s=timeout_s)
