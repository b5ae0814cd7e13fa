"""One manifest, three lost namespaces and a restore in place. Two clusters beside it lack `autoRestore`."""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.s3 import S3Server
from kvtest.e2e.timeline import Timeline
from kvtest.plugin import Plugin
from kvtools.backup.catalog import time_text
from kvtools.stores import Key

pytestmark = pytest.mark.nightly

KUBE = Kubernetes(namespace="e2e-disasters")
SAFE, PLAIN, STALE = (Cluster(kubernetes=KUBE, name=name) for name in ("safe", "plain", "stale"))
STORAGE = {"size": "1Gi"}
APPLICATION = """
import time
import kvclient.sync

client = kvclient.sync.Client.from_env(timeout_s=3)
while True:
    try:
        key = f"/shop/{time.time():.3f}"
        print(key, client.put(key, ""), flush=True)
    except kvclient.KvClientError:
        pass
    time.sleep(0.1)
"""


@dataclass
class Git:
    """What outlasts the namespace: the manifests, and the application's log."""

    bucket: JsonObject
    objects: list[JsonObject]
    log: Path
    follower: subprocess.Popen[bytes] | None = None

    def apply(self) -> None:
        KUBE.kubectl("create", "namespace", KUBE.namespace)
        eventually("pods can be made", lambda: KUBE.find("serviceaccount", "default"), 60)
        KUBE.apply(*self.objects[:-1])

    def start_application(self) -> None:
        """Not before its Secret is there, because the kubelet would retry the mount with growing delays."""
        self.stop_following()
        eventually("the user has its Secret", lambda: KUBE.find("secret", "shop"), 240)
        KUBE.apply(self.objects[-1])
        eventually("the application logs in", lambda: "/shop/" in KUBE.kubectl("logs", "shop"), 120)
        with self.log.open("wb") as file:
            self.follower = subprocess.Popen(
                ["kubectl", "-n", KUBE.namespace, "logs", "-f", "shop"], stdout=file
            )
        SAFE.wait_settled(3, 180)
        wait_for_backup(SAFE)
        eventually("the application writes", lambda: len(self.writes()) > 50, 120)

    def stop_following(self) -> None:
        if self.follower is not None:
            self.follower.kill()
            self.follower.wait()

    def writes(self) -> dict[float, int]:
        """The time and revision of each acknowledged write of the present pod."""
        return {float(at): int(n) for at, n in re.findall(r"/shop/([\d.]+) (\d+)\n", self.log.read_text())}

    def create_small(self, cluster: Cluster, **spec: object) -> None:
        backup = {"continuous": True, "target": {"s3": self.bucket}}
        cluster.create(replicas=1, storage=STORAGE, backup=backup, **spec)

    def lose_namespace(self) -> None:
        KUBE.kubectl("delete", "namespace", KUBE.namespace, "--timeout=170s", timeout_s=180)
        self.apply()

    def check_return(self) -> str:
        before = self.writes()
        self.start_application()
        lost = sorted(before.keys() - stored(SAFE))
        lost_s = max(before) - lost[0] if lost else 0
        assert lost_s <= 10
        assert min(self.writes().values()) > max(before.values())
        assert not SAFE.condition("ArchiveContinued")
        return f"lost {len(lost)} of {len(before)} writes, {lost_s:.1f} s; {row(SAFE)}"


def row(cluster: Cluster, reason: str = "") -> str:
    def look() -> str:
        shown = " ".join(KUBE.kubectl("get", "kvcluster", cluster.name, "--no-headers").split())
        return shown if reason in shown else ""

    return eventually(f"kubectl get shows {reason}", look, 120)


def stored(cluster: Cluster) -> set[float]:
    keys = KUBE.execute(f"{cluster.name}-0", "kvctl", "get", "/shop/", "--prefix", "--keys-only").split()
    return {float(key.removeprefix("/shop/")) for key in keys}


def wait_for_backup(cluster: Cluster) -> None:
    eventually("it is backed up", lambda: cluster.condition("BackupReady").get("reason") == "BackedUp", 180)


def write_once(cluster: Cluster, number: int) -> None:
    wait_for_backup(cluster)
    KUBE.execute(f"{cluster.name}-0", "kvctl", "put", f"/shop/{number}", "written")


def resource(kind: str, name: str, **spec: object) -> JsonObject:
    return {"apiVersion": "kvcluster.dev/v1beta1", "kind": kind, "metadata": {"name": name}, "spec": spec}


@pytest.fixture(scope="module")
def git(
    workload: Kubernetes, bucket: JsonObject, environment, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Git]:
    backup = {
        "continuous": True,
        "autoRestore": True,
        "target": {"s3": bucket, "encryption": {"secretName": "key"}},
    }
    managed, permissions = {"managed": True}, [{"prefix": "/shop/", "access": "ReadWrite"}]
    pod = restricted_pod(
        "shop", image=environment.node_image, command=["python", "-c", APPLICATION], node=None
    )
    pod["spec"]["containers"][0]["volumeMounts"] = [{"name": "kv", "mountPath": "/etc/kvcluster/client"}]
    pod["spec"]["volumes"] = [{"name": "kv", "secret": {"secretName": "shop"}}]
    pod["spec"]["terminationGracePeriodSeconds"] = 8  # it writes for as long as the members serve
    objects = [
        S3Server(url=bucket["endpoint"], region=bucket["region"]).credentials(
            bucket["credentialsSecretName"]
        ),
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": {"name": "key"},
            "stringData": {"key": Key.generate().text},
        },
        resource(
            "KVCluster", SAFE.name, replicas=3, storage=STORAGE, tls=managed, auth=managed, backup=backup
        ),
        resource("KVUser", "shop", clusterRef={"name": SAFE.name}, permissions=permissions),
        pod,
    ]
    KUBE.kubectl("delete", "namespace", KUBE.namespace, "--ignore-not-found", timeout_s=180)
    git = Git(bucket, objects, tmp_path_factory.mktemp("disasters") / "writes")
    yield git
    git.stop_following()
    print(KUBE.kubectl("get", "pods"), json.dumps([one.get("status") for one in KUBE.list("kvclusters")]))
    KUBE.kubectl("delete", "namespace", KUBE.namespace, "--ignore-not-found", timeout_s=180)


