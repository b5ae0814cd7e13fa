"""Each use of a cluster's backups, with one way to reach them, while pods start late."""

import json
import os
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from kvoperator.model.reasons import Severity, severity_of
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, condition, eventually, run
from kvtest.e2e.snapshots import assert_no_job_pod_failed, finished_status, request_snapshot
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.watched import watching
from kvtest.plugin import Plugin

__all__ = ["BackupUses"]

_LATE_S = 10
_WAIT_S = 420


@dataclass
class BackupUses:
    kubernetes: Kubernetes
    faults: Faults
    timeline: Timeline
    folder: Path
    node_image: str

    def __post_init__(self) -> None:
        (self.folder / "kubeconfig").write_text(
            self.kubernetes.kubectl("config", "view", "--minify", "--flatten")
        )
        self._plugin = Plugin(self.folder, self.folder / "kubeconfig")
        self.cluster = Cluster(kubernetes=self.kubernetes, name="late")

    def movable_volume(self) -> JsonObject:
        """A backup target like a cloud's disk: any node can use it, but only one at a time."""
        (folder := self.folder / "backups").mkdir()
        folder.chmod(0o777)
        name = f"backups-{self.kubernetes.namespace}"
        shared = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
        any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        volume = {
            **shared,
            "capacity": {"storage": "1Gi"},
            "local": {"path": str(folder)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
        }
        claim = {**shared, "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}
        self.kubernetes.kubectl("delete", "pv", name, "--ignore-not-found")
        self.kubernetes.apply(
            {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": volume},
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": claim},
        )
        return {"pvc": {"claimName": name}}

    def run_all(self, backup: JsonObject) -> None:
        with self.late_cluster(backup, replicas=3):
            self.restore_snapshot(backup["target"])
            self.drill()
            self.upgrade()
            self.restore_in_place(replicas=3)
            self.restore_automatically()

    @contextmanager
    def late_cluster(
        self, backup: JsonObject, *, replicas: int, late_s: int = _LATE_S, **spec: object
    ) -> Iterator[None]:
        try:
            with self.faults.late_pods(self.kubernetes.namespace, late_s):
                # For some seconds after the CRDs were installed, the API server refuses owner references.
                with self._cell("a cluster with backups", expected="Refused"):
                    self.cluster.create(
                        replicas=replicas,
                        storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}},
                        backup={"continuous": True, "autoRestore": True, **backup},
                        upgrade={"snapshotTarget": backup["target"]},
                        **spec,
                    )
                    self.cluster.annotate("backup-outlives-namespace", "true")
                    self.cluster.wait_settled(replicas, _WAIT_S)
                    self._put("/first", "1")
                yield
        finally:
            self._delete(self.cluster.name)

    def restore_snapshot(self, target: JsonObject) -> None:
        with self._cell("from a KVSnapshot"):
            request_snapshot(self.kubernetes, "late", cluster=self.cluster.name, target=target)
            status = finished_status(self.kubernetes, "late", _WAIT_S)
            assert status["phase"] == "Succeeded", status
            expected = self.keys(self.cluster.name)
            self._put("/after-snapshot", "2")
            self._kv("restore", "copy", "--snapshot", "late")
            assert self.keys("copy") == expected
        self._delete("copy")

    def drill(self) -> None:
        with self._cell("the drill"):
            self._put("/before-drill", "3")
            self._kv("restore", "drill", "-c", self.cluster.name)
            assert self.keys("drill") == self.keys(self.cluster.name)
        self._delete("drill")

    def upgrade(self) -> None:
        image, expected = self._next_image(), self.keys(self.cluster.name)
        with self._cell("the snapshot before an upgrade"):
            repository, _, tag = image.rpartition(":")
            spec = {"image": {"repository": repository}, "version": tag}
            self.kubernetes.patch("kvcluster", self.cluster.name, {"spec": spec})
            self.cluster.wait_settled(3, _WAIT_S)
            assert self.kubernetes.get("pod", "late-0")["spec"]["containers"][0]["image"] == image
            (snapshot,) = (
                one for one in self.kubernetes.list("kvsnapshots") if "-up-" in one["metadata"]["name"]
            )
            assert snapshot["status"]["phase"] == "Succeeded"
            assert_no_job_pod_failed(self.kubernetes)
            self._kv("restore", "before", "--snapshot", snapshot["metadata"]["name"])
            assert self.keys("before") == self.keys(self.cluster.name) == expected
        self._delete("before")

    def restore_in_place(self, *, replicas: int) -> None:
        with self._cell("in place"):
            revision, expected = self._put("/before-mistake", "4"), self.keys(self.cluster.name)
            self.kubernetes.execute("late-0", "kvctl", "del", "/", "--prefix")
            self._kv("restore", self.cluster.name, "--in-place", f"--revision={revision}")
            self.cluster.wait_settled(replicas, _WAIT_S)
            assert self.keys(self.cluster.name) == expected

    def restore_automatically(self) -> None:
        self._put("/before-loss", "5")
        expected, former_id = self.keys(self.cluster.name), self._status()["clusterID"]
        # Unless it is paused, the operator saves the data from volumes that are still in use.
        self.cluster.pause(True)
        eventually("it is paused", lambda: self.cluster.condition("Paused")["status"] == "True", 60)
        members = [f"late-{ordinal}" for ordinal in range(3)]
        self.kubernetes.kubectl("delete", "pvc", *(f"data-{name}" for name in members), "--wait=false")
        self.kubernetes.kubectl("delete", "pod", *members, "--wait=false")
        eventually(
            "the members are gone", lambda: self.cluster.condition("Available")["status"] != "True", 120
        )
        self.cluster.pause(False)
        eventually("it restores", lambda: self.cluster.condition("Ready")["reason"] == "Restoring", _WAIT_S)
        with self._cell("autoRestore"):
            eventually("it is restored", lambda: self._status()["clusterID"] != former_id, _WAIT_S)
            self.cluster.wait_settled(3, _WAIT_S)
            assert self.keys(self.cluster.name) == expected

    def keys(self, cluster: str) -> list[str]:
        """The keys and their values."""
        listed = self.kubernetes.execute(f"{cluster}-0", "kvctl", "get", "/", "--prefix").split()
        assert "/first" in listed
        return listed

    @contextmanager
    def _cell(self, name: str, expected: str = "") -> Iterator[None]:
        """Within the block, no status may show a problem, and no restoring pod may be made twice."""
        problems, restoring = {}, defaultdict(set)

        def note_cluster(cluster: JsonObject) -> None:
            ready = condition(cluster, "Ready")
            is_leaving = "deletionTimestamp" in cluster["metadata"]
            if ready and not is_leaving and severity_of(ready["reason"], Severity.BROKEN).is_problem:
                problems[ready["reason"]] = f"{cluster['metadata']['name']}: {ready['message']}"

        def note_pod(pod: JsonObject) -> None:
            metadata = pod["metadata"]
            if pod["status"]["phase"] == "Pending" and (inits := pod["spec"].get("initContainers")):
                step = metadata["annotations"].get("kvcluster.dev/restore-step")
                restoring[metadata["name"], step, inits[0]["name"]].add(metadata["uid"])

        where = f"namespaces/{self.kubernetes.namespace}"
        with (
            self.timeline.step(f"{self.kubernetes.namespace}: {name}"),
            watching(f"/apis/kvcluster.dev/v1beta1/{where}/kvclusters", note_cluster),
            watching(f"/api/v1/{where}/pods", note_pod),
        ):
            yield
        # The other tests' clusters may share the namespace.
        own = ("late:", "copy:", "drill:", "before:")
        alarms = {why: text for why, text in problems.items() if why != expected and text.startswith(own)}
        assert not alarms, alarms
        assert all(len(uids) == 1 for uids in restoring.values()), dict(restoring)

    def _put(self, key: str, value: str) -> int:
        """Write a key, and wait until it is backed up. Return its revision."""
        answer = self.kubernetes.execute("late-0", "kvctl", "put", key, value, "-w", "json")
        revision = json.loads(answer)["header"]["revision"]
        self.cluster.annotate("backup-now", str(revision))
        eventually(
            "it is backed up",
            lambda: self._status().get("backup", {}).get("latestRevision", 0) >= revision,
            _WAIT_S,
        )
        return revision

    def _status(self) -> JsonObject:
        return self.cluster.resource().get("status", {})

    def _kv(self, *arguments: str) -> None:
        self._plugin(*arguments, "--yes", f"--timeout={_WAIT_S}s", "-n", self.kubernetes.namespace)

    def _delete(self, cluster: str) -> None:
        self.kubernetes.kubectl("delete", "kvcluster", cluster, "--ignore-not-found", "--wait=false")

    def _next_image(self) -> str:
        """The members' image under another tag. It is built outside the test cluster's network."""
        image, source = f"{self.node_image}-{self.kubernetes.namespace}", self.folder / "image"
        source.mkdir()
        (source / "Dockerfile").write_text(f"FROM {self.node_image}\nLABEL next=true\n")
        outside = ("nsenter", "--target", os.environ["E2E_RUNNER_PID"], "--net", "--mount")
        run((*outside, self.faults.lab, "image", str(source), image), timeout_s=300)
        return image
