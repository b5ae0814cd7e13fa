"""Readers come, die and go under a writer and a watcher."""

import json
from collections.abc import Callable, Iterator
from importlib.resources import files
from typing import Any

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.faults import Faults
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, eventually
from kvtest.e2e.pods import restricted_pod
from kvtest.e2e.timeline import Timeline

CLIENTS = "reader-clients"


@pytest.fixture
def cluster(workload: Kubernetes, timeline: Timeline) -> Iterator[Cluster]:
    found = Cluster(kubernetes=workload, name="wide")
    # On a busy machine, a slow sync must not count as a stalled disk, which would fail writes.
    settings = ("ETCD_DISK_STALL_TIMEOUT", "ETCD_FEATURE_LEVEL_DELAY")
    with timeline.step("KVCluster wide, 3 voters"):
        found.create(
            storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}},
            # A busy machine must not cause an election, which would fail writes.
            config={"electionTimeoutMilliseconds": 5000},
            resources={"requests": {"cpu": "10m", "memory": "64Mi"}},
            podTemplate={"spec": {"env": [{"name": name, "value": "0s"} for name in settings]}},
        )
        found.wait_settled(3, 300)
    yield found
    workload.kubectl("delete", f"pod/{CLIENTS}", "kvcluster/wide", "--ignore-not-found", "--wait=false")


def _wait_for_clients(cluster: Cluster, what: str, holds: Callable[[JsonObject], object]) -> JsonObject:
    seen: JsonObject = {}

    def look() -> bool:
        lines = cluster.kubernetes.kubectl("logs", CLIENTS, "--tail=5").splitlines()
        reports = [line for line in lines if line.startswith("{") and line.endswith("}")]
        seen.update(json.loads(reports[-1]) if reports else {})
        return bool(seen and holds(seen))

    eventually(what, look, 120)
    return seen


def _wait_until_all_is_watched(cluster: Cluster) -> JsonObject:
    target = _wait_for_clients(cluster, "a write", lambda seen: seen["written"])["written"] + 10
    return _wait_for_clients(cluster, "ten more events", lambda seen: seen["watched"] >= target)


def _set_readers(cluster: Cluster, count: int) -> None:
    cluster.kubernetes.patch("kvcluster", cluster.name, {"spec": {"readers": count}})
    cluster.wait_settled(3, 300)


@pytest.mark.timeout(900)
def test_readers_come_die_and_go_without_a_failed_write_or_a_missed_event(
    cluster: Cluster, environment: Any, faults: Faults, timeline: Timeline
) -> None:
    kubernetes, voters = cluster.kubernetes, cluster.pod_uids()
    program = (files("kvtest.e2e") / "reader_clients_program.py").read_text()
    ids = [one["id"] for one in cluster.resource()["status"]["members"]]
    command = ["python", "-c", program, cluster.endpoint, *ids]
    kubernetes.apply(restricted_pod(CLIENTS, image=environment.node_image, command=command, node=None))
    kubernetes.kubectl("wait", f"pod/{CLIENTS}", "--for=condition=Ready", "--timeout=120s", timeout_s=130)
    _wait_until_all_is_watched(cluster)

    with timeline.step("0 -> 4 readers"):
        _set_readers(cluster, 4)
        readers: dict[str, str] = {}

        def are_listed() -> bool:
            listed = cluster.resource()["status"].get("readers", {}).get("members", ())
            readers.clear()
            readers.update({one["id"]: one["name"] for one in listed if one["ready"] and "id" in one})
            return len(readers) == 4

        eventually("the status lists four readers that serve", are_listed, 120)
        seen = _wait_for_clients(
            cluster,
            "all readers pass writes on, and one serves the watch",
            lambda seen: readers.keys() <= set(seen["writers"]) and seen["watching"] in readers,
        )
    assert seen["failed"] == []

    with timeline.step("a killed reader serves again"):
        name = readers[seen["watching"]]
        pod = kubernetes.get("pod", name)
        restarts = pod["status"]["containerStatuses"][0]["restartCount"]
        faults.kill_pod(pod["metadata"]["uid"])

        def is_back() -> bool:
            container = kubernetes.get("pod", name)["status"]["containerStatuses"][0]
            return bool(container["restartCount"] > restarts and container["ready"])

        eventually(f"{name} is ready again", is_back, 180)
        # No server can answer the one write that a process holds when it is killed.
        failed = _wait_until_all_is_watched(cluster)["failed"]
        assert len(failed) <= 1

    with timeline.step("4 -> 0 readers"):
        _set_readers(cluster, 0)
        eventually("the readers are gone", lambda: "readers" not in cluster.resource()["status"], 120)
    seen = _wait_until_all_is_watched(cluster)
    print(f"{seen['written'] - 1} writes, {len(seen['failed'])} cut off by the kill")
    assert (seen["failed"], seen["gaps"]) == (failed, [])
    assert cluster.pod_uids() == voters
