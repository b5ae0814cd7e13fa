"""Membership changes: the leader checks them and makes one at a time.

The checks are those of etcd's strict reconfiguration: the leader refuses a change after which the running
members could not form a quorum.  A wrong change can't be undone, so the operator makes the same checks before
it asks for one.
"""

import asyncio
import json
import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import ApplyError, MemberNotFoundError, PeerUrlExistsError, ReaderPromotionError
from kvnode.apply.levels import READER_LEVEL
from kvnode.apply.membership import (
    MemberAttributes,
    MemberChange,
    MemberRecord,
    encode_member_attributes,
    encode_member_change,
)
from kvnode.config.node import NodeConfig
from kvnode.config.urls import normalized
from kvnode.raft.errors import ConfChangeError, ProposalDroppedError
from kvnode.raft.quorum import majority
from kvnode.raft.types import NO_MEMBER, ConfChangeKind, MemberId
from kvnode.server.cluster.departure import Departure
from kvnode.server.cluster.ids import added_member_id
from kvnode.server.cluster.leadership import Leadership
from kvnode.server.cluster.leveling import LevelRaiser
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.outcomes import resolver
from kvnode.server.core.state import State
from kvnode.server.errors import (
    LeaderChangedError,
    LearnerNotReadyError,
    NoLeaderError,
    NotEnoughStartedMembersError,
    NotLeaderError,
    RequestTimeoutError,
    UnhealthyClusterError,
)
from kvnode.server.polling import wait_until
from kvnode.server.ports import PeerTransport
from kvnode.server.stats import MemberStats
from kvnode.status import KvError
from kvnode.storage.seal import FIRST_REVISION

__all__ = ["Reconfiguration"]

#: A member counts as healthy only when it has been connected for this long (etcd's rule).  Otherwise an
#: unstable connection could look good at the moment of the change.
HEALTHY_AFTER_S = 5.0

#: A learner may become a voter once its log has reached this share of the leader's (etcd's rule).
PROMOTE_SHARE = 0.9

#: To be promoted, it must also lag by at most this many entries, or ``--snapshot-catchup-entries`` if higher.
PROMOTE_LAG = 1_000

#: Pause between attempts while an earlier change is not applied yet, or leadership is being transferred.
RETRY_S = 0.02


