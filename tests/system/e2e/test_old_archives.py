"""What time and accidents do to an archive shows in the status, and restores still work."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from kvtest.archives import save_long_ago
from kvtest.buckets import use_dummy_credentials
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.s3 import ACCESS_KEY, SECRET_KEY
from kvtest.plugin import Plugin
from kvtools.backup.archive import Archive
from kvtools.backup.catalog import time_text
from kvtools.backup.subfolder import Subfolder
from kvtools.stores import Store, StoreOptions, open_store

pytestmark = pytest.mark.nightly


@pytest.fixture
def store(bucket: JsonObject, monkeypatch: pytest.MonkeyPatch) -> Store:
    use_dummy_credentials(monkeypatch)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
    return open_store("s3://backups/demo", StoreOptions(endpoint=bucket["endpoint"], region=bucket["region"]))


@pytest.fixture
def plugin(workload: Kubernetes, tmp_path: Path) -> Iterator[Plugin]:
    (tmp_path / "kubeconfig").write_text(workload.kubectl("config", "view", "--minify", "--flatten"))
    yield Plugin(tmp_path, tmp_path / "kubeconfig")
    workload.kubectl("delete", "kvcluster", "aged", "earlier", "rolled", "local", "--ignore-not-found")


def backed_up(workload: Kubernetes, name: str, target: JsonObject) -> Cluster:
    cluster = Cluster(kubernetes=workload, name=name)
    backup = {"continuous": True, "autoRestore": True, "target": target}
    cluster.create(replicas=1, storage={"size": "1Gi"}, backup=backup)
    workload.kubectl(
        "wait", f"kvcluster/{name}", "--for=condition=BackupReady", "--timeout=5m", timeout_s=310
    )
    cluster.wait_settled(1, 180)
    return cluster


def kvctl(cluster: Cluster, line: str) -> list[str]:
    return cluster.kubernetes.execute(f"{cluster.name}-0", "kvctl", *line.split()).split()


def status(cluster: Cluster) -> JsonObject:
    return cluster.resource()["status"]


def test_an_archive_of_400_days_restores_and_a_deleted_file_is_healed(
    workload: Kubernetes, bucket: JsonObject, store: Store, plugin: Plugin, tmp_path: Path
):
    old = asyncio.run(save_long_ago(Subfolder(store, f"{workload.namespace}/aged"), 400, tmp_path))
    cluster, namespace = backed_up(workload, "aged", {"s3": bucket}), f"--namespace={workload.namespace}"
    archive = Archive(Subfolder(store, status(cluster)["backup"]["folder"]))
    first = archive.catalog().last_revision
    assert first > 2**37
    kvctl(cluster, "put key2 new")
    assert kvctl(cluster, "get key --prefix") == ["key", "old", "key2", "new"]
    kvctl(cluster, "lock mutex true")
    written = eventually(
        "archived", lambda: [file for file in archive.catalog().segments if file.last > first], 60
    )
    archive.store.delete(written[0].name)

    pods = cluster.pod_uids()
    too_early = ("restore", "aged", "--in-place", "--time=2020-01-01T00:00:00Z", "--yes", namespace)
    assert "the nearest point" in plugin.error(*too_early)
    assert cluster.pod_uids() == pods
    plugin("restore", "earlier", "-c", "aged", f"--time={time_text(old.time_ms)}", "--timeout=4m", namespace)
    assert workload.execute("earlier-0", "kvctl", "get", "key", "--prefix").split() == ["key", "old"]

    eventually("a new snapshot", lambda: status(cluster)["backup"]["snapshots"] > 1, 300)
    assert status(cluster)["backup"]["gaps"]
    eventually("healed", lambda: status(cluster)["writesAtRisk"] in ("<30s", "<1m"), 120)


def test_volumes_from_older_copies_are_reported(
    workload: Kubernetes, bucket: JsonObject, plugin: Plugin, environment
):
    cluster = backed_up(workload, "rolled", {"s3": bucket})

    def while_hibernated(code: str) -> None:
        workload.patch("kvcluster", "rolled", {"spec": {"hibernated": True}})
        eventually("hibernated", lambda: cluster.condition("Ready")["reason"] == "Hibernated", 180)
        command = ["python", "-c", f"from shutil import *; {code}"]
        pod = restricted_pod("copier", image=environment.node_image, command=command, node=None)
        volume = {"name": "data", "persistentVolumeClaim": {"claimName": "data-rolled-0"}}
        pod["spec"] |= {"restartPolicy": "Never", "volumes": [volume], "securityContext": identity}
        pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/var/lib/kvnode"}]
        workload.apply(pod)
        eventually("copied", lambda: workload.get("pod", "copier")["status"]["phase"] == "Succeeded", 120)
        workload.kubectl("delete", "pod", "copier")
        workload.patch("kvcluster", "rolled", {"spec": {"hibernated": False}})
        cluster.wait_settled(1, 180)
        eventually("backed up", lambda: cluster.condition("BackupReady")["reason"] == "BackedUp", 180)

    identity = workload.get("pod", "rolled-0")["spec"]["securityContext"]
    data, copy = "'/var/lib/kvnode/data'", "'/var/lib/kvnode/copy'"
    while_hibernated(f"copytree({data}, {copy})")
    kvctl(cluster, "put key last")  # only the hibernation waits until this is archived
    while_hibernated(f"rmtree({data}); move({copy}, {data})")
    eventually("reported", lambda: cluster.condition("Ready")["reason"] == "NewerArchive", 120)
    advice = cluster.condition("ArchiveContinued")["message"].partition("kubectl kv ")[2].partition(". ")[0]
    plugin(*advice.split(), "--yes", "--timeout=4m")
    assert kvctl(cluster, "get key") == ["key", "last"]


@pytest.mark.usefixtures("plugin")
def test_a_claim_in_the_same_namespace_is_not_called_safe(workload: Kubernetes):
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    workload.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "local"}, "spec": spec}
    )
    cluster = backed_up(workload, "local", {"pvc": {"claimName": "local"}})
    # autoRestore restarts the only member once, and the archiver's watch fails until its next attempt.
    ready = eventually(
        "backed up", lambda: (it := cluster.condition("BackupReady"))["status"] == "True" and it, 60
    )
    assert ready["reason"] == "BackupInNamespace"
    assert status(cluster)["writesAtRisk"] == "Unknown"
