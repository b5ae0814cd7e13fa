"""The cluster survives killed operators, stopped nodes and lost volumes while a process writes all the time.

A simulation kills the operator at every possible point (``make hunt NAME=failpoints``).
These tests use a real Kubernetes.
"""

import subprocess
import time
from collections.abc import Callable, Iterator

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import eventually
from kvtest.e2e.release import Release
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import Writer

pytestmark = [pytest.mark.nightly, pytest.mark.alone, pytest.mark.usefixtures("settled")]

SETTLE_TIMEOUT_S = 240
API_SERVER_AWAY_S = 120
LOST_NODE_S = 300


@pytest.fixture
def checked(writer: Writer) -> Iterator[None]:
    """Check before a test that writes succeed, and after it that none was lost."""
    writer.assert_writes()
    writer.restart_pause()
    yield
    writer.assert_writes(timeout_s=60)
    writer.assert_nothing_lost()


@pytest.fixture
def second_operator(release: Release) -> Iterator[None]:
    release.start_second()
    yield
    release.stop_second()


def notes(writer: Writer) -> str:
    progress = writer.progress()
    return f"longest pause of writes {progress.longest_pause_s * 1000:.0f} ms"


def kill_when(what: str, condition: Callable[[], bool], release: Release, faults: Faults) -> None:
    """Kill the acting operator's process as soon as ``condition`` holds."""
    eventually(what, condition, 90)

    def kill() -> bool:
        name = release.holder()
        if not name:
            return False
        try:
            faults.kill_pod(release.kubernetes.get("pod", name)["metadata"]["uid"])
        except subprocess.CalledProcessError:
            return False  # already killed, but its Lease has not expired yet
        return True

    eventually("an acting operator is killed", kill, 60)


