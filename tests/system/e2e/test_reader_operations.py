"""An administrator changes and damages a cluster with readers, while another process writes.

After each step, every reader must serve every acknowledged write.
"""

import base64
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.snapshots import finished_status, request_snapshot
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.tls_writer import POD, TlsWriter, start_tls_writer
from kvtest.plugin import Plugin

pytestmark = pytest.mark.nightly  # about 20 minutes on a busy machine

TIMEOUT_S: Final = 500
READERS: Final = ("tended-reader-0", "tended-reader-1")
SPEC: Final = {
    "storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}},
    "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}},
}


def serving_readers(cluster: Cluster) -> dict[str, str]:
    """The IDs of the readers that serve, by name."""
    listed = cluster.resource()["status"].get("readers", {}).get("members", ())
    return {one["name"]: one["id"] for one in listed if one["ready"] and "id" in one}


def left_of(cluster: Cluster) -> list[str]:
    names = cluster.kubernetes.kubectl("get", "statefulsets,pods,pvc", "-o", "name").split()
    return [name for name in names if re.search(rf"/(data-)?{cluster.name}\b", name)]


@dataclass(frozen=True)
class Scene:
    cluster: Cluster
    writer: TlsWriter
    timeline: Timeline

    def kubectl(self, *arguments: str) -> str:
        return self.cluster.kubernetes.kubectl(*arguments, timeout_s=200)

    def change(self, **spec: object) -> None:
        self.cluster.kubernetes.patch("kvcluster", self.cluster.name, {"spec": spec})
        self.settle()

    def settle(self) -> None:
        self.cluster.wait_settled(self.cluster.resource()["spec"]["replicas"], TIMEOUT_S)

    @contextmanager
    def step(self, title: str, *, replaces: tuple[str, ...]) -> Iterator[None]:
        """``replaces`` names the readers that must get a new member. The others must keep theirs."""
        self.writer.restart_pause()
        before, old = self.writer.progress(), serving_readers(self.cluster)

        def are_back() -> dict[str, str] | None:
            new = serving_readers(self.cluster)
            is_done = tuple(new) == READERS and all(new[name] != old[name] for name in replaces)
            return new if is_done else None

        with self.timeline.step(title) as notes:
            yield
            new = eventually("the readers serve", are_back, TIMEOUT_S)
            self.settle()
            self.writer.assert_writes()
            after = self.writer.progress()
            failed = after.failures - before.failures
            notes.append(
                f"longest pause of writes {after.longest_pause_s * 1000:.0f} ms, {failed} failed"
                + (f" ({after.last_error[:150]})" if failed else "")
            )
        assert tuple(name for name in READERS if new[name] != old[name]) == replaces
        assert after.faults == []
        for name in READERS:
            self.writer.assert_copied(self.cluster.member_endpoint(name), after.acknowledged)


@pytest.fixture(scope="module")
def scene(workload: Kubernetes, environment, timeline: Timeline) -> Iterator[Scene]:
    cluster = Cluster(kubernetes=workload, name="tended")
    with timeline.step("KVCluster tended, 3 voters and 2 readers"):
        cluster.create(replicas=3, readers=len(READERS), **SPEC)
        writer = start_tls_writer(cluster, image=environment.node_image, node=environment.safe_node)
        cluster.wait_settled(3, TIMEOUT_S)
    yield Scene(cluster, writer, timeline)
    made = (f"pod/{POD}", "kvcluster/tended", "kvcluster/revived", "kvsnapshot/tended", "netpol/deny-tended")
    workload.kubectl("delete", *made, "--ignore-not-found", "--wait=false")


@pytest.mark.timeout(1200)
def test_a_readers_pod_volume_and_stateful_set_are_deleted(scene: Scene):
    with scene.step("a reader's pod deleted", replaces=READERS[:1]):
        scene.kubectl("delete", "pod", READERS[0])
    with scene.step("a reader's pod deleted by force", replaces=READERS[:1]):
        scene.kubectl("delete", "pod", READERS[0], "--force", "--grace-period=0")
    with scene.step("a reader's volume deleted, and then its pod", replaces=READERS[1:]):
        scene.kubectl("delete", "pvc", f"{READERS[1]}-data", "--wait=false")
        scene.kubectl("delete", "pod", READERS[1])
    with scene.step("the readers' StatefulSet deleted without its pods", replaces=()):
        scene.kubectl("delete", "statefulset", "tended-reader", "--cascade=orphan")
        eventually("it is back", lambda: scene.kubectl("get", "statefulset", "tended-reader"), 60)
    with scene.step("the readers' StatefulSet deleted", replaces=READERS):
        scene.kubectl("delete", "statefulset", "tended-reader")


def test_the_plugin_shows_the_readers_load_and_the_specs_quota(scene: Scene, tmp_path):
    config, kubernetes = tmp_path / "kubeconfig", scene.cluster.kubernetes
    config.write_text(scene.kubectl("config", "view", "--minify", "--flatten"))
    plugin = Plugin(tmp_path, config)

    def shows(limits: list[int]) -> bool:
        done = plugin.run("top", "-w", "json", "-c", "tended", "-n", kubernetes.namespace)
        report = json.loads(done.text or "{}")
        has_readers = done.code == 0 and set(READERS) <= {one["name"] for one in report["members"]}
        return has_readers and [one["max_keys"] for one in report["quotas"]] == limits

    kubernetes.patch("kvcluster", "tended", {"spec": {"quotas": [{"prefix": "", "maxKeys": 10**9}]}})
    eventually("top shows the readers and the quota", lambda: shows([10**9]), 120)
    kubernetes.patch("kvcluster", "tended", {"spec": {"quotas": None}})
    eventually("the quota is gone", lambda: shows([]), 120)


