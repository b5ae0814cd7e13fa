"""`kvoperator run` for `clusters.py`, with simulated members that are always healthy.

The arguments may name a real cluster, by its ID and endpoints, which then keeps the users and quotas.
"""

import asyncio
import sys
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from typing import Final

from kvclient.tokens import Credentials
from kvoperator.__main__ import leave_out_synchronous_client
from kvoperator.__main__ import main as run
from kvoperator.clients.member import MemberClient, MemberReport
from kvoperator.model import names
from kvoperator.model.observed import ClusterId, MemberId, Membership, MemberStatus, MemberView
from kvoperator.model.quotas import StoredQuotas
from kvoperator.model.upgrade import FLOOR, Release

__all__: list[str] = []

LEADER: Final = 1
CLUSTER_ID, *ENDPOINTS = sys.argv[1:] or ["1"]


class Members:
    """The members of all clusters, as `MemberApi`. They join as soon as their pods run."""

    def __init__(self) -> None:
        self._clusters: dict[str, list[MemberView]] = {}
        self._real = MemberClient()

    def _of(self, url: str) -> list[MemberView]:
        pod, service = url.split("/")[2].split(".")[:2]
        first = MemberView(id=MemberId(LEADER), name=pod, peer_urls=(_peer_url(url),), is_learner=False)
        return self._clusters.setdefault(service, [first])

    async def observe(self, endpoints: Mapping[int, str], cluster_id: int | None = None) -> MemberReport:
        if 0 not in endpoints:  # the others may start first, but wait for it to create the cluster
            return MemberReport(membership=None, statuses={})
        members = self._of(endpoints[0])
        statuses = {}
        for ordinal, url in endpoints.items():
            for index, member in enumerate(members):
                if member.peer_urls != (_peer_url(url),):
                    continue
                members[index] = replace(member, name=url.split("/")[2].split(".")[0])
                statuses[ordinal] = MemberStatus(
                    member_id=member.id,
                    cluster_id=ClusterId(int(CLUSTER_ID)),
                    leader_id=MemberId(LEADER),
                    term=1,
                    applied_index=1,
                    is_learner=member.is_learner,
                    is_linearizable=not member.is_learner,
                )
        membership = Membership(cluster_id=ClusterId(int(CLUSTER_ID)), members=tuple(members))
        return MemberReport(membership=membership, statuses=statuses)

    def accounts(self, _: object, credentials: Credentials | None) -> object:
        return self._real.accounts(ENDPOINTS, credentials) if ENDPOINTS else nullcontext(self)

    async def release(self, _endpoint: str) -> Release:
        return FLOOR

    async def until_one_fails(self, _endpoints: Sequence[str]) -> None:
        await asyncio.Event().wait()

    async def quotas(self) -> StoredQuotas:
        return StoredQuotas()

    async def add_learner(self, endpoints: Sequence[str], peer_url: str) -> MemberId:
        members = self._of(endpoints[0])
        member_id = MemberId(max(one.id for one in members) + 1)
        members.append(MemberView(id=member_id, name="", peer_urls=(peer_url,), is_learner=True))
        return member_id

    async def promote(self, endpoints: Sequence[str], member_id: MemberId) -> None:
        members = self._of(endpoints[0])
        for index, one in enumerate(members):
            if one.id == member_id:
                members[index] = replace(one, is_learner=False)


def _peer_url(client_url: str) -> str:
    """The peers of a new cluster use TLS."""
    return client_url.replace(f":{names.CLIENT_PORT}", f":{names.PEER_PORT}").replace("http:", "https:")


def main() -> int:
    leave_out_synchronous_client()
    from kvoperator.clients import connect

    members = Members()

    class Connector:
        def __init__(self, _kube: object, addresses: object) -> None: ...

        async def __call__(self, _namespace: str, _spec: object) -> Members:
            return members

        def close(self) -> None: ...

    connect.MemberConnector = Connector  # type: ignore[assignment,misc]
    return run(["run"])


if __name__ == "__main__":
    raise SystemExit(main())
