"""Only a source that may take writes beside its promoted standby is Superseded."""

from functools import partial

import pytest
from kvoperator.clients.kube import CLUSTERS, PODS
from kvoperator.model.observed import MemberStatus
from kvtest.operator.mistakes import settled, the_cluster, turns
from kvtest.operator.world import NAMESPACE


@pytest.mark.parametrize(
    ("status", "reason"),
    [({"is_fenced": True}, None), ({"has_corrupt_alarm": True}, None), ({}, "Superseded")],
)
async def test_a_restart_of_the_source_neither_raises_nor_ends_the_warning(
    monkeypatch: pytest.MonkeyPatch, status: dict[str, bool], reason: str | None
) -> None:
    world = await settled(1)
    monkeypatch.setattr("kvtest.operator.world.member_api.MemberStatus", partial(MemberStatus, **status))
    metadata = {"name": "standby", "namespace": "elsewhere"}
    standby = world.kube.put(CLUSTERS, {**the_cluster(world), "metadata": metadata})
    follow = {"phase": "Promoted", "sourceClusterID": f"{world.cluster.id:x}"}
    world.kube.update(CLUSTERS, standby, lambda one: one.update(status={"follow": follow}))
    await turns(world, 3)
    world.kube.mark_deleted(PODS, world.kube.find(PODS, NAMESPACE, "demo-0"))
    for _ in range(6):
        await turns(world, 1)
        assert world.condition("SoleWriter").get("reason") == reason
