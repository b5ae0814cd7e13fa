"""Speeds up the first election, and transfers leadership on request or at shutdown."""

import asyncio
import logging
from collections.abc import Iterable

from kvnode.config.node import NodeConfig
from kvnode.raft.election import preferred_leaders
from kvnode.raft.quorum import majority
from kvnode.raft.storage import GENESIS_TERM
from kvnode.raft.types import NO_MEMBER, MemberId
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.errors import (
    BadLeaderTransfereeError,
    NotLeaderError,
    RequestTimeoutError,
    UnhealthyClusterError,
)
from kvnode.server.leases import Leases
from kvnode.server.polling import wait_until
from kvnode.server.ports import PeerTransport

__all__ = ["Leadership"]

#: How often a starting member checks whether it should campaign.
CHECKS_PER_HEARTBEAT = 10
#: A starting member campaigns after this many checks without a sign of a leader, or sooner if all other
#: voters are connected.  A leader sends two heartbeats in that time, and one is enough to be noticed.
QUIET_CHECKS = 2 * CHECKS_PER_HEARTBEAT

#: How long a stopping leader waits for another member to take over.
HAND_OVER_S = 0.7
#: A follower that takes longer than this to store the committed entries counts as late.
CATCH_UP_S = 0.2

log = logging.getLogger(__name__)


