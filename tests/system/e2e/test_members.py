"""Members are added, removed, killed and replaced, but no write of another process is lost."""

import json
import time

import pytest
from kvtest.compat.probes import python_probe
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import eventually
from kvtest.e2e.probe_pods import ProbePods
from kvtest.e2e.release import Release
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import Writer
from kvtest.effort import IS_THOROUGH

SCALE_TIMEOUT_S = 180
REPAIR_TIMEOUT_S = 180


@pytest.fixture
def checked(writer: Writer):
    """Check before a test that writes succeed, and after it that none was lost."""
    writer.assert_writes()
    writer.restart_pause()
    yield
    writer.assert_writes()
    writer.assert_nothing_lost()


def notes(writer: Writer) -> str:
    progress = writer.progress()
    pause_ms = progress.longest_pause_s * 1000
    return f"longest pause of writes {pause_ms:.0f} ms, {progress.acknowledged} acknowledged"


def test_helm_test_passes(release: Release, timeline: Timeline):
    with timeline.step("helm test"):
        release.test()


def test_the_shortest_manifest_creates_three_voters_and_their_objects(demo: Cluster):
    """The fixture has already waited until the cluster is available."""
    status = demo.resource()["status"]
    assert sorted(member["name"] for member in status["members"]) == ["demo-0", "demo-1", "demo-2"]
    assert demo.kubernetes.find("service", "demo") is not None
    headless = demo.kubernetes.get("service", "demo-peers")["spec"]
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    budget = demo.kubernetes.list("poddisruptionbudget", "kvcluster.dev/cluster=demo")
    assert len(budget) == 1
    assert demo.kubernetes.find("networkpolicy", "demo-peers") is not None


def test_etcdctl_works_in_a_pod_through_the_service(demo: Cluster, tools: None, timeline: Timeline):
    with timeline.step("etcdctl put and get by DNS name"):
        assert demo.etcdctl("put", "hello", "world").strip() == "OK"
        assert demo.etcdctl("get", "hello").split() == ["hello", "world"]
    health = json.loads(demo.etcdctl("endpoint", "health", "-w", "json"))
    assert [entry["health"] for entry in health] == [True]


def test_scaling_loses_no_writes(demo: Cluster, writer: Writer, checked: None, timeline: Timeline):
    # The test that kills the operators also goes to five members and back.
    for replicas in (5, 3, 1, 3) if IS_THOROUGH else (1, 3):
        with timeline.step(f"scale to {replicas}") as step_notes:
            demo.scale(replicas)
            demo.wait_settled(replicas, SCALE_TIMEOUT_S)
            step_notes.append(notes(writer))
        assert sorted(demo.member_ids()) == [f"demo-{ordinal}" for ordinal in range(replicas)]
        claims = demo.kubernetes.list("pvc", "kvcluster.dev/cluster=demo")
        kept = [claim for claim in claims if "deletionTimestamp" not in claim["metadata"]]
        assert len(kept) == replicas, "the volume of a removed member must be deleted"
        writer.assert_nothing_lost()


