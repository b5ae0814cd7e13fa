"""The operator's client for the simulated members."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from kvclient.tokens import Credentials
from kvoperator.clients.accounts import AccountsApi
from kvoperator.clients.following import FollowingApi
from kvoperator.clients.kube import PODS
from kvoperator.clients.member import MemberReport
from kvoperator.errors import MemberError, MemberNotReadyError
from kvoperator.model import names
from kvoperator.model.observed import ClusterId, MemberId, Membership, MemberStatus, MemberView
from kvoperator.model.upgrade import Release
from kvtest.operator.world.state import NAME, NAMESPACE, Cluster, Member, Process

if TYPE_CHECKING:
    from kvtest.operator.world.runner import World


class FakeMembers:
    """Implements `MemberApi` for the simulated members. Checks every change before making it."""

    def __init__(self, world: "World", credentials: Credentials | None = None) -> None:
        self._world = world
        self._credentials = credentials

    def accounts(
        self, endpoints: Sequence[str], credentials: Credentials | None
    ) -> AbstractAsyncContextManager[AccountsApi]:
        return self._world.open_accounts(credentials)

    def following(self, endpoints: Sequence[str]) -> AbstractAsyncContextManager[FollowingApi]:
        return self._world.follower.session(self._world, self._credentials)

    def _process(self, ordinal: int) -> Process | None:
        pod = self._world.kube.find(PODS, NAMESPACE, names.pod_name(NAME, ordinal))
        return self._world.processes.get(pod["metadata"]["uid"]) if pod is not None else None

    async def observe(self, endpoints: Mapping[int, str], cluster_id: int | None = None) -> MemberReport:
        world = self._world
        world.elect()
        cluster = world.cluster
        statuses: dict[int, MemberStatus] = {}
        if cluster is None:
            return MemberReport(membership=None, statuses={})
        if endpoints and not await world.admits(self._credentials):
            return MemberReport(membership=None, statuses={}, problem="the members refuse the operator")
        is_reachable = False
        for ordinal in endpoints:
            process = self._process(ordinal)
            # Sometimes members don't answer. The operator must not conclude anything from that.
            if process is None or world.random.random() < world.fault_rate * 2:
                continue
            disk = world.disks.get(process.claim_uid)
            member = cluster.members.get(process.member_id)
            if disk is None or member is None or ordinal in world.ailments:
                continue
            is_reachable = True
            statuses[ordinal] = MemberStatus(
                member_id=MemberId(process.member_id),
                cluster_id=ClusterId(cluster.id),
                leader_id=MemberId(cluster.leader) if cluster.leader is not None else None,
                term=cluster.term,
                applied_index=disk.match,
                data_bytes=world.data_bytes,
                last_skip_s=world.skips_s.get(process.member_id, 0),
                is_learner=member.is_learner,
                has_login=world.accounts.is_enabled if cluster.leader == process.member_id else None,
                **({"is_fenced": True, "own_fence": cluster.own_fence} if cluster.own_fence else {}),
                # A linearizable read succeeds only if the member has all committed entries.
                is_linearizable=(
                    cluster.leader is not None and not member.is_learner and disk.match >= cluster.committed
                ),
            )
        membership = None
        if is_reachable and cluster.leader is not None:
            membership = Membership(
                cluster_id=ClusterId(cluster.id),
                members=tuple(
                    MemberView(
                        id=MemberId(one.id),
                        name=one.name,
                        peer_urls=(one.peer_url,),
                        is_learner=one.is_learner,
                    )
                    for one in cluster.members.values()
                ),
                readers=tuple(
                    MemberView(id=MemberId(one.id), name=one.name, peer_urls=(one.peer_url,), is_learner=True)
                    for one in cluster.readers.values()
                ),
            )
        return MemberReport(
            membership=membership,
            statuses=statuses,
            ailments={ordinal: ailment for ordinal, ailment in world.ailments.items() if ailment},
            lost_by_leader=frozenset(world.lost_by_leader),
        )

    async def step_aside(self, endpoint: str) -> None:
        self._world.say(f"operator: step aside {endpoint}")

    async def release(self, endpoint: str) -> Release | None:
        cluster = self._world.cluster
        return None if cluster is None else Release(cluster.version, cluster.feature_level)

    def _agree(self, endpoints: Sequence[str], what: str) -> Cluster:
        """Commit an entry for a change, or fail as without a quorum. Return the state to change."""
        world = self._world
        world.say(f"operator: {what}")
        world._maybe_fail("member", is_after=False)
        if not endpoints or world.cluster is None or not world.commit():
            raise MemberError("no quorum")
        return world.cluster

    async def add_learner(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        world = self._world
        cluster = self._agree(endpoints, f"add learner {peer_url}")
        if any(one.peer_url == peer_url for one in cluster.members.values()):
            raise MemberError("peer URL exists")
        if any(one.is_learner for one in cluster.members.values()):
            raise MemberError("too many learner members in cluster")
        member_id = world.add_learner(peer_url)
        world._maybe_fail("member", is_after=True)
        return MemberId(member_id)

    async def add_reader(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        world = self._world
        if world.readers.refusal is not None:
            raise world.readers.refusal
        cluster = self._agree(endpoints, f"add reader {peer_url}")
        if any(one.peer_url == peer_url for one in (cluster.members | cluster.readers).values()):
            raise MemberError("peer URL exists")
        member = Member(id=next(world._ids), peer_url=peer_url, is_learner=True)
        cluster.readers[member.id] = member
        world._maybe_fail("member", is_after=True)
        return MemberId(member.id)

    async def promote(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"promote {member_id:x}")
        member = cluster.members.get(member_id)
        if member is None or not member.is_learner:
            raise MemberError("no learner")
        process = next((one for one in world.processes.values() if one.member_id == member_id), None)
        disk = world.disks.get(process.claim_uid) if process is not None else None
        if disk is None or cluster.committed - disk.match > 100:
            raise MemberNotReadyError("can only promote a learner member which is in sync with leader")
        disk.match = cluster.committed
        member.is_learner = False
        world._require(world.has_quorum(), f"promoting {member_id:x} breaks the quorum")
        world._maybe_fail("member", is_after=True)

    async def remove(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"remove {member_id:x}")
        if cluster.readers.pop(member_id, None) is not None:
            serving = (
                world.readers.disks.get(pod["metadata"]["uid"]) for pod in world.readers.serving(world)
            )
            world._require(member_id not in serving, f"reader {member_id:x} is removed while it has clients")
            world._maybe_fail("member", is_after=True)
            return
        member = cluster.members.get(member_id)
        if member is None:
            raise MemberError("member not found")
        world._require(member_id != cluster.leader, "the leader is removed")
        if not member.is_learner:
            world._require(world.has_quorum(removed=member_id), f"removing {member_id:x} breaks the quorum")
        del cluster.members[member_id]
        cluster.removed.add(member_id)
        world.elect()
        world._maybe_fail("member", is_after=True)

    async def update(self, endpoints: Sequence[str], member_id: MemberId, peer_url: str) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"update member {member_id:x}: {peer_url}")
        everyone = cluster.members | cluster.readers
        if member_id not in everyone:
            raise MemberError("member not found")
        if any(one.peer_url == peer_url for one in everyone.values()):
            raise MemberError("peer URL exists")
        everyone[member_id].peer_url = peer_url
        world._maybe_fail("member", is_after=True)

    async def move_leader(self, endpoints: Sequence[str], target_id: MemberId) -> None:
        world = self._world
        cluster = self._agree(endpoints, f"move leader to {target_id:x}")
        if target_id not in world.healthy_ids() or cluster.members[target_id].is_learner:
            raise MemberError("transfer failed")
        cluster.leader = target_id
        cluster.term += 1
        world._maybe_fail("member", is_after=True)