class Leadership:
    """Lets one member take and hand over leadership."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        transport: PeerTransport,
        leases: Leases,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._transport = transport
        self._leases = leases
        self._own_id = consensus.node.member_id
        self._has_handed_over = False
        #: The target of the latest transfer, which replaces any earlier one.
        self._last_target = NO_MEMBER

    async def elect_first(self) -> None:
        """Campaign early when members start together, so that they don't wait for an election timeout.

        Once a quorum is connected, the connected member whose peer URL sorts first campaigns.  It does so at
        once if the cluster never had a leader or all other voters are connected.  Otherwise it waits until it
        would have heard from a leader.  If there is a leader after all, pre-vote protects it.

        As a result, the first pod of a StatefulSet leads.  A rolling update restarts that pod last, so
        leadership moves only once.  Members with a long election timeout are passed over.
        """
        consensus = self._consensus
        own_id = self._own_id
        if not self._config.pre_vote:
            return
        term = consensus.node.term
        pause_s = self._config.heartbeat_interval_ms / 1000.0 / CHECKS_PER_HEARTBEAT
        checks = 0
        while not consensus.node.leader_id:
            await asyncio.sleep(pause_s)
            voters = consensus.node.conf_state.voters
            others = [voter for voter in voters if voter != own_id]
            connected = [other for other in others if self._transport.connected_both_ways(other)]
            is_first = own_id in voters and own_id == min(
                self._preferred([own_id, *connected]), key=self._rank
            )
            has_quorum = len(connected) + 1 >= majority(len(voters))
            checks = checks + 1 if is_first and has_quorum else 0
            need_not_wait = connected == others or term == GENESIS_TERM
            # In a higher term, another member has campaigned already and may be about to lead.
            if checks >= (1 if need_not_wait and consensus.node.term == term else QUIET_CHECKS):
                break
        if not consensus.node.leader_id:
            consensus.campaign()

    def _preferred(self, voters: Iterable[MemberId]) -> set[MemberId]:
        """Return the voters without those whose election timeout says that they should not lead."""
        own_ms, peer_ms = self._config.election_timeout_ms, self._transport.election_timeout_ms
        return preferred_leaders(
            {voter: own_ms if voter == self._own_id else peer_ms(voter) for voter in voters}
        )

    def _rank(self, member_id: MemberId) -> tuple[str, int]:
        """Return a voter's rank for ``elect_first``; all members compute the same rank."""
        record = self._state.applier.membership.members.get(member_id)
        return (min(record.peer_urls, default="") if record is not None else "", member_id)

    async def hand_over(self) -> None:
        """Call ``pass_on`` for a member that stops, but only once."""
        if not (self._has_handed_over or self._consensus.failure.is_reported):
            self._has_handed_over = True
            await self.pass_on()

    async def pass_on(self) -> None:
        """If this member leads, try briefly to let another voter take over.

        The target is the reachable voter with the most entries, so that clients notice no election.  One
        with a long election timeout is chosen only if the others are late.
        """
        consensus = self._consensus
        transport = self._transport
        if not consensus.node.is_leader:
            return
        status = consensus.node.status()
        candidates = [
            (status.progress[voter].match_index, voter)
            for voter in status.conf_state.voters
            if voter != self._own_id and voter in status.progress and transport.connected(voter)
        ]
        if not candidates:
            return
        target = await self._successor(candidates, status.commit_index)
        # The next renewal of a lease must delete its saved time, which a late follower would hold up.
        needed = min(majority(len(status.conf_state.voters)), len(candidates))

        def can_others_commit() -> bool:
            peers = consensus.node.status().progress
            matches = [peers[voter].match_index for _, voter in candidates if voter in peers]
            return sum(match >= status.commit_index for match in matches) >= needed

        if await wait_until(can_others_commit, CATCH_UP_S):
            await self._leases.save_remaining_times()
        if not self._begin_transfer(target):
            return
        log.info("transferring leadership to member %x", target)
        # The successor serves reads once an entry of its term is committed, which may need this member.
        # Don't wait for a target whose connection is lost: all members may be stopping at the same time.
        await wait_until(
            lambda: self._state.applier.applied_term > status.term or not transport.connected(target),
            HAND_OVER_S,
        )

    async def _successor(self, candidates: list[tuple[int, MemberId]], commit_index: int) -> MemberId:
        """Choose among voters, each of which comes with the index of its last entry."""
        preferred = self._preferred(voter for _, voter in candidates)

        def caught_up() -> list[tuple[int, MemberId]]:
            peers = self._consensus.node.status().progress
            pairs = [(peers[voter].match_index, voter) for voter in preferred if voter in peers]
            return [pair for pair in pairs if pair[0] >= commit_index]

        if len(preferred) < len(candidates) and await wait_until(lambda: bool(caught_up()), CATCH_UP_S):
            return max(caught_up())[1]
        return max(candidates)[1]

    async def move_to(self, target_id: int) -> None:
        """Transfer leadership to another voter.

        Raises:
            KvError: Not leader, bad leader transferee, timed out, or unhealthy cluster.  "Unhealthy" means
                the target is not connected or its connection broke.  Waiting for it would block writes.
        """
        consensus = self._consensus
        transport = self._transport
        if not consensus.node.is_leader:
            raise NotLeaderError
        if target_id == self._own_id:
            return
        if target_id not in consensus.node.conf_state.voters:
            raise BadLeaderTransfereeError
        if not transport.connected(target_id):
            raise UnhealthyClusterError
        term = consensus.node.term
        await self._leases.save_remaining_times()
        self._begin_transfer(MemberId(target_id))
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + self._config.request_timeout_s

        def has_ended() -> bool:
            return consensus.node.leader_id == target_id or (
                consensus.node.is_leader and not consensus.node.lead_transferee
            )

        def is_overtaken() -> bool:
            return (
                consensus.node.term > term
                and consensus.node.leader_id not in (NO_MEMBER, target_id)
                and self._last_target == target_id
                and transport.connected(target_id)
            )

        await wait_until(lambda: has_ended() or is_overtaken(), deadline_s - now_s())
        if is_overtaken():
            # Another member has won an election meanwhile, for example during a short outage.  Ask it for the
            # transfer, but only once, because writes wait during each attempt.
            consensus.node.transfer_leadership(MemberId(target_id))
            consensus.wake()
        if not await wait_until(has_ended, deadline_s - now_s()):
            raise RequestTimeoutError
        if consensus.node.leader_id != target_id:
            raise RequestTimeoutError if transport.connected(target_id) else UnhealthyClusterError

    def _begin_transfer(self, target: MemberId) -> bool:
        """Return False if this member no longer leads."""
        self._last_target = target
        if not self._consensus.node.is_leader:
            return False
        self._consensus.node.transfer_leadership(target)
        self._consensus.wake()
        return True