def test_a_scale_out_can_be_reversed_halfway(
    demo: Cluster, writer: Writer, checked: None, timeline: Timeline
):
    with timeline.step("scale 3 -> 5, halfway back to 3") as step_notes:
        demo.scale(5)
        eventually("there is a fourth member", lambda: "demo-3" in demo.member_ids(), 60)
        demo.scale(3)
        demo.wait_settled(3, SCALE_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert sorted(demo.member_ids()) == ["demo-0", "demo-1", "demo-2"]


def test_a_killed_leader_returns_as_the_same_member(
    demo: Cluster, writer: Writer, faults: Faults, checked: None, timeline: Timeline
):
    leader, members = demo.leader(), demo.member_ids()
    restarts = _restarts(demo, leader)
    with timeline.step("leader killed (SIGKILL), back and settled") as step_notes:
        faults.kill_pod(demo.pods()[leader]["metadata"]["uid"])
        eventually(f"{leader} is restarted", lambda: _restarts(demo, leader) > restarts, 60)
        demo.wait_settled(3, REPAIR_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members


@pytest.mark.parametrize(
    ("how", "flags"),
    [
        pytest.param("deleted", ("--wait=false",), id="stopped"),
        pytest.param("deleted by force", ("--grace-period=0", "--force"), id="by-force"),
    ],
)
def test_a_leader_whose_pod_is_deleted_returns_as_the_same_member(
    how: str, flags: tuple[str, ...], demo: Cluster, writer: Writer, checked: None, timeline: Timeline
):
    leader, members = demo.leader(), demo.member_ids()
    uid = _uid(demo, leader)
    with timeline.step(f"leader's pod {how}, back and settled") as step_notes:
        demo.kubernetes.kubectl("delete", "pod", leader, *flags)
        eventually("a new pod", lambda: _uid(demo, leader) not in (None, uid), 60)
        demo.wait_settled(3, REPAIR_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members


def test_a_rolling_restart_replaces_all_pods_but_no_member(
    demo: Cluster, writer: Writer, checked: None, timeline: Timeline
):
    members, before = demo.member_ids(), demo.pod_uids()
    with timeline.step("rolling restart of 3 members") as step_notes:
        demo.annotate("restartedAt", str(time.time()))
        eventually("every pod is a new one", lambda: not before & demo.pod_uids(), REPAIR_TIMEOUT_S)
        demo.wait_settled(3, REPAIR_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members


@pytest.mark.nightly  # the tutorial does this too, without a writer
def test_a_member_without_its_volume_is_replaced_by_a_new_one(
    demo: Cluster, writer: Writer, checked: None, timeline: Timeline
):
    followers = sorted(set(demo.member_ids()) - {demo.leader()})
    victim, members = followers[-1], demo.member_ids()
    with timeline.step("pod and volume deleted, replaced by a new member") as step_notes:
        # The operator reacts to the claim's deletion, and may be first to delete the pod.
        demo.kubernetes.kubectl(
            "delete", f"pvc/data-{victim}", f"pod/{victim}", "--wait=false", "--ignore-not-found"
        )
        eventually(
            f"{victim} has a new member ID",
            lambda: demo.member_ids().get(victim, members[victim]) != members[victim],
            REPAIR_TIMEOUT_S,
        )
        demo.wait_settled(3, REPAIR_TIMEOUT_S)
        step_notes.append(notes(writer))
    unchanged = {name: member_id for name, member_id in demo.member_ids().items() if name != victim}
    assert unchanged == {name: member_id for name, member_id in members.items() if name != victim}
    _assert_equal_hashes(demo)


@pytest.mark.nightly  # it only waits; tests/kvoperator/mistakes/test_members.py has the same case
def test_a_longer_peer_url_replaces_neither_pod_nor_member(demo: Cluster, checked: None, timeline: Timeline):
    members, pods = demo.member_ids(), demo.pod_uids()
    url = f"https://demo-2.demo-peers.{demo.kubernetes.namespace}.svc.cluster.local:2380"
    with timeline.step("etcdctl member update with the pod's longer name, and 30 s"):
        demo.etcdctl("member", "update", members["demo-2"], f"--peer-urls={url}")
        time.sleep(30)
    assert (demo.member_ids(), demo.pod_uids()) == (members, pods)
    demo.wait_settled(3, 30)


@pytest.mark.parametrize("replicas", [pytest.param(1, marks=pytest.mark.nightly), 0])
def test_a_stateful_set_that_was_scaled_by_hand_is_restored(
    demo: Cluster, writer: Writer, checked: None, timeline: Timeline, replicas: int
):
    members = demo.member_ids()
    pods = demo.pod_uids()
    with timeline.step(f"kubectl scale sts demo --replicas={replicas}, back and settled") as step_notes:
        # Otherwise the operator could undo the change before Kubernetes has stopped the pods.
        demo.pause(True)
        eventually("the operator pauses", lambda: demo.condition("Paused")["status"] == "True", 60)
        demo.kubernetes.kubectl("scale", "statefulset/demo", f"--replicas={replicas}")
        eventually("its pods stop", lambda: len(pods & _staying(demo)) <= replicas, 60)
        demo.pause(False)
        demo.wait_settled(3, REPAIR_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members


@pytest.mark.alone
def test_clients_leave_a_node_without_power(
    demo: Cluster, faults: Faults, environment, safe_node: str, checked: None, timeline: Timeline
):
    node, victim = _node_to_stop(demo, safe_node)
    demo.move_leader(victim)
    probes = ProbePods(demo, victim, {"python": python_probe("python")})
    with timeline.step("a short loss of power at the leader") as step_notes:
        with probes.running(environment.node_image, safe_node):
            begun_s = time.time()
            with faults.power_off(node):
                probes.wait_until_all_work()
            step_notes += [
                f"{name} paused {max(gaps):.1f} s" for name, gaps in probes.gaps_s(begun_s).items()
            ]
            probes.assert_no_harm()
        _assert_equal_hashes(demo)
        demo.wait_settled(3, REPAIR_TIMEOUT_S)


@pytest.mark.nightly
@pytest.mark.alone
def test_the_cluster_serves_while_a_node_is_down(
    demo: Cluster, writer: Writer, faults: Faults, safe_node: str, checked: None, timeline: Timeline
):
    members = demo.member_ids()
    node, victim = _node_to_stop(demo, safe_node)
    demo.move_leader(victim)
    with timeline.step(f"the leader's node stopped ({victim}), still serving") as step_notes:
        faults.stop_node(node)
        writer.assert_writes(more=200)
        eventually(f"{victim} is not ready", lambda: not _is_ready(demo, victim), 60)
        lost = "its node is unreachable"
        eventually("the status names the node", lambda: lost in demo.condition("Degraded")["message"], 60)
        writer.assert_writes(more=200)
        assert demo.condition("Available")["status"] == "True"
        writer.assert_nothing_lost()
        step_notes.append(notes(writer))
    with timeline.step("the node started again, all members back") as step_notes:
        faults.start_node(node)
        demo.wait_settled(3, REPAIR_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert demo.member_ids() == members, "members must keep their IDs when their node was down"


@pytest.mark.alone
def test_a_scale_out_completes_after_its_operators_were_killed(
    demo: Cluster, release: Release, writer: Writer, checked: None, timeline: Timeline
):
    with timeline.step("scale 3 -> 5, operators killed in the middle") as step_notes:
        demo.scale(5)
        eventually(
            "the scale-out is under way",
            lambda: demo.resource()["status"].get("operation", {}).get("type") == "ScaleOut",
            60,
        )
        release.kill_operators(*release.operators())
        demo.wait_settled(5, SCALE_TIMEOUT_S)
        step_notes.append(notes(writer))
    assert len(demo.member_ids()) == 5
    _assert_equal_hashes(demo)
    demo.scale(3)
    demo.wait_settled(3, SCALE_TIMEOUT_S)
    assert sorted(demo.member_ids()) == ["demo-0", "demo-1", "demo-2"]


def _uid(cluster: Cluster, pod: str) -> str | None:
    found = cluster.pods().get(pod)
    return found["metadata"]["uid"] if found else None


def _staying(cluster: Cluster) -> set[str]:
    found = (pod["metadata"] for pod in cluster.pods().values())
    return {one["uid"] for one in found if "deletionTimestamp" not in one}


def _restarts(cluster: Cluster, pod: str) -> int:
    statuses = cluster.pods()[pod]["status"].get("containerStatuses", [])
    return sum(status["restartCount"] for status in statuses)


def _is_ready(cluster: Cluster, pod: str) -> bool:
    conditions = cluster.pods()[pod]["status"].get("conditions", [])
    return any(entry["type"] == "Ready" and entry["status"] == "True" for entry in conditions)


def _node_to_stop(cluster: Cluster, safe_node: str) -> tuple[str, str]:
    """Return a node with exactly one member, which is not the node of the writer, and that member."""
    by_node: dict[str, list[str]] = {}
    for name, pod in cluster.pods().items():
        by_node.setdefault(pod["spec"]["nodeName"], []).append(name)
    candidates = [(node, names[0]) for node, names in sorted(by_node.items()) if len(names) == 1]
    return next((node, name) for node, name in candidates if node != safe_node)


def _assert_equal_hashes(cluster: Cluster) -> None:
    """Check that all members have the same hash at one revision."""
    names = sorted(cluster.member_ids())
    endpoints = ",".join(
        f"{name}.{cluster.name}-peers.{cluster.kubernetes.namespace}.svc:2379" for name in names
    )
    revision = json.loads(cluster.etcdctl("get", "hello", "-w", "json"))["header"]["revision"]
    command = ("etcdctl", "--endpoints", endpoints, "endpoint", "hashkv", f"--rev={revision}", "-w", "json")
    # A follower refuses until it has applied the revision.
    text = eventually("all members answer", lambda: cluster.kubernetes.execute("tools", *command), 60)
    hashes = {entry["HashKV"]["hash"] for entry in json.loads(text)}
    assert len(hashes) == 1, text
