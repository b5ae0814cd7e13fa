"""An operator that reaches no cluster lets its standby try."""

import asyncio
import time

import pytest
from kvoperator.base.sight import Sight
from kvoperator.clients.kube import LEASES
from kvoperator.model.names import ANNOTATION_HANDOVERS
from kvoperator.model.observed import MemberStatus, Observed, ObservedPod
from kvoperator.model.status import Images, PreviousStatus
from kvoperator.runtime import leader
from kvoperator.runtime.leader import Leadership
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.mistakes import settled, turns

LEADERLESS = MemberStatus(
    member_id=1,
    cluster_id=1,
    leader_id=None,
    term=1,
    applied_index=1,
    is_learner=False,
    is_linearizable=False,
)


def cluster(name="one", *, answering=0, ready=3, problem="", nodes="abc"):
    return Observed(
        name=name,
        namespace="apps",
        uid=name,
        generation=1,
        resource_version="1",
        default_images=Images(node="node", agent="agent"),
        status=PreviousStatus(member_ids=dict.fromkeys(range(len(nodes)))),
        pods=tuple(
            ObservedPod(name="", uid="", ordinal=n, phase="Running", is_ready=n < ready, node=node)
            for n, node in enumerate(nodes)
        ),
        statuses=dict.fromkeys(range(answering), LEADERLESS),
        member_problem=problem,
    )


def small(node):
    return cluster(f"on {node}", answering=1, nodes=node)


def seen_for(seconds, *clusters):
    sight = Sight()
    for now_s in (0, seconds):
        for one in clusters:
            sight.note(one, now_s)
    return sight


def operator(kube, name):
    return Leadership(kube, namespace="default", name="lease", identity=name)


async def gives_up(holder, sight):
    assert await holder.try_acquire()
    waiting = asyncio.create_task(holder.until_blind(sight))
    await asyncio.sleep(0)
    return not waiting.cancel()


@pytest.mark.parametrize(
    ("sight", "is_blind"),
    [
        pytest.param(seen_for(6, cluster()), True, id="nobody answers"),
        pytest.param(seen_for(6, cluster(answering=1)), True, id="only its own node answers"),
        pytest.param(seen_for(6, cluster(), cluster("asleep", ready=0)), True, id="beside a stopped cluster"),
        pytest.param(seen_for(6, cluster(answering=1), small("a")), True, id="beside a one-member cluster"),
        pytest.param(
            seen_for(6, cluster(), cluster("two", answering=2, nodes="aab")),
            True,
            id="beside a quorum on one node",
        ),
        pytest.param(seen_for(9999, cluster(), small("a"), small("b")), False, id="two nodes answer"),
        pytest.param(seen_for(9999, cluster(nodes="aaa"), small("a")), False, id="there is only one node"),
        pytest.param(seen_for(9999, small("a")), False, id="there is only a one-member cluster"),
        pytest.param(seen_for(3, cluster()), False, id="for a moment"),
        pytest.param(seen_for(9999, cluster(), cluster("two", answering=2)), False, id="beside a good one"),
        pytest.param(seen_for(9999, cluster(answering=3)), False, id="the members have no leader"),
        pytest.param(seen_for(9999, cluster(ready=1)), False, id="the pods are not ready"),
        pytest.param(seen_for(9999, cluster(problem="wrong password")), False, id="it is refused"),
        pytest.param(seen_for(9999), False, id="no clusters"),
    ],
)
async def test_only_a_blind_operator_gives_up_the_lease(sight, is_blind):
    assert await gives_up(operator(FakeKube(time.time), "a"), sight) == is_blind


def test_blindness_counts_from_the_loss_of_the_last_cluster():
    sight = seen_for(1000, cluster(), cluster("two", answering=3))
    sight.note(cluster("two"), 1001)
    sight.note(cluster(), 1002)
    assert sight.blind_for_s == 1


async def test_two_blind_operators_wait_ever_longer_until_one_sees(monkeypatch):
    monkeypatch.setattr(leader, "RETRY_S", 0)
    kube = FakeKube(time.time)
    holder, standby = operator(kube, "a"), operator(kube, "b")
    for patience_s in (5, 600, 1200, 2400):
        assert not await gives_up(holder, seen_for(patience_s - 1, cluster()))
        assert await gives_up(holder, seen_for(patience_s, cluster()))
        assert not await standby.try_acquire()
        await holder.hand_over()
        assert not holder.is_held
        holder, standby = standby, holder
    assert not await gives_up(holder, seen_for(1, cluster(answering=3)))
    assert await gives_up(holder, seen_for(5, cluster()))
    assert ANNOTATION_HANDOVERS not in kube.find(LEASES, "default", "lease")["metadata"]["annotations"]


async def test_answers_from_one_node_end_the_backoff_only_once_every_cluster_has_had_its_turn(monkeypatch):
    monkeypatch.setattr(leader, "RETRY_S", 0)
    holder = operator(FakeKube(time.time), "a")
    assert await gives_up(holder, seen_for(5, cluster(), small("a")))
    await holder.hand_over()
    for sight in seen_for(2, small("a")), seen_for(599, small("a"), cluster()):
        assert not await gives_up(holder, sight)
        assert not await gives_up(holder, seen_for(5, cluster()))
    assert not await gives_up(holder, seen_for(60, small("a")))
    assert await gives_up(holder, seen_for(5, cluster()))


async def test_passes_report_what_they_see():
    world = await settled()
    sight = world.reconciler.tools.sight
    world.ailments |= dict.fromkeys(range(3))
    await turns(world, 7)
    assert sight.blind_for_s == 6
    world.ailments.clear()
    await turns(world, 1)
    assert sight.blind_for_s == 0
    await turns(world, 2, seconds=60)  # its pods share one node
    assert sight.reaches_a_quorum
    world.change_spec({"replicas": 2})
    await turns(world, 1)
    assert not sight.reaches_a_quorum
