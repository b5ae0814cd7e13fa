"""The members as one pass sees them: matched to pods, with the health of each."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kvoperator.cluster.plan.facts.claims import own_claims
from kvoperator.model import names
from kvoperator.model.observed import (
    ClusterId,
    MemberId,
    Membership,
    MemberStatus,
    MemberView,
    Observed,
    ObservedPod,
)

__all__ = ["MAX_HEALTHY_LAG", "ClusterView", "Health", "view_of"]

MAX_HEALTHY_LAG: Final = 10_000
"""Number of log entries by which a healthy member may lag the most advanced one.

This is only a rough bound. Writes continue while the members answer, so at 10,000 writes per second, two
answers that are a second apart look like a lag of 10,000. The real proof that a voter is up to date is its
linearizable read, which waits until the member has applied everything committed before.
"""


class Health(StrEnum):
    HEALTHY = "Healthy"
    """The member knows the current leader and term, and has caught up. A voter also serves linearizable
    reads."""
    UNHEALTHY = "Unhealthy"
    """The member has no pod, or the kubelet reports that the pod's container doesn't run."""
    UNKNOWN = "Unknown"
    """There is proof of neither."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    membership: Membership | None
    """None if no quorum answered, or if a different cluster did."""
    by_ordinal: Mapping[int, MemberView]
    foreign_members: tuple[MemberView, ...]
    """Members that can't be matched to a pod."""
    health_by_id: Mapping[MemberId, Health]
    leader_id: MemberId | None
    term: int
    foreign_cluster_id: ClusterId | None = None
    """ID of a different cluster that answered at this cluster's addresses."""

    @property
    def voter_ids(self) -> tuple[MemberId, ...]:
        return tuple(member.id for member in self.membership.voters) if self.membership else ()

    @property
    def voter_ordinals(self) -> frozenset[int]:
        return frozenset(ordinal for ordinal, member in self.by_ordinal.items() if not member.is_learner)

    @property
    def member_ids(self) -> tuple[MemberId, ...]:
        return tuple(member.id for member in self.membership.members) if self.membership else ()

    @property
    def healthy_ids(self) -> frozenset[MemberId]:
        return frozenset(member for member, health in self.health_by_id.items() if health is Health.HEALTHY)

    def ordinal(self, member_id: MemberId | None) -> int | None:
        return next((n for n, member in self.by_ordinal.items() if member.id == member_id), None)

    def health(self, member: MemberView) -> Health:
        return self.health_by_id.get(member.id, Health.UNKNOWN)


def view_of(observed: Observed) -> ClusterView:
    membership = observed.membership
    recorded_id = observed.status.cluster_id
    if membership is not None and recorded_id is not None and membership.cluster_id != recorded_id:
        return ClusterView(
            membership=None,
            by_ordinal={},
            foreign_members=(),
            health_by_id={},
            leader_id=None,
            term=0,
            foreign_cluster_id=membership.cluster_id,
        )
    if membership is None:
        return ClusterView(
            membership=None, by_ordinal={}, foreign_members=(), health_by_id={}, leader_id=None, term=0
        )
    by_ordinal, foreign_members = _match_to_pods(membership, observed)
    statuses = _own_statuses(by_ordinal, membership, observed.statuses)
    leader_id, term = _leader(membership, statuses)
    max_applied_index = max((status.applied_index for status in statuses.values()), default=0)
    health_by_id = {
        member.id: _health(
            member, statuses.get(member.id), observed.pod(ordinal), leader_id, term, max_applied_index
        )
        for ordinal, member in by_ordinal.items()
    }
    return ClusterView(
        membership=membership,
        by_ordinal=dict(sorted(by_ordinal.items())),
        foreign_members=foreign_members,
        health_by_id=health_by_id,
        leader_id=leader_id,
        term=term,
    )


def _match_to_pods(
    membership: Membership, observed: Observed
) -> tuple[dict[int, MemberView], tuple[MemberView, ...]]:
    """Match members to pods; also return the members without a pod.

    Match by the ID that a pod reports, then by the ID on its volume, then by the last status. Peer URLs are
    the last resort, because a URL can change and can be written in many ways.
    """
    from_statuses = {
        (ordinal, status.member_id)
        for ordinal, status in observed.statuses.items()
        if status.cluster_id == membership.cluster_id
    }
    from_claims = {(claim.ordinal, claim.member_id) for claim in own_claims(observed)}
    from_urls = {
        (names.ordinal_of_url(observed.name, observed.namespace, url), member.id)
        for member in membership.members
        for url in member.peer_urls
    }
    unmatched = {member.id: member for member in sorted(membership.members, key=lambda member: member.id)}
    by_ordinal: dict[int, MemberView] = {}
    for hints in (from_statuses, from_claims, set(observed.status.member_ids.items()), from_urls):
        for member in tuple(unmatched.values()):
            ordinals = [ordinal for ordinal, member_id in hints if member_id == member.id]
            # Two pods for one member contradict each other, so the next kind of evidence decides.
            if len(ordinals) == 1 and ordinals[0] is not None and ordinals[0] not in by_ordinal:
                by_ordinal[ordinals[0]] = unmatched.pop(member.id)
    return by_ordinal, tuple(unmatched.values())


def _own_statuses(
    by_ordinal: Mapping[int, MemberView], membership: Membership, statuses: Mapping[int, MemberStatus]
) -> dict[MemberId, MemberStatus]:
    """The statuses that came from the expected member at each address."""
    by_id = {}
    for ordinal, status in statuses.items():
        member = by_ordinal.get(ordinal)
        if (
            member is not None
            and status.member_id == member.id
            and status.cluster_id == membership.cluster_id
        ):
            by_id[member.id] = status
    return by_id


def _leader(membership: Membership, statuses: Mapping[MemberId, MemberStatus]) -> tuple[MemberId | None, int]:
    voters = {member.id for member in membership.voters}
    reported = [(status.term, status.leader_id) for status in statuses.values() if status.leader_id in voters]
    if not reported:
        return None, 0
    term, leader_id = max(reported, key=lambda report: report[0])
    return leader_id, term


def _health(
    member: MemberView,
    status: MemberStatus | None,
    pod: ObservedPod | None,
    leader_id: MemberId | None,
    term: int,
    max_applied_index: int,
) -> Health:
    if status is None:
        if pod is None or not pod.is_running:
            return Health.UNHEALTHY
        return Health.UNKNOWN
    if pod is not None and pod.is_terminating:
        return Health.UNKNOWN  # it answers during its preStop hook, but no quorum may count on it
    agrees = leader_id is not None and status.leader_id == leader_id and status.term == term
    has_caught_up = max_applied_index - status.applied_index <= MAX_HEALTHY_LAG
    serves = status.is_linearizable or member.is_learner
    return Health.HEALTHY if agrees and has_caught_up and serves else Health.UNKNOWN
