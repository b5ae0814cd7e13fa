"""The objects and volumes of a cluster are restored in another namespace, while the original takes writes."""

import re
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.copies import copy_volume, restored
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import Writer

STAGING = Kubernetes(namespace="e2e-copy")
KINDS = "secrets,serviceaccounts,pods,networkpolicies,poddisruptionbudgets,services,statefulsets"


@pytest.fixture
def staging(environment) -> Iterator[Kubernetes]:
    if environment.lab is None:
        pytest.skip("only the lab can copy volumes")
    STAGING.kubectl("delete", "namespace", STAGING.namespace, "--ignore-not-found")
    STAGING.kubectl("create", "namespace", STAGING.namespace)
    yield STAGING
    STAGING.kubectl("delete", "namespace", STAGING.namespace, "--wait=false")


@pytest.mark.nightly
def test_a_copy_in_another_namespace_becomes_a_cluster_of_its_own(
    settled: Cluster, staging: Kubernetes, writer: Writer, timeline: Timeline
):
    original, copy = settled, Cluster(kubernetes=staging, name=settled.name)
    selector = f"kvcluster.dev/cluster={original.name}"
    writer.assert_writes()
    count = writer.progress().acknowledged
    writer.assert_writes()
    writer.restart_pause()
    started = datetime.now(UTC).isoformat(timespec="seconds")
    before, pods = original.resource()["status"], original.pod_uids()
    for claim in original.kubernetes.list("pvc", selector):
        staging.apply(*copy_volume(original, claim))

    with timeline.step("a copy's pods refuse to run without the operator"):
        staging.apply(*map(restored, original.kubernetes.list(KINDS, selector)))
        eventually(
            "the copied members have ended",
            lambda: staging.kubectl("get", "pods", "-o", "json").count("this member is a copy") >= 3,
            120,
        )
    with timeline.step("... and the copy becomes a cluster of three") as step_notes:
        staging.apply(restored(original.resource()))
        advice = eventually(
            "the status advises a command",
            lambda: re.search(r"kubectl (annotate .*)", copy.condition("Ready").get("message", "")),
            60,
        )
        staging.kubectl(*advice[1].split())
        copy.wait_settled(3, 150)
        writer.assert_writes()
        after = original.resource()["status"]
        step_notes.append(f"the original's term: {before['leader']['term']}, then {after['leader']['term']}")
        step_notes.append(f"longest pause of its writer {writer.progress().longest_pause_s:.2f} s")

    assert after["leader"] == before["leader"]
    assert original.pod_uids() == pods
    assert copy.resource()["status"]["clusterID"] != before["clusterID"]
    for pod in original.pods():
        assert "refused a peer" not in original.kubernetes.kubectl("logs", pod, f"--since-time={started}")
    writer.assert_copied(copy.endpoint, count)
    writer.assert_nothing_lost()
