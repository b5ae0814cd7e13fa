"""The guide to backups, with its own manifests and commands. Its cluster is ``kept`` here."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import boto3
import pytest
import yaml
from kvnode.mvcc.revision import REVISION_MARGIN
from kvoperator.model.status import from_timestamp
from kvtest.documents import blocks
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually, run
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.production import plugin_in
from kvtest.e2e.release import Release
from kvtest.e2e.s3 import ACCESS_KEY, SECRET_KEY, S3Server
from kvtest.e2e.timeline import Timeline
from kvtest.effort import effort
from kvtest.plugin import Plugin
from kvtools.backup.catalog import time_text
from kvtools.stores import Key

NAME = "kept"
OUTAGE_S = effort(60)
WRITER = """
import itertools, sys, time
import kvclient

client = kvclient.Client([sys.argv[1]], timeout_s=5)
for number in itertools.count():
    while True:
        try:
            client.put(f"/{number:09}", sent := str(time.time()))
            break
        except kvclient.KvClientError:
            time.sleep(0.5)
    print(number + 1, sent, flush=True)
    time.sleep(0.05)
"""


def guide(language: str) -> list[str]:
    found = (one for one in blocks(language) if one.document.endswith(("/backup.md", "/restore.md")))
    return [one.text.replace("demo", NAME) for one in found if "KVSnapshot" not in one.text]


def shell(kubernetes: Kubernetes, text: str) -> str:
    text = text.replace("kubectl ", f"kubectl -n {kubernetes.namespace} ")
    return run(("bash", "-eo", "pipefail", "-c", text), timeout_s=310)


def core(kind: str, name: str, **fields: object) -> JsonObject:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def files(s3: Any, folder: str) -> dict[str, str]:
    listed = s3.list_objects_v2(Bucket="backups", Prefix=f"demo/{folder}/")["Contents"]
    return {one["Key"]: one["ETag"] for one in listed}


@pytest.fixture
def s3(bucket: JsonObject) -> Iterator[Any]:
    keys = {"aws_access_key_id": ACCESS_KEY, "aws_secret_access_key": SECRET_KEY}
    client = boto3.client("s3", endpoint_url=bucket["endpoint"], region_name=bucket["region"], **keys)
    with closing(client):
        yield client


@pytest.fixture
def doomed(release: Release, workload: Kubernetes, bucket: JsonObject) -> Iterator[Kubernetes]:
    """A second namespace that the operator watches."""
    other = Kubernetes(namespace=f"{workload.namespace}-doomed")
    other.kubectl("delete", "namespace", other.namespace, "--ignore-not-found")
    other.kubectl("create", "namespace", other.namespace)
    server = S3Server(url=bucket["endpoint"], region=bucket["region"])
    other.apply(server.credentials(bucket["credentialsSecretName"]))
    yield other
    other.kubectl("delete", "namespace", other.namespace, "--ignore-not-found", "--wait=false")
    workload.kubectl("delete", f"kvcluster/{NAME}", "pod/kept-writer", "--ignore-not-found")
    workload.kubectl("delete", "pvc", "-l", f"kvcluster.dev/cluster={NAME}", timeout_s=180)


def test_a_cluster_comes_back_from_the_bucket_after_its_namespace_was_deleted(
    workload: Kubernetes,
    doomed: Kubernetes,
    bucket: JsonObject,
    s3: Any,
    environment,
    timeline: Timeline,
    tmp_path: Path,
):
    first, second = (yaml.safe_load(text)["spec"] | {"replicas": 1} for text in guide("yaml")[:2])
    wait_for_backup, back_up_now, wait_for_restore = [text for text in guide("sh") if "kubectl" in text][1:4]
    first["backup"]["target"]["s3"] = second["backup"]["target"]["s3"] = bucket
    assert first["backup"]["autoRestore"]
    restore = second["bootstrap"]["restore"]
    restore["archive"] = {"s3": bucket, "folder": f"{doomed.namespace}/{NAME}"}
    source, restored = Cluster(kubernetes=doomed, name=NAME), Cluster(kubernetes=workload, name=NAME)

    def acknowledged() -> tuple[int, float]:
        count, sent_s = (workload.kubectl("logs", "kept-writer", "--tail=1") or "0 0").split()
        return int(count), float(sent_s)

    with timeline.step("KVCluster with spec.backup, BackupReady"):
        source.create(**first)
        command = ["python", "-c", WRITER, source.endpoint]
        workload.apply(
            restricted_pod("kept-writer", image=environment.node_image, command=command, node=None)
        )
        (patch := tmp_path / "backup.yaml").write_text(yaml.safe_dump({"spec": first}))
        wait_for_backup = wait_for_backup.replace(patch.name, str(patch))
        shell(doomed, wait_for_backup)
    source.wait_settled(1, 180)
    eventually("the writer writes", lambda: acknowledged()[0], 120)
    with timeline.step(f"... no archiver for {OUTAGE_S} s"):
        source.pause(True)
        doomed.kubectl(
            "wait",
            f"kvcluster/{NAME}",
            f"--for=jsonpath={{.status.observedGeneration}}={source.resource()['metadata']['generation']}",
            "--timeout=50s",
        )
        archiver = ("statefulset", f"{NAME}-archiver")
        doomed.patch(*archiver, {"spec": {"replicas": 0}})
        eventually("the archiver is gone", lambda: not doomed.find("pod", f"{NAME}-archiver-0"), 120)
        stopped_s = acknowledged()[1]
        eventually("the outage is over", lambda: acknowledged()[1] > stopped_s + OUTAGE_S, OUTAGE_S + 120)
        assert not doomed.find("pod", f"{NAME}-archiver-0")
        doomed.patch(*archiver, {"spec": {"replicas": 1}})
        source.pause(False)
    with timeline.step("... a snapshot on request"):
        shell(doomed, back_up_now)
    shown, count = source.resource()["status"]["backup"], acknowledged()[0]
    eventually("writes that no snapshot has", lambda: acknowledged()[0] > count + 20, 120)
    known = files(s3, shown["folder"])
    eventually("some are archived", lambda: len(files(s3, shown["folder"])) > len(known), 120)
    with timeline.step("... restored to the middle of the outage") as notes:
        middle, middle_ms = Cluster(kubernetes=doomed, name="middle"), int(1000 * (stopped_s + OUTAGE_S / 2))
        point = {"archive": restore["archive"], "time": time_text(middle_ms)}
        middle.create(replicas=1, bootstrap={"restore": point})
        middle.wait_settled(1, 180)
        has = doomed.execute("middle-0", "kvctl", "get", "/", "--prefix").split()[1::2]
        sent = re.findall(r"(?m)^\d+ ([\d.]+)$", workload.kubectl("logs", "kept-writer"))
        assert has == sent[: len(has)]
        # The first missing write was acknowledged before the one after it was sent.
        assert float(has[-1]) <= middle_ms / 1000 < float(sent[len(has) + 1]) + 1
        notes.append(
            f"{len(has)} writes, the last {middle_ms / 1000 - float(has[-1]):.2f} s before that time"
        )
    assert "gaps" not in source.resource()["status"]["backup"]

    doomed.kubectl("delete", "namespace", doomed.namespace, "--wait=false")
    eventually("its pods are gone", lambda: not doomed.list("pods"), 180)
    archived, (written, last_s) = files(s3, shown["folder"]), acknowledged()
    with timeline.step("... namespace deleted; restored in another one, Ready"):
        restored.create(**second)
        result = json.loads(re.findall(r"(?m)^\{.*", shell(workload, wait_for_restore))[-1])
    listing = workload.execute(f"{NAME}-0", "kvctl", "get", "/", "--prefix").split()
    keys, newest_s = listing[::2], float(listing[-1])
    assert keys == [f"/{number:09}" for number in range(len(keys))]
    assert len(keys) > count
    assert result["revision"] > REVISION_MARGIN + shown["lastSuccessRevision"]
    lost = f"lost {max(written - len(keys), 0)} of {written} writes, {max(last_s - newest_s, 0):.1f} s"
    with timeline.step("... applied without bootstrap, and backed up") as notes:
        notes.append(lost)
        pods = restored.pod_uids()
        restored.create(**first)
        restored.wait_settled(1, 120)
        shell(workload, wait_for_backup)
    assert "bootstrap" not in restored.resource()["spec"]
    assert restored.pod_uids() == pods
    assert files(s3, restored.resource()["status"]["backup"]["folder"])
    assert files(s3, shown["folder"]) == archived

    with timeline.step("... all keys deleted, and restored in place"):
        (tmp_path / "kubeconfig").write_text(workload.kubectl("config", "view", "--minify", "--flatten"))
        workload.execute(f"{NAME}-0", "kvctl", "put", "later", "undone")
        workload.execute(f"{NAME}-0", "kvctl", "del", "/", "--prefix")
        command = ("restore", NAME, "--in-place", f"--revision={result['revision']}", "--yes", "--timeout=4m")
        kv = Plugin(tmp_path, tmp_path / "kubeconfig")
        kv(*command, "-n", workload.namespace)
    assert workload.execute(f"{NAME}-0", "kvctl", "get", "/", "--prefix").split() == listing
    undone = restored.resource()["status"]["restore"]
    assert undone["revision"] > undone["savedRevision"] == result["revision"] + 2
    with timeline.step("... a key from before that restore undeleted, without credentials"):
        point = f"--revision={undone['savedRevision']}"
        kv("backup", "undelete", "later", point, "--apply", "-c", NAME, "-n", workload.namespace)
    assert workload.execute(f"{NAME}-0", "kvctl", "get", "later").split() == ["later", "undone"]


@pytest.mark.nightly
def test_an_encrypted_archive_on_a_volume_reaches_back_across_a_restore(workload: Kubernetes, tmp_path: Path):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    workload.apply(
        core("PersistentVolumeClaim", "shelf", spec=claim),
        core("Secret", "shelf", stringData={"key": Key.generate().text}),
    )
    cluster, kv = Cluster(kubernetes=workload, name="shelved"), plugin_in(workload, tmp_path)
    target = {"pvc": {"claimName": "shelf"}, "encryption": {"secretName": "shelf"}}
    managed = {"tls": {"managed": True}, "auth": {"managed": True}}
    cluster.create(
        replicas=1, storage={"size": "1Gi"}, backup={"continuous": True, "target": target}, **managed
    )
    eventually("it is backed up", lambda: cluster.condition("BackupReady").get("status") == "True", 240)
    earliest_s = from_timestamp(cluster.resource()["status"]["backup"]["earliestTime"])
    kv("put", "app/key", "old", "-c", "shelved")
    kv("backup", "shelved")
    moment = time_text(int(1000 * time.time()))
    kv("put", "other", "later", "-c", "shelved")
    kv("backup", "shelved")
    kv("restore", "shelved", "--in-place", "--revision=1", "--yes", "--timeout=5m")
    # It is rounded up, once the archive has a later second.
    assert 0 <= from_timestamp(cluster.resource()["status"]["backup"]["earliestTime"]) - earliest_s <= 1
    assert kv("backup", "list", "-c", "shelved").count("Backups of cluster") == 2
    assert "Put back 1" in kv("backup", "undelete", "app/", "--time", moment, "--apply", "-c", "shelved")
    assert kv("get", "app/key", "-c", "shelved").split() == ["app/key", "old"]
    assert "1 removed" in kv("rollback", "app/", "--revision=1", "--yes", "-c", "shelved", "--archive")
    workload.kubectl("delete", "kvcluster/shelved", "--wait=false")


@pytest.fixture
def strict(workload: Kubernetes) -> Iterator[Cluster]:
    workload.apply(
        core("LimitRange", "sealed", spec={"limits": [{"type": "Container", "min": {"memory": "200Mi"}}]}),
        core("Secret", "sealed", stringData={"key": Key.generate().text}),
        core("ServiceAccount", "sealed-backup"),
    )
    yield Cluster(kubernetes=workload, name="sealed")
    workload.kubectl("delete", "limitrange", "sealed")
    workload.kubectl("delete", "kvcluster", "sealed", "unsealed", "--ignore-not-found", "--wait=false")


@pytest.mark.nightly
def test_a_locked_down_cluster_is_backed_up_and_failures_show(
    strict: Cluster, bucket: JsonObject, s3: Any, timeline: Timeline
):
    workload, target = strict.kubernetes, {"s3": bucket, "encryption": {"secretName": "sealed"}}
    small = {"replicas": 1, "storage": {"size": "1Gi"}, "resources": {"requests": {"memory": "256Mi"}}}

    def shows(cluster: Cluster, reason: str) -> str:
        row = ("get", "kvcluster", cluster.name, "--no-headers")
        eventually(f"kubectl get shows {reason}", lambda: reason in workload.kubectl(*row).split(), 180)
        return cluster.condition("Ready")["message"]

    def backup() -> JsonObject:
        return strict.resource().get("status", {}).get("backup", {})

    with timeline.step("TLS, authentication, encryption and a LimitRange: first proof"):
        strict.create(
            **small,
            tls={"managed": True},
            auth={"managed": True},
            networkPolicy={"allowedClients": []},
            backup={
                "continuous": True,
                "target": target,
                "podTemplate": {"spec": {"serviceAccountName": "sealed-backup"}},
            },
        )
        eventually("a proof succeeds", lambda: backup().get("lastProofTime"), 240)
    with timeline.step("... hibernated and woken"):
        workload.patch("kvcluster", "sealed", {"spec": {"hibernated": True}})
        eventually("no archiver", lambda: not workload.find("pod", "sealed-archiver-0"), 120)
        shows(strict, "Hibernated")
        workload.patch("kvcluster", "sealed", {"spec": {"hibernated": False}})
        eventually("backed up", lambda: strict.condition("BackupReady")["reason"] == "BackedUp", 180)
    assert backup()["snapshots"] == 1

    with timeline.step("... a restore outside the window fails, and is corrected"):
        restored = Cluster(kubernetes=workload, name="unsealed")
        archive = {**target, "folder": backup()["folder"]}
        spec = {**small, "auth": {"secretName": "sealed-root"}}
        restored.create(**spec, bootstrap={"restore": {"archive": archive, "time": "2020-01-01T00:00:00Z"}})
        assert "the nearest point that can be restored is revision" in shows(restored, "RestoreFailed")
        restored.create(**spec, bootstrap={"restore": {"archive": archive, "time": backup()["latestTime"]}})
        restored.wait_settled(1, 180)

    with timeline.step("... a flipped bit shows as ProofFailed"):
        name = next(one for one in files(s3, backup()["folder"]) if "/snapshots/" in one and ".age" in one)
        content = bytearray(s3.get_object(Bucket="backups", Key=name)["Body"].read())
        content[len(content) // 2] ^= 1
        s3.put_object(Bucket="backups", Key=name, Body=bytes(content))
        strict.annotate("backup-now", "once more")
        assert name.rpartition("/")[2] in shows(strict, "ProofFailed")
    with timeline.step("... a missing bucket shows as BackupFailing"):
        workload.patch("kvcluster", "sealed", {"spec": {"backup": {"target": {"s3": {"bucket": "absent"}}}}})
        assert "absent" in shows(strict, "BackupFailing")
