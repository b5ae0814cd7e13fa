"""What the operator asks of the members.

`MemberApi` is the interface; tests implement it with a fake cluster. Reading never raises an error: members
that don't answer are missing from the result.
"""

import asyncio
import copy
import logging
import re
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final, Protocol, TypeVar
from urllib.parse import urlsplit

import aiohttp
from google.protobuf.json_format import Parse, ParseError
from kvclient import ConnectionOptions, KvClientError, LearnerNotReadyError, UnhealthyClusterError
from kvclient._services.client import Client
from kvclient.errors import (
    AuthenticationFailedError,
    ConnectionFailedError,
    MemberNotFoundError,
    PermissionDeniedError,
)
from kvclient.tokens import Credentials
from kvnode.net.lookup import addresses_of
from kvnode.pb import rpc_pb2
from kvnode.status import ReasonCode, StatusCode

from kvoperator.clients.accounts import AccountsApi, accounts_of
from kvoperator.clients.addresses import PodAddresses
from kvoperator.clients.ailments import ailment_of, lost_by, until_read_fails, wait_unless_lost
from kvoperator.clients.following import FollowingApi, following_of
from kvoperator.clients.member_logins import MemberLogins
from kvoperator.clients.pod_http import ask_pod
from kvoperator.clients.tls import client_config, client_context
from kvoperator.errors import MemberError, MemberNotReadyError, MemberRefusedError
from kvoperator.model.fence import own_fence_in
from kvoperator.model.observed import Ailment, ClusterId, MemberId, Membership, MemberStatus, MemberView
from kvoperator.model.upgrade import Release

__all__ = ["MemberApi", "MemberClient", "MemberReport"]

logger = logging.getLogger(__name__)

_READ_TIMEOUT_S: Final = 2.0
_DIAL_TIMEOUT_S: Final = 1.5
_HTTP_FALLBACK_S: Final = 0.2
"""A member that serves clients normally answers within this time."""
_SILENT_S: Final = 2 * _HTTP_FALLBACK_S
"""After this time without any answer, a member that its leader has lost too gets no more time."""
_WRITE_TIMEOUT_S: Final = 8.0
"""Longer than an election, so that a change requested during one still reaches the new leader."""
_MAX_ANSWER_BYTES: Final = 256 << 10
_MAX_ACCOUNTS_BYTES: Final = 4 << 20
"""For the lists of roles and quotas. A team chooses the members' image, and so their answers."""
_MAX_MEMBERS: Final = 1000