def test_scaling_completes_even_if_operators_are_killed(
    demo: Cluster, release: Release, faults: Faults, writer: Writer, checked: None, timeline: Timeline
):
    members = demo.member_ids()
    with timeline.step("scale 3 -> 5, operators killed at 2 of its steps") as step_notes:
        demo.scale(5)
        kill_when("there is a learner", lambda: len(demo.member_ids()) == 4, release, faults)
        kill_when("there is another one", lambda: len(demo.member_ids()) == 5, release, faults)
        demo.wait_settled(5, SETTLE_TIMEOUT_S)
        step_notes.append(notes(writer))
    with timeline.step("scale 5 -> 3, operators killed meanwhile") as step_notes:
        demo.scale(3)
        kill_when("a member was removed", lambda: len(demo.member_ids()) < 5, release, faults)
        demo.wait_settled(3, SETTLE_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members
    assert len(demo.kubernetes.list("pvc", "kvcluster.dev/cluster=demo")) == 3


def test_a_member_is_replaced_even_if_operators_are_killed(
    demo: Cluster, release: Release, faults: Faults, writer: Writer, checked: None, timeline: Timeline
):
    members = demo.member_ids()
    victim = sorted(set(members) - {demo.leader()})[-1]
    with timeline.step("a member replaced, operators killed meanwhile") as step_notes:
        demo.annotate("replace-member", f"{victim}/{time.time()}")
        kill_when(f"{victim} was removed", lambda: members[victim] not in ids(demo), release, faults)
        eventually(f"{victim} was replaced", lambda: len(ids(demo)) == 3, SETTLE_TIMEOUT_S)
        demo.wait_settled(3, SETTLE_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert ids(demo) & set(members.values()) == set(members.values()) - {members[victim]}


def test_two_acting_operators_can_scale_back_and_forth(
    demo: Cluster, second_operator: None, writer: Writer, checked: None, timeline: Timeline
):
    members = demo.member_ids()
    with timeline.step("two operators act; 3 -> 5 -> 3 -> 5 -> 3 as learners join") as step_notes:
        for replicas in (5, 3, 5):
            demo.scale(replicas)
            count = 4 if replicas == 5 else 3
            eventually(f"{count} members", lambda count=count: len(ids(demo)) == count, SETTLE_TIMEOUT_S)
        demo.scale(3)
        demo.wait_settled(3, SETTLE_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members


def test_the_cluster_survives_two_minutes_without_the_api_server(
    demo: Cluster, faults: Faults, release: Release, writer: Writer, checked: None, timeline: Timeline
):
    members, before = demo.member_ids(), demo.pod_uids()
    with timeline.step(f"API server frozen for {API_SERVER_AWAY_S} s: writes go on") as step_notes:
        with faults.frozen_api_server():
            time.sleep(API_SERVER_AWAY_S)
        eventually("the API server answers", lambda: demo.resource(), 60)
        step_notes.append(notes(writer))
        assert writer.progress().longest_pause_s < API_SERVER_AWAY_S / 4
    with timeline.step("... and an operator acts again"):
        eventually("an operator holds the Lease", release.is_led, SETTLE_TIMEOUT_S)
        # The status has not changed yet, so only a new condition shows that an operator acts.
        demo.pause(True)
        eventually("it is paused", lambda: demo.condition("Paused").get("status") == "True", 60)
        demo.pause(False)
        demo.wait_settled(3, SETTLE_TIMEOUT_S)
    assert demo.member_ids() == members
    assert demo.pod_uids() == before, "a pod was replaced"


def test_a_member_on_a_lost_node_is_replaced_after_the_timeout_and_no_sooner(
    demo: Cluster, faults: Faults, safe_node: str, writer: Writer, checked: None, timeline: Timeline
):
    members = demo.member_ids()
    nodes = {name: pod["spec"]["nodeName"] for name, pod in demo.pods().items()}
    victim = next(
        name for name, node in nodes.items() if node != safe_node and [*nodes.values()].count(node) == 1
    )
    demo.kubernetes.patch("kvcluster", "demo", {"spec": {"repair": {"lostNodeTimeoutSeconds": LOST_NODE_S}}})
    with timeline.step(f"{nodes[victim]} lost, {victim} replaced") as step_notes:
        stopped_s = time.monotonic()
        faults.stop_node(nodes[victim])
        eventually(
            f"{victim} was removed", lambda: members[victim] not in listed_ids(demo), LOST_NODE_S + 120
        )
        assert time.monotonic() - stopped_s >= LOST_NODE_S
        demo.wait_settled(3, SETTLE_TIMEOUT_S)
        step_notes.append(notes(writer))
    replaced = demo.member_ids()
    assert set(members.values()) - set(replaced.values()) == {members[victim]}
    demo.kubernetes.patch("kvcluster", "demo", {"spec": {"repair": None}})
    faults.start_node(nodes[victim])
    eventually("the node is ready", lambda: is_node_ready(demo, nodes[victim]), 90)
    demo.wait_settled(3, SETTLE_TIMEOUT_S)
    assert demo.member_ids() == replaced


def test_a_restart_of_all_nodes_loses_no_writes(
    demo: Cluster, faults: Faults, release: Release, safe_node: str, writer: Writer, timeline: Timeline
):
    """The writer starts again from its first key, so its old writes are read at their revision."""
    writer.assert_writes()
    members = demo.member_ids()
    nodes = [node["metadata"]["name"] for node in demo.kubernetes.list("nodes")]
    with timeline.step(f"{len(nodes)} nodes stopped at once and started, all back") as step_notes:
        for node in sorted(set(nodes) - {safe_node}):
            faults.stop_node(node)
        # The quorum is lost, so no more writes can be acknowledged.
        last = writer.progress()
        faults.stop_node(safe_node)
        for node in nodes:
            faults.start_node(node)
        eventually("members answer", lambda: demo.member_ids() == members, SETTLE_TIMEOUT_S)
        counted = demo.etcdctl(
            *("get", "writer/", "--prefix", "--count-only", "-w", "fields", "--rev", str(last.revision))
        )
        kept = int(counted.partition('"Count" : ')[2])
        assert kept >= last.acknowledged
        step_notes.append(f"{kept} writes kept of {last.acknowledged}")
        eventually("an operator holds the Lease", release.is_led, SETTLE_TIMEOUT_S)
        demo.wait_settled(3, SETTLE_TIMEOUT_S)
    assert demo.member_ids() == members
    writer.assert_writes(timeout_s=60)
    writer.assert_nothing_lost()


def ids(cluster: Cluster) -> set[str]:
    return set(cluster.member_ids().values())


def listed_ids(cluster: Cluster) -> set[str]:
    """The IDs in the status. Unlike the Service, this works while a node has just failed."""
    return {member.get("id") for member in cluster.resource()["status"]["members"]}


def is_node_ready(cluster: Cluster, name: str) -> bool:
    conditions = cluster.kubernetes.get("node", name)["status"]["conditions"]
    return any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)
