"""What the status shows, and what is lost, when the operator, the archiver's node or the quorum is gone."""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from kvoperator.model.quantity import parse_quantity
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.release import NAME, Release
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import Writer, start_writer
from kvtest.plugin import Plugin

pytestmark = [pytest.mark.nightly, pytest.mark.alone]

ZONE = "topology.kubernetes.io/zone"
STORAGE = {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}
ARCHIVER = "risky-archiver-0"
WELL = "AllGood Zone <30s"


@pytest.fixture(scope="module")
def risky(workload: Kubernetes, release: Release, bucket: JsonObject, faults: Faults) -> Iterator[Cluster]:
    """Each node is a zone of its own."""
    for name in (node["metadata"]["name"] for node in workload.list("nodes")):
        workload.kubectl("label", "--overwrite", "node", name, f"{ZONE}=zone-of-{name}")
    release.install("podLabels.knows=zones")  # new operators, which may read nodes
    cluster = Cluster(kubernetes=workload, name="risky")
    cluster.create(replicas=3, storage=STORAGE, backup={"continuous": True, "target": {"s3": bucket}})
    watch(cluster, [], WELL)
    yield cluster
    workload.kubectl("label", "nodes", "--all", f"{ZONE}-")
    left = ("kvcluster/risky", "kvcluster/rescued", "pod/risky-writer", "pod/ballast-0", "pod/ballast-1")
    workload.kubectl("delete", *left, "--ignore-not-found", "--wait=false")


@pytest.fixture(scope="module")
def writer(risky: Cluster, environment) -> Writer:
    place = {"image": environment.node_image, "node": environment.safe_node}
    return start_writer(risky.kubernetes, endpoint=risky.endpoint, name="risky-writer", **place)


@pytest.fixture
def kv(tmp_path: Path) -> Plugin:
    return Plugin(tmp_path, Path(os.environ["KUBECONFIG"]))


def look(cluster: Cluster, notes: list[str]) -> str:
    """Return three columns of `kubectl get`, and note them if they are new."""
    table = cluster.kubernetes.kubectl("get", "kvcluster", cluster.name)
    head, line = table.splitlines()
    shown = " ".join(line[head.index(name) :].partition(" ")[0] for name in ("STATUS", "SURVIVES", "AT-RISK"))
    if shown not in notes[-1:]:
        notes.append(shown)
        print(time.strftime("%X"), table, sep="\n")
    return shown


def watch(cluster: Cluster, notes: list[str], wanted: str) -> None:
    eventually(f"kubectl get shows {wanted}", lambda: wanted in look(cluster, notes), 240)


def node_of(cluster: Cluster, pod: str) -> str | None:
    return (cluster.kubernetes.find("pod", pod) or {"spec": {}})["spec"].get("nodeName")


def test_the_plugin_notices_that_operator_and_members_are_gone(
    risky: Cluster, writer: Writer, release: Release, kv: Plugin, timeline: Timeline
):
    def status() -> tuple[int, str, bool | None]:
        done = kv.run("status", "risky", "-n", risky.kubernetes.namespace, "-o", "json")
        facts = json.loads(done.text)
        return done.code, facts["status"], facts["serves"]

    writer.assert_writes()
    eventually("all is good", lambda: status() == (0, "AllGood", True), 120)
    with timeline.step("operator and StatefulSet scaled to 0, and back") as notes:
        release.kubernetes.kubectl("scale", f"deployment/{NAME}", "--replicas=0")
        try:
            eventually("the operator is missed", lambda: status() == (0, "OperatorMissing", True), 120)
            risky.kubernetes.kubectl("scale", "statefulset/risky", "--replicas=0")
            eventually("no member runs", lambda: not risky.pods(), 120)
            assert status() == (1, "OperatorMissing", False)
            look(risky, notes)
        finally:
            release.kubernetes.kubectl("scale", f"deployment/{NAME}", "--replicas=2")
        risky.wait_settled(3, 240)
        watch(risky, notes, WELL)
        writer.assert_writes()
        notes.append(f"lost 0 of {writer.assert_nothing_lost()} writes")


def test_the_archiver_leaves_a_node_without_power(
    risky: Cluster, writer: Writer, faults: Faults, safe_node: str, bucket: JsonObject, timeline: Timeline
):
    workload = risky.kubernetes

    def archive() -> int:
        """Wait until the status has the writes so far, and return their number."""
        progress = writer.progress()

        def is_archived() -> bool:
            look(risky, notes)
            return risky.resource()["status"]["backup"]["latestRevision"] >= progress.revision

        eventually("the archive has caught up", is_archived, 180)
        return progress.acknowledged

    if node_of(risky, ARCHIVER) == safe_node:
        workload.kubectl("cordon", safe_node)
        try:
            workload.kubectl("delete", "pod", ARCHIVER)
            eventually("another node", lambda: node_of(risky, ARCHIVER), 60)
        finally:
            workload.kubectl("uncordon", safe_node)
        workload.kubectl("wait", f"pod/{ARCHIVER}", "--for=condition=Ready", "--timeout=55s")
    node = node_of(risky, ARCHIVER)
    try:
        with timeline.step("the archiver's node stopped, archived again") as notes:
            faults.stop_node(node)
            watch(risky, notes, "Nothing")
            writer.assert_writes()
            count = archive()
        assert node_of(risky, ARCHIVER) not in (None, node)
    finally:
        faults.start_node(node)
    with timeline.step("... the node started again, and the archive restored") as notes:
        risky.wait_settled(3, 240)
        rescued = Cluster(kubernetes=workload, name="rescued")
        source = {"s3": bucket, "folder": risky.resource()["status"]["backup"]["folder"]}
        rescued.create(replicas=1, storage=STORAGE, bootstrap={"restore": {"archive": source}})
        watch(rescued, [], "SingleNode Nothing All")
        writer.assert_copied(rescued.member_endpoint("rescued-0"), count)
        watch(risky, notes, WELL)
        notes.append(f"lost 0 of {count} writes")


def test_a_recovery_on_the_emptiest_node_spreads_the_voters(
    risky: Cluster, writer: Writer, tools: None, tools_image: str, kv: Plugin, timeline: Timeline
):
    workload = risky.kubernetes
    for number in (0, 1):
        node = node_of(risky, f"risky-{number}")
        memory = parse_quantity(workload.get("node", node)["status"]["allocatable"]["memory"])
        ballast = restricted_pod(f"ballast-{number}", image=tools_image, command=None, node=node)
        ballast["spec"]["containers"][0]["resources"] = {"requests": {"memory": str(int(memory) // 2)}}
        workload.apply(ballast)
    risky.move_leader("risky-2")  # so it has every acknowledged write
    with timeline.step("two volumes lost, kubectl kv recover") as notes:
        risky.pause(True)  # or the operator would replace the first member before the second is lost
        watch(risky, [], "Paused")
        workload.kubectl("delete", "pvc", "data-risky-0", "data-risky-1", "--wait=false")
        workload.kubectl("delete", "pod", "risky-0", "risky-1", timeout_s=120)
        risky.pause(False)
        watch(risky, notes, "QuorumLost")
        kv("recover", "risky-2", "-n", workload.namespace, "--yes", "--timeout=6m")
        assert len({pod["spec"]["nodeName"] for pod in risky.pods().values()}) == 3
        watch(risky, notes, WELL)
        writer.assert_writes()
        notes.append(f"lost 0 of {writer.assert_nothing_lost()} writes")
    print(
        workload.kubectl("get", "events", "--field-selector=involvedObject.name=risky,reason=VolumeDeleted")
    )
