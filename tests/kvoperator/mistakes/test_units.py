"""`512m` where `512Mi` was meant."""

import pytest
from kvtest.operator.mistakes import pod_uids, settled, turns


async def test_a_limit_is_refused_before_it_stops_a_member() -> None:
    world = await settled(1)
    pods = pod_uids(world)
    world.change_spec({"resources": {"limits": {"memory": "512m"}}})
    await turns(world, 5)
    assert "limits.memory is '512m'; it must be written as 512Mi" in world.condition("SpecInvalid")["message"]
    assert pod_uids(world) == pods


@pytest.mark.parametrize(("memory", "reason"), [("512m", "WrongUnit"), ("1181116006400m", "AllGood")])
async def test_a_request_is_named_and_the_cluster_runs(memory: str, reason: str) -> None:
    world = await settled(1, resources={"requests": {"cpu": "500m", "memory": memory}})
    assert world.condition("Ready")["reason"] == reason
