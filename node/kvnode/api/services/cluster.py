"""The Cluster service: adds, removes, changes and lists members."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from kvnode.api.errors import BadMemberUrlsError
from kvnode.api.gate import Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call
from kvnode.apply.cluster_commands import member_message
from kvnode.apply.errors import MemberNotFoundError
from kvnode.config.urls import parse_url
from kvnode.pb import serving_pb2
from kvnode.pb.readers_pb2 import ReaderAddRequest
from kvnode.pb.rpc_pb2 import (
    Member,
    MemberAddRequest,
    MemberAddResponse,
    MemberListRequest,
    MemberListResponse,
    MemberPromoteRequest,
    MemberPromoteResponse,
    MemberRemoveRequest,
    MemberRemoveResponse,
    MemberUpdateRequest,
    MemberUpdateResponse,
)

__all__ = ["ClusterService"]

_PATH = "/etcdserverpb.Cluster/"

#: The most peer URLs of one member.  Every other member stores, lists and tries each URL; a request with
#: 20,000 took 140 ms.
MAX_URLS: Final = 128


class ClusterService:
    """etcdserverpb.Cluster, kvcluster.Readers and kvcluster.Serving.  Their headers carry no revision."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member

    def rpcs(self) -> Sequence[Rpc]:
        unary = partial(self._gate.unary, has_revision=False)
        change = partial(Policy, Access.ROOT, Token.CONFIRMED_WITH_ROLES)
        return (
            unary(f"{_PATH}MemberAdd", self.add, change(audit="peerURLs isLearner")),
            unary(f"{_PATH}MemberRemove", self.remove, change(audit="ID")),
            unary(f"{_PATH}MemberUpdate", self.update, change(audit="ID peerURLs")),
            unary(f"{_PATH}MemberList", self.list, Policy(Access.ANY_USER, Token.LOCAL, audit="")),
            unary(f"{_PATH}MemberPromote", self.promote, change(audit="ID")),
            unary("/kvcluster.Readers/Add", self.add_reader, change(audit="peerURLs")),
            unary(
                "/kvcluster.Serving/Problems", self.problems, Policy(Access.ANY_USER, Token.LOCAL, audit="")
            ),
            unary(
                "/kvcluster.Serving/StepAside", self.step_aside, Policy(Access.ROOT, Token.LOCAL, audit="")
            ),
        )

    async def problems(
        self, request: serving_pb2.ProblemsRequest, call: Call
    ) -> serving_pb2.ProblemsResponse:
        found = self._member.step_aside.problems()
        problems = [serving_pb2.Problem(member_id=member_id, text=text) for member_id, text in found.items()]
        return serving_pb2.ProblemsResponse(problems=problems)

    async def step_aside(
        self, request: serving_pb2.StepAsideRequest, call: Call
    ) -> serving_pb2.StepAsideResponse:
        self._member.step_aside.others_serve()
        return serving_pb2.StepAsideResponse()

    async def add(self, request: MemberAddRequest, call: Call) -> MemberAddResponse:
        """Add a member, as a voter or as a learner; it gets an ID now and is started afterwards."""
        record = await self._member.reconfiguration.add(_checked_urls(request.peerURLs), request.isLearner)
        return MemberAddResponse(member=member_message(record), members=self._members())

    async def add_reader(self, request: ReaderAddRequest, call: Call) -> MemberAddResponse:
        """Add a member that serves all requests, but never votes."""
        urls = _checked_urls(request.peerURLs)
        record = await self._member.reconfiguration.add_reader(urls, skip_delay=request.skipDelay)
        return MemberAddResponse(member=member_message(record), members=self._members())

    async def remove(self, request: MemberRemoveRequest, call: Call) -> MemberRemoveResponse:
        """Remove a member; its ID is never used again."""
        await self._member.reconfiguration.remove(request.ID)
        return MemberRemoveResponse(members=self._members())

    async def update(self, request: MemberUpdateRequest, call: Call) -> MemberUpdateResponse:
        """Replace a member's peer URLs."""
        # Checked before the URLs, as in etcd.
        if self._member.applier.membership.get(request.ID) is None:
            raise MemberNotFoundError
        await self._member.reconfiguration.update(request.ID, _checked_urls(request.peerURLs))
        return MemberUpdateResponse(members=self._members())

    async def list(self, request: MemberListRequest, call: Call) -> MemberListResponse:
        """List the members, ordered by ID."""
        if request.linearizable:
            await self._member.consensus.confirm_linearizable()
        return MemberListResponse(members=self._members())

    async def promote(self, request: MemberPromoteRequest, call: Call) -> MemberPromoteResponse:
        """Turn a learner that has caught up into a voter."""
        await self._member.reconfiguration.promote(request.ID)
        return MemberPromoteResponse(members=self._members())

    def _members(self) -> Iterable[Member]:
        return [member_message(record) for record in self._member.applier.membership.sorted()]


def _checked_urls(urls: Iterable[str]) -> list[str]:
    """Check URLs and return them sorted, as they are stored."""
    checked = sorted(url.strip() for url in urls)
    if not 0 < len(checked) <= MAX_URLS:
        raise BadMemberUrlsError
    for url in checked:
        try:
            parse_url(url)
        except ValueError as error:
            raise BadMemberUrlsError from error
    return checked