_AUTH_PROBLEM: Final = (
    "authentication is on, and the members refuse the operator ({}). Put the username and password of a user "
    "with the role root into a Secret, and set spec.auth.secretName to its name"
)

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberReport:
    """The member list, if a quorum confirmed it, and the status of each member that answered, by ordinal."""

    membership: Membership | None
    statuses: Mapping[int, MemberStatus]
    problem: str = ""
    """Why the members refuse to answer, if they give a reason."""
    lacks_secret: bool = False
    unresolved: frozenset[int] = frozenset()
    """The members that didn't answer and whose DNS names don't resolve, as in a pod's first seconds."""
    ailments: Mapping[int, Ailment] = field(default_factory=dict)
    lost_by_leader: frozenset[MemberId] = frozenset()
    foreign_ids: Mapping[int, ClusterId] = field(default_factory=dict)
    """The other clusters that answered at members' addresses. Their answers are left out."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Answer:
    """The answer of one member."""

    status: MemberStatus | None = None
    membership: Membership | None = None
    problem: str = ""
    is_silent: bool = False
    """It has let a request wait in vain, so this pass asks it nothing more."""
    is_unresolved: bool = False


def _status(answer: rpc_pb2.StatusResponse) -> MemberStatus:
    return MemberStatus(
        member_id=MemberId(answer.header.member_id),
        cluster_id=ClusterId(answer.header.cluster_id),
        leader_id=MemberId(answer.leader) if answer.leader else None,
        term=answer.raftTerm,
        applied_index=answer.raftAppliedIndex,
        is_learner=answer.isLearner,
        is_linearizable=False,
        revision=answer.header.revision,
        data_bytes=answer.dbSize,
        memory_warning=answer.memoryWarning,
        memory_bytes=answer.memoryBytes,
        last_skip_s=answer.lastSkipTime,
        is_out_of_space=any("alarm:NOSPACE" in error for error in answer.errors),
        has_raised_nospace=any(
            f"memberID:{answer.header.member_id} alarm:NOSPACE" in error for error in answer.errors
        ),
        is_fenced=any(ReasonCode.SWITCHED.numbers_in(error) is not None for error in answer.errors),
        own_fence=own_fence_in(" ".join(answer.errors)),
        has_corrupt_alarm=any("memberID:0 alarm:CORRUPT" in error for error in answer.errors),
    )


def _is_access_refused(error: KvClientError) -> bool:
    is_denied = isinstance(error, AuthenticationFailedError | PermissionDeniedError)
    return is_denied or error.text == "etcdserver: user name is empty"


def _membership(answer: rpc_pb2.MemberListResponse) -> Membership:
    members: list[MemberView] = []
    readers: list[MemberView] = []
    for member in answer.members:
        view = MemberView(
            id=MemberId(member.ID),
            name=member.name,
            peer_urls=tuple(member.peerURLs),
            is_learner=member.isLearner,
        )
        (readers if member.isReader else members).append(view)
    return Membership(
        cluster_id=ClusterId(answer.header.cluster_id), members=tuple(members), readers=tuple(readers)
    )


def _report_of(answers: Mapping[int, _Answer], cluster_id: int | None) -> MemberReport:
    """Believe a quorum of the recorded cluster, or else of the cluster that answers at the most addresses."""
    ids = {n: answer.status.cluster_id for n, answer in answers.items() if answer.status is not None}
    counts = Counter(ids.values())
    membership = max(
        (answer.membership for answer in answers.values() if answer.membership is not None),
        key=lambda found: (found.cluster_id == cluster_id, counts[found.cluster_id]),
        default=None,
    )
    foreign_ids = {n: found for n, found in ids.items() if membership and found != membership.cluster_id}
    own = {n: answer for n, answer in answers.items() if n not in foreign_ids}
    return MemberReport(
        unresolved=frozenset(n for n, answer in own.items() if answer.is_unresolved),
        membership=membership,
        statuses={n: answer.status for n, answer in own.items() if answer.status is not None},
        problem=next((answer.problem for answer in own.values() if answer.problem), ""),
        foreign_ids=foreign_ids,
    )


async def _resolves(endpoint: str) -> bool:
    try:
        async with asyncio.timeout(_DIAL_TIMEOUT_S):
            await addresses_of(urlsplit(endpoint).hostname or "")
    except OSError:
        return False
    return True


class MemberApi(Protocol):
    """The members of one KVCluster. ``endpoints`` are the client URLs of running pods, by ordinal."""

    async def observe(self, endpoints: Mapping[int, str], cluster_id: int | None = None) -> MemberReport:
        """``cluster_id`` is the recorded one. Another cluster may have got the address of a dead pod."""
        ...

    async def until_one_fails(self, endpoints: Sequence[str]) -> None:
        """Return once a linearizable read fails on one of these members."""
        ...

    async def step_aside(self, endpoint: str) -> None:
        """Tell a member that others serve. Raises MemberError."""
        ...

    async def release(self, endpoint: str) -> Release | None:
        """The member's version and the cluster's feature level; None without an answer."""
        ...

    def accounts(
        self, endpoints: Sequence[str], credentials: Credentials | None
    ) -> AbstractAsyncContextManager[AccountsApi]:
        """The users and roles, for a caller with these credentials."""
        ...

    def following(self, endpoints: Sequence[str]) -> AbstractAsyncContextManager[FollowingApi]: ...

    async def add_learner(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        """Raises MemberError."""
        ...

    async def add_reader(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        """Raises MemberError."""
        ...

    async def promote(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        """Raises MemberNotReadyError while the learner lags, and other MemberErrors."""
        ...

    async def remove(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        """Remove a member; succeeds if it was removed before. Raises MemberError."""
        ...

    async def update(self, endpoints: Sequence[str], member_id: MemberId, peer_url: str) -> None:
        """Raises MemberError."""
        ...

    async def move_leader(self, endpoints: Sequence[str], target_id: MemberId) -> None:
        """Raises MemberError."""
        ...


class MemberClient:
    """`MemberApi` over gRPC.

    Each call makes a new client. The pods' addresses change with every restart, and a pass asks so little
    that keeping connections isn't worth it.
    """

    def __init__(
        self,
        tls_directory: Path | None = None,
        credentials: Credentials | None = None,
        logins: MemberLogins | None = None,
        addresses: PodAddresses | None = None,
    ) -> None:
        self._addresses = addresses or PodAddresses()
        self._logins = logins or MemberLogins()
        self._credentials = credentials
        self._tls_directory = tls_directory
        self._context: ssl.SSLContext | None = None
        self._tls = None if tls_directory is None else client_config(tls_directory)

    def _client(
        self, endpoints: Sequence[str], timeout_s: float, max_answer_bytes: int = _MAX_ANSWER_BYTES
    ) -> Client:
        make = partial(self._new_client, endpoints, max_answer_bytes)
        if self._credentials is None:
            return make(timeout_s)
        return self._logins.client(make, endpoints, self._credentials, timeout_s)

    def _new_client(self, endpoints: Sequence[str], max_answer_bytes: int, timeout_s: float) -> Client:
        return Client(
            endpoints,
            tls=self._tls,
            credentials=self._credentials,
            timeout_s=timeout_s,
            connecting=ConnectionOptions(
                dial_timeout_s=_DIAL_TIMEOUT_S, tunnel=self._addresses, max_receive_bytes=max_answer_bytes
            ),
        )

    def _as_user(self, credentials: Credentials | None) -> "MemberClient":
        caller = copy.copy(self)
        caller._credentials = credentials
        return caller

    async def observe(self, endpoints: Mapping[int, str], cluster_id: int | None = None) -> MemberReport:
        if not endpoints:
            return MemberReport(membership=None, statuses={})
        # Use one client for all members, to log in only once.
        answers = await self._ask_all(endpoints)
        report = _report_of(answers, cluster_id)
        is_doubtful = report.membership.cluster_id != cluster_id if report.membership else report.problem
        if is_doubtful and self._credentials and cluster_id and len(endpoints) > 1:
            # That one login may have gone to another cluster.
            for alone in await asyncio.gather(*(self._ask_all({n: url}) for n, url in endpoints.items())):
                answers |= alone
            report = _report_of(answers, cluster_id)
        silent = {n for n, answer in answers.items() if answer.is_silent}.union(report.foreign_ids)
        return await self._with_ailments(report, endpoints, silent)

    async def _ask_all(self, endpoints: Mapping[int, str]) -> dict[int, _Answer]:
        heard: set[str] = set()
        async with self._client(list(endpoints.values()), _READ_TIMEOUT_S) as client:
            asks = {url: asyncio.create_task(self._ask(client, url, heard)) for url in endpoints.values()}
            await wait_unless_lost(asks.values(), partial(self._are_lost, asks, heard), _SILENT_S)
        return {
            n: _Answer(is_silent=True) if asks[url].cancelled() else asks[url].result()
            for n, url in endpoints.items()
        }

    async def _are_lost(self, asks: Mapping[str, asyncio.Task[_Answer]], heard: set[str]) -> bool:
        """Whether the members that we still wait for are silent, and their leader has lost them too."""
        answers = {url: ask.result() for url, ask in asks.items() if ask.done()}
        late = asks.keys() - answers.keys()
        answered_ids = {answer.status.member_id for answer in answers.values() if answer.status}
        for url, answer in answers.items():
            if answer.membership and answer.status and answer.status.leader_id == answer.status.member_id:
                missing_ids = {member.id for member in answer.membership.members} - answered_ids
                if len(missing_ids) >= len(late) and heard.isdisjoint(late):
                    async with self._http() as session:
                        return missing_ids <= await lost_by(session, url) and heard.isdisjoint(late)
        return False

    async def _with_ailments(
        self, report: MemberReport, endpoints: Mapping[int, str], silent: set[int]
    ) -> MemberReport:
        statuses = report.statuses
        well = {n for n, status in statuses.items() if status.is_linearizable or status.is_learner}
        if not (others := endpoints.keys() - well):
            return report
        leader = next((n for n in well if statuses[n].leader_id == statuses[n].member_id), None)
        asked = sorted(others - silent)
        async with self._http() as session:
            found = await asyncio.gather(*(ailment_of(session, endpoints[n]) for n in asked))
            ailments = {n: ailment for n, ailment in zip(asked, found, strict=True) if ailment}
            if leader is not None and others.difference(ailments, statuses):
                report = replace(report, lost_by_leader=await lost_by(session, endpoints[leader]))
        return replace(report, ailments=ailments)

    async def until_one_fails(self, endpoints: Sequence[str]) -> None:
        async with self._http() as session:
            await until_read_fails(session, endpoints)

    async def step_aside(self, endpoint: str) -> None:
        # The member can't grant a login, so try the certificate alone before the last token.
        has_both = self._tls is not None and self._credentials is not None
        for caller in (self._as_user(None), self) if has_both else (self,):
            try:
                async with caller._client([endpoint], _READ_TIMEOUT_S) as client:
                    await client.cluster.step_aside(endpoint)
                return
            except KvClientError as error:
                if caller is self:
                    raise MemberError(str(error)) from error

    async def _ask(self, client: Client, endpoint: str, heard: set[str]) -> _Answer:
        """Ask a member over gRPC, or over HTTP while it starts.

        A starting member already listens, but lets gRPC connections wait until it can serve clients.
        The endpoint is added to ``heard`` as soon as HTTP shows that the member isn't silent.
        """
        with ExitStack() as tasks:
            over_grpc = asyncio.create_task(self._ask_over_grpc(client, endpoint))
            tasks.callback(over_grpc.cancel)
            await asyncio.wait((over_grpc,), timeout=_HTTP_FALLBACK_S)
            if over_grpc.done() and over_grpc.result() != _Answer():
                return over_grpc.result()
            # All three wait at the same time, so that a silent member costs one timeout.
            resolves = asyncio.create_task(_resolves(endpoint))
            tasks.callback(resolves.cancel)
            asked_s = time.monotonic()
            code, status = await self._status_over_http(endpoint)
            is_silent = not code and time.monotonic() - asked_s > _HTTP_FALLBACK_S
            if not is_silent:
                heard.add(endpoint)
            is_leaderless = status is not None and status.leader_id is None
            if code != HTTPStatus.SERVICE_UNAVAILABLE and not is_leaderless:
                if (answer := await over_grpc) != _Answer():
                    return answer
                if status is None and not is_silent:
                    status = await self._status_by_certificate(endpoint)
            return _Answer(status=status, is_silent=is_silent, is_unresolved=not (status or await resolves))

    async def _ask_over_grpc(self, client: Client, endpoint: str) -> _Answer:
        status = None
        try:
            status = _status(await client.maintenance.status(endpoint, with_memory=True))
            if status.is_learner:
                return _Answer(status=status)
            # A linearizable list proves a quorum, and that this member has applied all earlier writes.
            listed = await client.cluster.list_members(endpoint=endpoint)
            if len(listed.members) > _MAX_MEMBERS:
                return _Answer(status=status, problem=f"{endpoint} lists more than {_MAX_MEMBERS} members")
            if status.leader_id == status.member_id:
                auth = await client.auth.status(endpoint=endpoint)
                status = replace(status, has_login=auth.enabled)
            return _Answer(status=replace(status, is_linearizable=True), membership=_membership(listed))
        except KvClientError as error:
            logger.debug("member did not answer", extra={"endpoint": endpoint, "error": str(error)})
            if _is_access_refused(error):
                return _Answer(status=status, problem=_AUTH_PROBLEM.format(error.text))
        return _Answer(status=status)

    async def _status_by_certificate(self, endpoint: str) -> MemberStatus | None:
        """Ask over gRPC with the certificate alone.

        A login with a password needs a quorum, and the HTTP API ignores the certificate's user name.
        """
        if self._tls is None or self._credentials is None:
            return None
        async with self._as_user(None)._client([endpoint], _READ_TIMEOUT_S) as client:
            try:
                return _status(await client.maintenance.status(endpoint))
            except KvClientError:
                return None

    def _http(self) -> aiohttp.ClientSession:
        if self._tls_directory is not None and self._context is None:
            self._context = client_context(self._tls_directory)  # slow with a system's whole bundle of CAs
        timeout = aiohttp.ClientTimeout(total=_READ_TIMEOUT_S)
        connector = aiohttp.TCPConnector(ssl=self._context or True, resolver=self._addresses)
        return aiohttp.ClientSession(connector=connector, timeout=timeout)

    async def release(self, endpoint: str) -> Release | None:
        try:
            async with self._http() as session:
                lines = ("kvnode_version", "kvnode_cluster_feature_level")
                _, metrics = await ask_pod(session, f"{endpoint}/metrics", lines=lines)
        except (aiohttp.ClientError, TimeoutError, OSError):
            return None
        version = re.search(r'^kvnode_version\{version="([\w.+-]{1,64})"', metrics, re.MULTILINE)
        level = re.search(r"^kvnode_cluster_feature_level (\d{1,9})", metrics, re.MULTILINE)
        return Release(version[1], int(level[1]) if level else 0) if version else None

    async def _status_over_http(self, endpoint: str) -> tuple[int, MemberStatus | None]:
        """Ask a member that doesn't serve gRPC yet. Return the HTTP code (0 without an answer) and its
        status.

        When the quorum is lost, the applied index helps the user choose the member to recover from.
        """
        try:
            async with self._http() as session:
                code, text = await ask_pod(session, f"{endpoint}/v3/maintenance/status", body={})
            if code != HTTPStatus.OK:
                return code, None
            return code, _status(Parse(text, rpc_pb2.StatusResponse(), ignore_unknown_fields=True))
        except (aiohttp.ClientError, TimeoutError, OSError, ParseError) as error:
            logger.debug(
                "member returned no status over HTTP", extra={"endpoint": endpoint, "error": str(error)}
            )
            return 0, None

    def accounts(
        self, endpoints: Sequence[str], credentials: Credentials | None
    ) -> AbstractAsyncContextManager[AccountsApi]:
        return accounts_of(
            self._as_user(credentials)._client(endpoints, _WRITE_TIMEOUT_S, _MAX_ACCOUNTS_BYTES)
        )

    def following(self, endpoints: Sequence[str]) -> AbstractAsyncContextManager[FollowingApi]:
        return following_of(self._client(endpoints, _WRITE_TIMEOUT_S))

    async def add_learner(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        answer = await self._change(
            endpoints, lambda client: client.cluster.add_member([peer_url], is_learner=True)
        )
        return MemberId(answer.member.ID)

    async def add_reader(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        answer = await self._change(endpoints, lambda client: client.cluster.add_reader([peer_url]))
        return MemberId(answer.member.ID)

    async def promote(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        await self._change(endpoints, lambda client: client.cluster.promote_member(member_id))

    async def remove(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        try:
            await self._change(endpoints, lambda client: client.cluster.remove_member(member_id))
        except MemberRefusedError as error:
            # Member IDs are never reused, so an unknown member was removed before.
            if not isinstance(error.__cause__, MemberNotFoundError):
                raise

    async def update(self, endpoints: Sequence[str], member_id: MemberId, peer_url: str) -> None:
        await self._change(endpoints, lambda client: client.cluster.update_member(member_id, [peer_url]))

    async def move_leader(self, endpoints: Sequence[str], target_id: MemberId) -> None:
        await self._change(endpoints, lambda client: client.maintenance.move_leader(target_id))

    async def _change(self, endpoints: Sequence[str], call: Callable[[Client], Awaitable[T]]) -> T:
        async with self._client(endpoints, _WRITE_TIMEOUT_S) as client:
            try:
                return await call(client)
            except LearnerNotReadyError as error:
                raise MemberNotReadyError(str(error)) from error
            except ConnectionFailedError as error:
                raise MemberError(str(error)) from error
            except KvClientError as error:
                refused = isinstance(error, UnhealthyClusterError) or error.code in (
                    StatusCode.FAILED_PRECONDITION,
                    StatusCode.INVALID_ARGUMENT,
                    StatusCode.NOT_FOUND,
                )
                raise (MemberRefusedError if refused else MemberError)(str(error)) from error
