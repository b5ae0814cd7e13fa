"""Faults that waiting doesn't end: a backup volume that only one node can use, and pods that can't stop."""

import time
from contextlib import ExitStack

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import condition, eventually

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]

STEP_S = 420


def test_members_on_three_nodes_are_restored_from_a_volume_that_one_node_can_use(backup_uses):
    backup = {"target": backup_uses.movable_volume()}
    with backup_uses.late_cluster(backup, replicas=3, late_s=0, antiAffinity="Required"):
        backup_uses.restore_automatically()
        assert (
            len(
                {
                    pod["spec"]["nodeName"]
                    for name, pod in backup_uses.cluster.pods().items()
                    if "archiver" not in name
                }
            )
            == 3
        )


def test_a_recovery_goes_on_beside_pods_that_cannot_stop(workload, faults, timeline):
    cluster = Cluster(kubernetes=workload, name="hung")
    cluster.create(replicas=3, storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}})
    cluster.wait_settled(3, STEP_S)
    workload.execute("hung-0", "kvctl", "put", "/kept", "yes")
    pods = cluster.pods()
    with ExitStack() as frozen:
        for name in "hung-1", "hung-2":
            frozen.enter_context(faults.frozen_pod(pods[name]["metadata"]["uid"]))
        eventually(
            "a recovery is advised",
            lambda: "recover-from=hung-0" in cluster.condition("Ready")["message"],
            STEP_S,
        )
        began_s = time.monotonic()
        with timeline.step("recover-from beside two pods that can't stop"):
            cluster.annotate("recover-from", "hung-0")
            cluster.wait_available(STEP_S)
        assert time.monotonic() - began_s < 240, "only a pod whose containers have ended gets five minutes"
        assert all(condition(node, "Ready")["status"] == "True" for node in workload.list("nodes"))
        cluster.wait_settled(3, STEP_S)
    cluster.wait_settled(3, STEP_S)
    assert workload.execute("hung-1", "kvctl", "get", "/kept", "--print-value-only").strip() == "yes"
    workload.kubectl("delete", "kvcluster", cluster.name, "--wait=false")
