"""The guide to `spec.follow`, with its own manifests and commands. Clusters have one member to save time."""

import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from urllib.request import urlopen

import pytest
import yaml
from kvclient import Client, KvClientError
from kvtest.documents import blocks
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, Kubernetes, eventually, run
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import start_writer
from kvtest.ports import free_port
from kvtest.processes import MemberProcess
from kvtest.programs import program

CLUSTERS = ("moved", "main", "standby", "again")


def guide(language: str) -> list[str]:
    texts = (one.text for one in blocks(language) if one.document.endswith(("/migrate.md", "/standby.md")))
    return [text for text in texts if "kubectl" in text or "follow:" in text]


def shell(workload: Kubernetes, text: str, directory: Path) -> str:
    text = text.replace("kubectl ", f"kubectl -n {workload.namespace} ")
    return run(("bash", "-eo", "pipefail", "-c", f"cd {shlex.quote(str(directory))}\n{text}"), timeout_s=310)


def manifest(number: int, endpoint: str) -> JsonObject:
    found = yaml.safe_load(guide("yaml")[number])
    found["spec"] |= {"replicas": 1, "storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}}
    found["spec"]["follow"]["endpoints"] = [endpoint]
    return found


def wait_for_reason(cluster: Cluster, reason: str) -> JsonObject:
    """Wait until `kubectl get` shows this STATUS. Return status.follow."""
    eventually(
        f"{cluster.name} shows {reason}", lambda: cluster.condition("Ready").get("reason") == reason, 180
    )
    return cluster.resource()["status"]["follow"]


@pytest.fixture
def etcd(environment, tmp_path: Path) -> Iterator[str]:
    """The URL of an etcd with some keys, outside Kubernetes."""
    if environment.host_address is None or (path := program("etcd")) is None:
        pytest.skip("pods can't reach a server of the test on this cluster")
    url = f"http://{environment.host_address}:{free_port()}"
    flags = {"listen-client-urls": url, "advertise-client-urls": url}
    member = MemberProcess("etcd", tmp_path, flags=flags, command=[path])
    member.start()
    try:
        member.wait_serving()
        with Client(url, timeout_s=60) as client:
            for number in range(20):
                client.put(f"/old/{number}", "before")
        yield url
    finally:
        member.kill()


@pytest.fixture(autouse=True)
def clean_up(workload: Kubernetes) -> Iterator[None]:
    yield
    objects = ("pod/moving", "kvuser/standby-shop", *(f"kvcluster/{name}" for name in CLUSTERS))
    workload.kubectl("delete", *objects, "--ignore-not-found", "--wait=false")


def test_a_client_moves_from_etcd_without_a_failed_write(
    workload: Kubernetes, environment, etcd: str, timeline: Timeline, tmp_path: Path
) -> None:
    moved = Cluster(kubernetes=workload, name="moved")
    with timeline.step("a KVCluster follows etcd"):
        workload.apply(manifest(0, etcd))
        shown = json.loads(shell(workload, guide("sh")[0], tmp_path).splitlines()[-1])
    assert (shown["phase"], shown["revision"]) == ("Following", 21)
    moved.wait_settled(1, 60)
    image, node = environment.node_image, environment.safe_node
    # The switch delays writes, and on a slow machine for longer than the writer normally waits.
    writer = start_writer(
        workload, image=image, endpoint=moved.endpoint, node=node, name="moving", call_timeout_s=60
    )
    writer.assert_writes()
    members, failures = moved.pod_uids(), writer.progress().failures  # its first call may precede the Service
    writer.restart_pause()
    with timeline.step("... and takes over"):
        shell(workload, guide("sh")[1], tmp_path)
    writer.assert_writes()
    print(moved.resource()["status"]["follow"], writer.progress())
    writer.assert_nothing_lost()
    assert writer.progress().failures == failures
    with Client(etcd, timeout_s=60) as client, pytest.raises(KvClientError, match="corrupt cluster"):
        client.put("/old/late", "refused")
    moved.wait_settled(1, 60)
    eventually("the follower is gone", lambda: workload.find("statefulset", "moved-follower") is None, 60)
    assert moved.pod_uids() == members


@pytest.mark.nightly
def test_a_standby_takes_over_from_a_source_that_is_gone(
    workload: Kubernetes, timeline: Timeline, tmp_path: Path
) -> None:
    main, standby = (Cluster(kubernetes=workload, name=name) for name in ("main", "standby"))
    spec = {"clusterRef": {"name": "standby"}, "permissions": [{"prefix": "/shop/", "access": "Read"}]}
    user = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVUser", "metadata": {"name": "standby-shop"}}
    made = manifest(1, f"https://{main.endpoint}")
    source = {key: value for key, value in made["spec"].items() if key != "follow"}
    workload.apply(made, {**made, "metadata": {"name": "main"}, "spec": source}, {**user, "spec": spec})
    main.wait_settled(1, 120)
    assert "Secret source" in wait_for_reason(standby, "FollowerFailed")["message"]
    with timeline.step("a standby with TLS and authentication follows a KVCluster"):
        shell(workload, guide("sh")[2], tmp_path)
        standby.wait_settled(1, 120)
    # The kubelet may take a minute to give the pod the source's password.
    kvctl = ("kvctl", f"--user=root:{(tmp_path / 'password').read_text()}")
    workload.execute("main-0", *kvctl, "put", "/shop/last", "kept")
    read = (*kvctl, "get", "/shop/last", "--print-value-only")
    eventually("the standby has the write", lambda: workload.execute("standby-0", *read) == "kept\n", 60)
    with timeline.step("... and takes over by force"):
        workload.kubectl("delete", "kvcluster", "main", "--wait=false")
        eventually("the source is gone", lambda: not main.pods(), 60)
        shell(workload, guide("sh")[3], tmp_path)
    print(standby.resource()["status"]["follow"])
    assert workload.execute("standby-0", *read) == "kept\n"
    workload.execute("standby-0", *kvctl, "put", "/shop/next", "new")
    workload.kubectl("wait", "kvuser/standby-shop", "--for=condition=Ready", "--timeout=50s")
    standby.wait_settled(1, 60)


@pytest.mark.nightly
def test_mistakes_are_shown_and_can_be_corrected(workload: Kubernetes, etcd: str) -> None:
    again = Cluster(kubernetes=workload, name="again")
    wrong = f"{etcd.rpartition(':')[0]}:{free_port()}"
    workload.apply({**manifest(0, wrong), "metadata": {"name": "again"}})

    def change(**fields: object) -> None:
        workload.patch("kvcluster", "again", {"spec": {"follow": fields}})

    assert wrong.removeprefix("http://") in wait_for_reason(again, "FollowInterrupted")["message"]
    with pytest.raises(CommandFailedError, match="initial sync"):
        workload.execute("again-0", "kvctl", "put", "too", "early")
    with pytest.raises(CommandFailedError, match="can't be removed before the switchover"):
        workload.patch("kvcluster", "again", {"spec": {"follow": None}})
    change(endpoints=[etcd])
    again.scale(3)
    again.wait_settled(3, 240)
    etcdctl = (program("etcdctl") or "", f"--endpoints={etcd}")
    alarm = {"action": "ACTIVATE", "memberID": "1", "alarm": "CORRUPT"}
    urlopen(f"{etcd}/v3/maintenance/alarm", json.dumps(alarm).encode(), timeout=60).close()
    assert "CORRUPT alarm" in wait_for_reason(again, "FollowInterrupted")["message"]
    run((*etcdctl, "alarm", "disarm"), timeout_s=60)
    wait_for_reason(again, "Open")  # like its source
    workload.execute("again-2", "kvctl", "put", "passed", "on")
    change(promote="Switch")
    again.wait_settled(3, 120)
    assert again.resource()["status"]["follow"]["phase"] == "Promoted"