@pytest.fixture
def kv(tmp_path: Path) -> Plugin:
    (tmp_path / "kubeconfig").write_text(KUBE.kubectl("config", "view", "--minify", "--flatten"))
    return Plugin(tmp_path, tmp_path / "kubeconfig")


@pytest.mark.timeout(1200)
def test_the_namespace_is_deleted_twice(git: Git, timeline: Timeline):
    with timeline.step("autoRestore with TLS, authentication and encryption: the first day") as notes:
        git.apply()
        git.create_small(PLAIN)
        git.create_small(STALE)
        git.start_application()
        write_once(PLAIN, 1)
        write_once(STALE, 1)
        notes.append(row(SAFE))
    archive = {"s3": git.bucket, "folder": STALE.resource()["status"]["backup"]["folder"]}
    bootstrap = {"restore": {"archive": archive, "bumpRevision": 1_000_000_000}}

    with timeline.step("... namespace deleted, same manifest") as notes:
        git.lose_namespace()
        git.create_small(PLAIN)
        git.create_small(STALE, bootstrap=bootstrap)
        write_once(STALE, 2)
        notes.append(git.check_return())
    with timeline.step("... beside it, without autoRestore") as notes:
        notes.append(row(PLAIN, "PredecessorArchive"))
        assert not PLAIN.pods()
    assert not STALE.condition("ArchiveContinued")

    with timeline.step("... namespace deleted again") as notes:
        git.lose_namespace()
        git.create_small(STALE, bootstrap=bootstrap)
        notes.append(git.check_return())
    with timeline.step("... beside it, with bootstrap left in Git") as notes:
        notes.append(row(STALE, "NewerArchive"))
        assert not STALE.pods()


def test_the_pods_are_killed_and_the_namespace_is_lost(
    git: Git, faults: Faults, kv: Plugin, timeline: Timeline
):
    bucket, folder = git.bucket, SAFE.resource()["status"]["backup"]["folder"]
    with timeline.step("... pods killed, namespace deleted"):
        uids = [KUBE.get("pod", "safe-archiver-0")["metadata"]["uid"], *SAFE.pod_uids()]
        KUBE.kubectl("delete", "secret", "key")  # or the archiver would start again, and catch up
        with ThreadPoolExecutor() as pool:
            list(pool.map(faults.kill_pod, uids))
        KUBE.kubectl("delete", "pod", "shop", "--force", "--grace-period=0")
        git.lose_namespace()
    with timeline.step("... beside it, kubectl kv restore --from, without a password") as notes:
        done = kv.run(
            *("restore", "copy", "-n", KUBE.namespace, "--timeout=3m", "--encryption-secret=key"),
            f"--from=s3://{bucket['bucket']}/{bucket['prefix']}",
            f"--folder={folder}",
            f"--store-endpoint={bucket['endpoint']}",
            f"--credentials-secret={bucket['credentialsSecretName']}",
        )
        assert done.code == 0
        assert " old, from " in done.error_text
        copy, written = Cluster(kubernetes=KUBE, name="copy"), git.writes()
        found = written.keys() & stored(copy)
        assert found
        notes += [row(copy), f"has {len(found)} of {len(written)} writes"]
        KUBE.kubectl("delete", "kvcluster", "copy", "--wait=false")
    with timeline.step("... back for the third time") as notes:
        notes.append(git.check_return())


def test_a_restore_in_place_keeps_the_application_running(git: Git, kv: Plugin, timeline: Timeline):
    def kept() -> object:
        return KUBE.get("service", "safe")["metadata"]["uid"], KUBE.get("secret", "shop")["data"]

    before, moment_s = kept(), round(time.time(), 3)
    eventually("later writes", lambda: max(git.writes()) > moment_s + 2, 60)
    with timeline.step("... restored in place") as notes:
        moment = time_text(round(1000 * moment_s))
        kv("restore", "safe", "--in-place", "--time", moment, "--yes", "--timeout=5m", "-n", KUBE.namespace)
        shown = SAFE.resource()["status"]["restore"]
        eventually("the application goes on", lambda: max(git.writes().values()) > shown["revision"], 120)
        written, has = git.writes(), stored(SAFE)
        former = {at: revision for at, revision in written.items() if revision < shown["revision"]}
        assert max(former.values()) <= shown["savedRevision"]
        assert max(has & former.keys()) <= moment_s
        # A write may take 3 s, and the restore may lack the last second.
        assert all(at in has for at in former if at < moment_s - 4)
        pause_s = min(written.keys() - former.keys()) - max(former)
        notes.append(
            f"{len(former.keys() - has)} writes taken back, no writes for {pause_s:.0f} s; {row(SAFE)}"
        )
    assert kept() == before
