"""Upgrades and hibernation, while a writer checks its writes."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from kvtest.documents import blocks
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually
from kvtest.e2e.release import build_image
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import Writer, start_writer
from kvtest.released.checkouts import RELEASES, unpack

RELEASE = RELEASES[-1]


@contextmanager
def measured(name: str, timeline: Timeline, writer: Writer) -> Iterator[None]:
    writer.assert_writes()
    writer.restart_pause()
    failures = writer.progress().failures
    with timeline.step(name) as notes:
        yield
        writer.assert_writes(timeout_s=60)
        after = writer.progress()
        notes.append(
            f"longest pause {after.longest_pause_s:.2f} s, {after.failures - failures} failed requests"
        )
    writer.assert_nothing_lost()


def change(cluster: Cluster, **spec: object) -> None:
    cluster.kubernetes.patch("kvcluster", cluster.name, {"spec": spec})


def follow_guide(cluster: Cluster, text: str) -> None:
    """Run the commands of the documentation's block that has this text."""
    (block,) = (one for one in blocks("sh") if text in one.text)
    for line in block.text.splitlines():
        cluster.kubernetes.kubectl(*shlex.split(line)[1:], timeout_s=240)


def spec_for(image: str) -> dict[str, object]:
    repository, _, tag = image.rpartition(":")
    return {"image": {"repository": repository}, "version": tag}


def images(cluster: Cluster) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for pod in cluster.pods().values()}


def wait_for_reason(cluster: Cluster, reason: str) -> None:
    eventually(f"{cluster.name} is {reason}", lambda: cluster.condition("Ready").get("reason") == reason, 240)
    assert reason in cluster.kubernetes.kubectl("get", "kvcluster", cluster.name)


@pytest.fixture
def released_image(environment, tmp_path) -> str:
    """Built from the git history, unless E2E_RELEASED_NODE_IMAGE names it."""
    if image := os.environ.get("E2E_RELEASED_NODE_IMAGE"):
        return image
    if environment.lab is None:
        pytest.skip(f"set E2E_RELEASED_NODE_IMAGE to the members' image of commit {RELEASE}")
    return build_image(environment.lab, unpack(RELEASE, tmp_path), "node")


@pytest.mark.nightly
@pytest.mark.timeout(2400)
def test_a_released_cluster_is_upgraded_after_a_snapshot(
    workload, environment, timeline, tools, bucket, released_image
):
    cluster = Cluster(kubernetes=workload, name="released")
    cluster.create(
        storage={"size": "1Gi"}, upgrade={"snapshotTarget": {"s3": bucket}}, **spec_for(released_image)
    )
    cluster.wait_settled(3, 240)
    members = cluster.member_ids()
    writer = start_writer(
        workload,
        image=environment.node_image,
        endpoint=cluster.endpoint,
        node=environment.safe_node,
        name="released-writer",
    )
    with measured(f"snapshot and upgrade from {RELEASE}", timeline, writer):
        change(cluster, **spec_for(environment.node_image))
        cluster.wait_settled(3, 360)
    assert (images(cluster), cluster.member_ids()) == ({environment.node_image}, members)
    (snapshot,) = (
        one for one in workload.list("kvsnapshots") if one["spec"]["clusterRef"]["name"] == "released"
    )
    assert snapshot["status"]["phase"] == "Succeeded"
    assert all(
        snapshot["status"]["completionTime"] <= pod["metadata"]["creationTimestamp"]
        for pod in cluster.pods().values()
    )
    workload.kubectl("delete", "pod/released-writer", "kvcluster/released", "--wait=false")
    workload.kubectl("delete", "pvc", "-l", "kvcluster.dev/cluster=released", "--wait=false")


@pytest.mark.nightly
def test_a_bad_upgrade_goes_back(settled, writer, environment, timeline):
    members, pods = settled.member_ids(), settled.pod_uids()
    with measured("upgrade to an image without kvnode, and back", timeline, writer):
        change(settled, **spec_for(environment.tools_image))
        wait_for_reason(settled, "UpgradeRolledBack")
        eventually(
            "all members serve with the old image",
            lambda: (
                images(settled) == {environment.node_image}
                and settled.resource()["status"]["readyReplicas"] == 3
                and "operation" not in settled.resource()["status"]
            ),
            120,
        )
    assert (settled.member_ids(), len(pods - settled.pod_uids())) == (members, 1)
    assert "kvcluster.dev/retry-upgrade=1" in settled.condition("Upgraded")["message"]
    change(settled, image=None, version=None)
    settled.wait_settled(3, 60)


def test_a_hibernated_cluster_wakes_with_all_its_data(settled, writer, timeline):
    members = settled.member_ids()
    writer.assert_writes()
    with timeline.step("hibernate"):
        follow_guide(settled, '"hibernated": true')
    wait_for_reason(settled, "Hibernated")
    assert (settled.pods(), settled.condition("Degraded")["status"]) == ({}, "False")
    with timeline.step("wake") as notes:
        follow_guide(settled, '"hibernated": false')
        settled.wait_settled(3, 180)
        writer.assert_writes(timeout_s=60)
        notes.append(f"{writer.assert_nothing_lost()} writes checked")
    assert settled.member_ids() == members