class Reconfiguration:
    """Makes the membership changes that clients request.  A follower forwards the requests to its leader."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        transport: PeerTransport,
        calls: Calls,
        leadership: Leadership,
        leveling: LevelRaiser,
        stats: MemberStats,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._transport = transport
        self._calls = calls
        self._leadership = leadership
        self._leveling = leveling
        self._stats = stats
        self._own_id = consensus.node.member_id
        self._election_timeout_s = config.election_timeout_ms / 1000.0
        self._loop = asyncio.get_running_loop()
        self.departure = Departure(config, consensus, transport, calls)
        calls.serve("member_add", partial(self._answer, self._add))
        calls.serve("member_remove", partial(self._answer, self._remove))
        calls.serve("member_promote", partial(self._answer, self._promote))

    async def add(self, peer_urls: Sequence[str], is_learner: bool) -> MemberRecord:
        """Add a member and return its record.

        Raises:
            KvError: The URLs are taken, too many learners, unhealthy cluster, timeout.
        """
        request = {"peer_urls": list(peer_urls), "is_learner": is_learner}
        answer = await self._on_leader("member_add", request)
        return _record(answer["member"])

    async def add_reader(self, peer_urls: Sequence[str], *, skip_delay: bool = False) -> MemberRecord:
        """Add a reader (a learner that serves clients and is never promoted), and return its record.

        The first reader raises the cluster's feature level to ``READER_LEVEL``, if it is lower.

        Raises:
            KvError: The URLs are taken, the level can't rise yet, unhealthy cluster, timeout.
        """
        if self._state.applier.features.level < READER_LEVEL:
            await self._consensus.confirm_linearizable()
            # Check first, so that the level is not raised for a request that will be refused anyway.
            change = MemberChange(0, ConfChangeKind.ADD_LEARNER, NO_MEMBER, tuple(peer_urls), is_reader=True)
            if refusal := self._refusal(change):
                raise refusal
            has_data = self._state.applier.store.current_revision > FIRST_REVISION
            await self._leveling.reach(READER_LEVEL, waits=has_data and not skip_delay)
        request = {"peer_urls": list(peer_urls), "is_learner": True, "is_reader": True}
        return _record((await self._on_leader("member_add", request))["member"])

    async def remove(self, member_id: int) -> None:
        """Remove a member for good.

        Raises:
            KvError: Not found, not enough started members, unhealthy cluster, timeout.
        """
        await self._on_leader("member_remove", {"id": member_id})

    async def promote(self, member_id: int) -> None:
        """Make a learner a voter.

        Raises:
            KvError: Not found, not a learner, not in sync with the leader, timeout.
        """
        await self._on_leader("member_promote", {"id": member_id})

    async def update(self, member_id: int, peer_urls: Sequence[str]) -> None:
        """Change a member's peer URLs.

        Raises:
            KvError: Not found, the URLs are taken, timeout.
        """
        attributes = MemberAttributes(MemberId(member_id), peer_urls=tuple(peer_urls))
        # The member may have been added through another member a moment ago.
        await self._consensus.confirm_linearizable()
        membership = self._state.applier.membership
        if refusal := membership.check_attributes(attributes) or self._url_clash(member_id, peer_urls):
            raise refusal
        await self._consensus.propose_and_wait(
            CommandKind.MEMBER_ATTRIBUTES, encode_member_attributes(attributes)
        )

    async def _answer(
        self, change: Callable[[dict[str, Any]], Awaitable[dict[str, object]]], payload: bytes
    ) -> bytes:
        """Make a change as the leader.  ``_on_leader`` requests it, on this member or on another one."""
        result = await change(json.loads(payload))
        return json.dumps({**result, "applied": self._consensus.replica.applied_index}).encode()

    async def _on_leader(self, method: str, request: dict[str, object]) -> dict[str, Any]:
        """Have the leader make a change, then wait until this member has applied it too."""
        try:
            body = await self._calls.ask_leader(
                method, json.dumps(request).encode(), should_retry=_was_certainly_not_made
            )
        except NoLeaderError:
            if method == "member_add":
                raise UnhealthyClusterError from None
            raise
        result: dict[str, Any] = json.loads(body)
        # A removed member may never receive the later entries, so it must not wait for them.
        if request.get("id") != self._own_id or method != "member_remove":
            index = result["applied"]
            replica = self._consensus.replica
            if not await wait_until(lambda: replica.applied_index >= index, self._config.request_timeout_s):
                raise RequestTimeoutError
        return result

    async def _add(self, request: dict[str, Any]) -> dict[str, object]:
        peer_urls = tuple(request["peer_urls"])
        is_learner = request["is_learner"]
        member_id = MemberId(added_member_id(peer_urls, self._config.initial_cluster_token, os.urandom(16)))
        kind = ConfChangeKind.ADD_LEARNER if is_learner else ConfChangeKind.ADD_VOTER
        is_reader = request.get("is_reader", False)
        await self._propose(MemberChange(0, kind, member_id, peer_urls, is_reader=is_reader))
        record = self._state.applier.membership.get(member_id)
        if record is None:
            raise MemberNotFoundError
        return {"member": record._asdict()}

    async def _remove(self, request: dict[str, Any]) -> dict[str, object]:
        await self._propose(MemberChange(0, ConfChangeKind.REMOVE, MemberId(request["id"])))
        return {}

    async def _promote(self, request: dict[str, Any]) -> dict[str, object]:
        stats = self._stats
        try:
            await self._promote_checked(request["id"])
        except KvError as error:
            failures = stats.learner_promote_failures
            failures[str(error)] = failures.get(str(error), 0) + 1
            raise
        stats.learner_promote_successes += 1
        return {}

    async def _promote_checked(self, member_id: int) -> None:
        change = MemberChange(0, ConfChangeKind.ADD_VOTER, MemberId(member_id), is_promotion=True)
        refusal = self._refusal(change)
        record = self._state.applier.membership.get(change.member_id)
        if refusal is not None and (record is None or isinstance(refusal, ReaderPromotionError)):
            raise refusal
        node = self._consensus.node
        # Give a new leader time to find out which entries the learner has.
        await wait_until(partial(self._is_progress_known, change.member_id), self._election_timeout_s)
        if not node.is_leader:
            raise NotLeaderError
        status = node.status()
        progress = status.progress.get(MemberId(member_id))
        # Like etcd, check whether the member keeps up before checking whether it is a voter already.
        is_leader = member_id == self._own_id
        if not is_leader and (
            record is None
            or not record.name
            or progress is None
            or not progress.recent_active
            or progress.match_index < PROMOTE_SHARE * status.last_index
            or status.last_index - progress.match_index
            > max(self._config.snapshot_catchup_entries, PROMOTE_LAG)
        ):
            raise LearnerNotReadyError
        await self._propose(change)

    def _is_progress_known(self, member_id: MemberId) -> bool:
        """Return False while this leader waits for a connected member's first acknowledgement."""
        node = self._consensus.node
        progress = node.status().progress.get(member_id)
        if not node.is_leader or progress is None or not self._transport.connected(member_id):
            return True
        return progress.match_index > 0 or progress.pending_snapshot > 0

    def _refusal(self, change: MemberChange) -> ApplyError | None:
        refusal = self._state.applier.membership.check(change, max_learners=self._config.max_learners)
        return refusal or self._url_clash(change.member_id, change.peer_urls)

    def _url_clash(self, member_id: int, peer_urls: Sequence[str]) -> ApplyError | None:
        """Refuse a new URL that another member has in another spelling.

        Applying a change compares URLs only as strings, and another rule would need a new feature level.
        """
        members = self._state.applier.membership.sorted()
        own = normalized(url for member in members if member.id == member_id for url in member.peer_urls)
        taken = normalized(url for member in members for url in member.peer_urls) - own
        return PeerUrlExistsError() if taken & normalized(peer_urls) else None

    async def _propose(self, change: MemberChange) -> None:
        """Check and propose one change; if an earlier one is not applied yet, wait for that first."""
        consensus = self._consensus
        config = self._config
        deadline_s = self._loop.time() + config.request_timeout_s
        if config.strict_reconfig_check:
            # Give a new leader time to hear from all voters.
            await wait_until(self._all_respond, self._election_timeout_s)
        must_announce_removal = change.kind is ConfChangeKind.REMOVE
        while True:
            if not consensus.node.is_leader:
                raise NotLeaderError
            # Check again after a pause, because an earlier change may have been applied meanwhile.
            if refusal := self._refusal(change):
                raise refusal
            if config.strict_reconfig_check:
                self._check_quorum(change)
            if must_announce_removal:
                # Only after the checks, so that a refused removal disturbs no client.
                await self.departure.announce(change.member_id)
                must_announce_removal = False
                continue
            outcome: asyncio.Future[object] = self._loop.create_future()
            request_id = consensus.proposals.expect(resolver(outcome), consensus.node.term, self._loop.time())
            try:
                consensus.node.propose_conf_change(
                    encode_member_change(change._replace(request_id=request_id))
                )
            except ProposalDroppedError as error:
                consensus.proposals.forget(request_id)
                if self._loop.time() >= deadline_s:
                    raise RequestTimeoutError from error
                await asyncio.sleep(RETRY_S)
            except ConfChangeError as error:
                # This leader is one of only two voters, and only the other one can remove it.
                consensus.proposals.forget(request_id)
                other = next(voter for voter in consensus.node.conf_state.voters if voter != self._own_id)
                await self._leadership.move_to(other)
                raise NotLeaderError from error
            else:
                consensus.wake()
                await outcome
                return

    def _all_respond(self) -> bool:
        """Return whether all connected members respond, apart from readers."""
        progress = self._consensus.node.status().progress
        membership = self._state.applier.membership
        return all(
            member.recent_active
            or not self._transport.connected(member_id)
            or membership.is_reader(member_id)
            for member_id, member in progress.items()
        )

    def _check_quorum(self, change: MemberChange) -> None:
        """Refuse a change after which too few voters would run.

        Raises:
            NotEnoughStartedMembersError: Too few voters have ever started.
            UnhealthyClusterError: Too few voters are connected.
        """
        voters = self._state.applier.membership.voters
        member_id = change.member_id
        if change.kind is ConfChangeKind.ADD_LEARNER:
            # A learner has no vote, so it is enough that a quorum of voters is active now.
            if self._count_active(voters, 0.0) < majority(len(voters)):
                raise UnhealthyClusterError
        elif change.kind is ConfChangeKind.ADD_VOTER:
            if len(voters) == 1:
                return  # a cluster of one must be able to grow
            needed = majority(len(voters) + 1)
            if _count_started(voters) + change.is_promotion < needed:
                raise NotEnoughStartedMembersError
            # A learner that is being promoted is already running, so it can't weaken the quorum.
            if not change.is_promotion and self._count_active(voters, HEALTHY_AFTER_S) < needed:
                raise UnhealthyClusterError
        elif any(voter.id == member_id for voter in voters):
            remaining = [voter for voter in voters if voter.id != member_id]
            if _count_started(remaining) < majority(len(remaining)):
                raise NotEnoughStartedMembersError
            # Removing a member that is down never weakens the quorum.
            is_down = member_id != self._own_id and not self._transport.connected(member_id)
            if not is_down and self._count_active(remaining, HEALTHY_AFTER_S) < majority(len(remaining)):
                raise UnhealthyClusterError

    def _count_active(self, voters: Sequence[MemberRecord], seconds: float) -> int:
        """Count the voters that respond and have been connected for this many seconds."""
        latest_s = self._loop.time() - seconds
        progress = self._consensus.node.status().progress
        # A frozen process keeps its connections, so look for responses too.
        responding_ids = {member_id for member_id, member in progress.items() if member.recent_active}
        active = 0
        for voter in voters:
            since_s = self._transport.connected_since_s(voter.id)
            is_connected = since_s is not None and since_s <= latest_s
            active += voter.id == self._own_id or (is_connected and voter.id in responding_ids)
        return active


def _count_started(voters: Sequence[MemberRecord]) -> int:
    # A member publishes its name when it first starts.
    return sum(1 for voter in voters if voter.name)


def _was_certainly_not_made(error: KvError) -> bool:
    """Return whether asking again is safe: the member didn't lead, or its entry was lost with its term."""
    return any(
        (error.code, str(error)) == (kind.code, kind.text) for kind in (NotLeaderError, LeaderChangedError)
    )


def _record(fields: dict[str, Any]) -> MemberRecord:
    return MemberRecord(
        MemberId(fields["id"]),
        fields["name"],
        tuple(fields["peer_urls"]),
        tuple(fields["client_urls"]),
        fields["is_learner"],
        fields.get("is_reader", False),
    )