def test_the_plugin_replaces_a_reader(scene: Scene, tmp_path):
    config = tmp_path / "kubeconfig"
    config.write_text(scene.kubectl("config", "view", "--minify", "--flatten"))
    with scene.step("kubectl kv replace", replaces=READERS[:1]):
        Plugin(tmp_path, config)("replace", READERS[0], "--yes", "-n", scene.cluster.kubernetes.namespace)


def test_voters_are_scaled_while_a_reader_is_replaced(scene: Scene):
    for replicas in (1, 3):
        with scene.step(f"{replicas} voters, and a reader's pod deleted", replaces=READERS[:1]):
            scene.cluster.scale(replicas)
            scene.kubectl("delete", "pod", READERS[0])


def test_a_lost_quorum_is_recovered(scene: Scene):
    cluster = scene.cluster
    # The recovery may lose writes that only the other voters had. The leader has them all.
    with scene.step("recovery from a lost quorum", replaces=READERS):
        leader = cluster.resource()["status"]["leader"]["member"]
        others = sorted({"tended-0", "tended-1", "tended-2"} - {leader})
        cluster.pause(True)  # or the operator would replace the first member before the second is lost
        scene.kubectl("delete", "pvc", *(f"data-{name}" for name in others), "--wait=false")
        scene.kubectl("delete", "pod", *others, "--force", "--grace-period=0")
        cluster.pause(False)
        advice = f"kubectl kv recover {leader}"
        eventually(
            "the status gives advice", lambda: advice in cluster.condition("Available")["message"], 240
        )
        cluster.annotate("recover-from", leader)


def test_a_snapshot_is_restored_with_readers(scene: Scene, bucket: JsonObject):
    kubernetes, count = scene.cluster.kubernetes, scene.writer.progress().acknowledged
    request_snapshot(kubernetes, "tended", cluster="tended", target={"s3": bucket})
    assert finished_status(kubernetes, "tended", 240)["phase"] == "Succeeded"
    revived = Cluster(kubernetes=kubernetes, name="revived")
    with scene.timeline.step("restored with 1 voter and 1 reader"):
        revived.create(
            replicas=1, readers=1, bootstrap={"restore": {"snapshotRef": {"name": "tended"}}}, **SPEC
        )
        revived.wait_settled(1, TIMEOUT_S)
    scene.writer.assert_copied(revived.member_endpoint("revived-reader-0"), count)
    kubernetes.kubectl("delete", "kvcluster", "revived", "--wait=false")


def test_the_policy_follows_a_default_deny_and_a_list_of_clients(scene: Scene):
    kubernetes = scene.cluster.kubernetes
    spec = {"podSelector": {"matchLabels": {"kvcluster.dev/cluster": "tended"}}, "policyTypes": ["Ingress"]}
    deny = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": spec}
    kubernetes.apply({**deny, "metadata": {"name": "deny-tended"}})
    eventually("the operator's policy is gone", lambda: not kubernetes.find("netpol", "tended-peers"), 60)
    scene.change(networkPolicy={"allowedClients": [{"podSelector": {}}]})
    policy = kubernetes.get("netpol", "tended-peers")["spec"]
    for selector in (policy["podSelector"], policy["ingress"][0]["from"][0]["podSelector"]):
        labels = ",".join(f"{key}={value}" for key, value in selector["matchLabels"].items())
        selected = {pod["metadata"]["name"] for pod in kubernetes.list("pods", labels)}
        assert selected == scene.cluster.pods().keys() >= set(READERS)


def test_tls_and_authentication_are_turned_on(scene: Scene):
    with scene.step("TLS turned on beside plaintext", replaces=READERS):
        scene.change(tls={"managed": True, "allowPlaintext": True, "overlapSeconds": 5})
        scene.writer.use_tls()
    with scene.step("plaintext turned off, and authentication on", replaces=READERS):
        scene.change(tls={"allowPlaintext": False}, auth={"managed": True})


@pytest.mark.timeout(1200)
def test_authorities_are_replaced_without_a_restart(scene: Scene):
    def trusted(secret: str) -> bytes:
        return base64.b64decode(scene.cluster.kubernetes.get("secret", f"tended-{secret}")["data"]["ca.crt"])

    old = {secret: trusted(secret) for secret in ("server-tls", "peer-tls")}
    with scene.step("new authorities and certificates", replaces=()):
        scene.change(tls={"authorityGeneration": 1})
        eventually(
            "the old authorities are no longer trusted",
            lambda: all(bundle not in trusted(secret) for secret, bundle in old.items()),
            TIMEOUT_S,
        )
    # Only new connections show that the readers have the new certificates.
    with scene.step("a voter restarted", replaces=()):
        scene.kubectl("delete", "pod", "tended-0")


def test_nothing_is_left_of_a_deleted_cluster(scene: Scene):
    with scene.timeline.step("cluster with readers deleted"):
        scene.kubectl("delete", "kvcluster", "tended")
        eventually("its pods and volumes are gone", lambda: not left_of(scene.cluster), 240)
