"""Members that were changed by hand, or whose nodes are lost."""

from typing import Any

import pytest
from kvoperator.clients.kube import (
    CLAIMS,
    PODS,
)
from kvoperator.clients.member import MemberReport
from kvoperator.model import names
from kvtest.operator.mistakes import annotate, identities, lose_node, pod_uids, settled, turns
from kvtest.operator.world import NAME, NAMESPACE, Member, World


@pytest.mark.parametrize("renamed", [(2,), (0, 1, 2)], ids=["one member", "all members"])
@pytest.mark.parametrize(
    "url",
    [
        "https://demo-{}.demo-peers.apps.svc.cluster.local:2380",
        "https://demo-{}.demo-peers:2380",
        "https://10.0.0.{}:2380",
    ],
)
async def test_a_changed_peer_url_costs_no_member_its_pod_or_volume(
    url: str, renamed: tuple[int, ...]
) -> None:
    world = await settled()
    before, pods = identities(world), pod_uids(world)
    assert world.cluster is not None
    for ordinal in renamed:
        world.cluster.members[before[f"data-demo-{ordinal}"]].peer_url = url.format(ordinal)
    await turns(world, 30)
    assert world.is_settled(), world.describe()
    assert (identities(world), pod_uids(world)) == (before, pods)


async def test_a_member_with_a_wrong_peer_url_that_lost_its_volume_is_replaced() -> None:
    """A member with an empty volume finds itself in the member list only by the URL of its pod."""
    world = await settled()
    before = identities(world)
    assert world.cluster is not None
    world.cluster.members[before["data-demo-1"]].peer_url = "https://10.0.0.1:2380"
    claim, pod = world.kube.find(CLAIMS, NAMESPACE, "data-demo-1"), world.kube.find(PODS, NAMESPACE, "demo-1")
    assert claim is not None
    assert pod is not None
    world.kube.mark_deleted(CLAIMS, claim)
    world.kube.mark_deleted(PODS, pod)
    await turns(world, 5)
    await world.settle()
    after = identities(world)
    assert {name for name in before if before[name] != after[name]} == {"data-demo-1"}


async def test_a_learner_may_take_any_time_to_catch_up() -> None:
    world = await settled(1)
    world.replicate = lambda: None  # type: ignore[method-assign]
    world.commit(10_000)
    world.set_replicas(3)
    await turns(world, 30, seconds=60)
    assert world.cluster is not None
    (learner,) = (one.id for one in world.cluster.members.values() if one.is_learner)
    del world.replicate  # type: ignore[method-assign]
    world.commit()
    for disk in world.disks.values():
        if disk is not None:
            disk.match = world.cluster.committed
    await world.settle()
    assert learner in world.cluster.members


async def test_an_unschedulable_pod_is_not_a_lost_node() -> None:
    world = await settled(repair={"mode": "Automatic", "lostNodeTimeoutSeconds": 300})
    before = identities(world)
    pod = world.kube.find(PODS, NAMESPACE, "demo-1")
    assert pod is not None
    world._stop(pod["metadata"]["uid"])
    world.backoff_until[pod["metadata"]["uid"]] = float("inf")
    reason = {"type": "PodScheduled", "status": "False", "message": "0/3 nodes are available: 3 cordoned"}
    unready = {"type": "Ready", "status": "False"}
    world.kube.update(
        PODS, pod, lambda one: one.update(status={"phase": "Pending", "conditions": [reason, unready]})
    )
    await turns(world, 30, seconds=60)
    assert identities(world) == before
    assert "3 cordoned" in str(world.status()["members"])


async def test_an_unknown_member_blocks_every_removal_and_is_named() -> None:
    world = await settled()
    before = identities(world)
    stranger = world.add_learner("http://elsewhere:2380")
    world.set_replicas(1)
    await turns(world, 20)
    assert identities(world) == before
    assert f"etcdctl member remove {stranger:x}" in world.condition("Ready")["message"]
    assert world.cluster is not None
    del world.cluster.members[stranger]
    await world.settle()
    assert len(world.voters()) == 1


async def test_an_unknown_member_with_the_peer_url_that_a_voter_needs_is_named() -> None:
    world = await settled()
    before, voter = identities(world), world.voters()[1]
    url, voter.peer_url = voter.peer_url, "http://10.0.0.1:2380"
    stranger = world.add_learner(url)
    await turns(world, 5)
    assert f"etcdctl member remove {stranger:x}" in world.condition("Ready")["message"]
    assert world.cluster is not None
    del world.cluster.members[stranger]
    await world.settle()
    assert (voter.peer_url, identities(world)) == (url, before)


async def test_a_voter_with_the_peer_url_that_a_new_member_needs_is_named() -> None:
    world = await settled(1)
    (voter,) = world.voters()
    url, voter.peer_url = voter.peer_url, names.peer_url(NAME, NAMESPACE, 1, has_tls=True)
    world.set_replicas(3)
    await turns(world, 10)
    assert f"etcdctl member update {voter.id:x} --peer-urls={url}" in world.condition("Ready")["message"]
    voter.peer_url = url
    await world.settle()
    assert len(world.voters()) == 3


async def test_a_first_member_that_the_operator_can_not_reach_is_named() -> None:
    class Unreachable:
        async def observe(self, *_: object) -> MemberReport:
            return MemberReport(membership=None, statuses={})

        async def release(self, _endpoint: str) -> None:
            return None

    async def connect(_namespace: str, _spec: object) -> Any:
        return Unreachable()

    world = World(5, spec={})
    world.reconciler.tools.connect = connect
    await turns(world, 90)
    assert "kubectl logs demo-0 -n apps" in world.condition("Ready")["message"]


async def test_a_cluster_scales_in_though_the_node_of_a_removed_member_is_lost() -> None:
    world = await settled(5)
    lose_node(world, "demo-4")
    world.set_replicas(3)
    await turns(world, 3)
    await world.settle()


async def test_a_lost_node_is_named_with_the_command_that_replaces_its_member() -> None:
    world = await settled()
    lose_node(world, "demo-1")
    await turns(world, 3)
    message = world.condition("Ready")["message"]
    assert message.startswith("demo-1 is Unknown: its node is unreachable")
    assert f"kubectl annotate kvcluster demo {names.ANNOTATION_REPLACE_MEMBER}=demo-1 -n apps" in message


async def test_a_voter_added_by_hand_to_a_single_member_costs_no_data() -> None:
    """Like etcd, a single member accepts another voter, and then has no quorum until that one starts."""
    world = await settled(1)
    assert world.cluster is not None
    before = identities(world)
    world.cluster.members[1] = Member(id=1, peer_url="http://10.0.0.9:2380", is_learner=False)
    await turns(world, 90)
    command = f"kubectl annotate kvcluster demo {names.ANNOTATION_RECOVER_FROM}=demo-0 -n apps"
    assert command in world.condition("Ready")["message"]
    annotate(world, names.ANNOTATION_RECOVER_FROM, "demo-0")
    await turns(world, 3)
    await world.settle()
    assert identities(world) == before


async def test_a_member_that_somebody_replaced_as_in_etcd_gets_a_new_volume() -> None:
    """`etcdctl member remove`, and then `etcdctl member add` with the same URL."""
    world = await settled()
    assert world.cluster is not None
    former = world.cluster.members.pop(identities(world)["data-demo-1"])
    world.cluster.members[1] = Member(id=1, peer_url=former.peer_url, is_learner=False)
    await turns(world, 5)
    await world.settle()
    assert len(world.healthy_ids()) == 3
