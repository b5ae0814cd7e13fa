"""An edit of spec.storage moves the members to new volumes while a client writes."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import Kubernetes, eventually
from kvtest.e2e.timeline import Timeline
from kvtest.e2e.writer import start_writer

TIMEOUT_S = 400


@pytest.fixture
def moving(workload: Kubernetes, faults: object) -> Iterator[Cluster]:
    """A cluster to create. In the lab, no volume can grow, and the class `fast` is a copy of the default."""
    workload.apply(workload.get("storageclass", "local-path") | {"metadata": {"name": "fast"}})
    yield Cluster(kubernetes=workload, name="moving")
    workload.kubectl(
        "delete",
        "pod/mover",
        "kvcluster/moving",
        "storageclass/fast",
        "--ignore-not-found",
        timeout_s=TIMEOUT_S,
    )
    eventually("its volumes are gone", lambda: not claims(Cluster(kubernetes=workload, name="moving")), 120)


def claims(cluster: Cluster) -> list[tuple[str, str]]:
    found = cluster.kubernetes.list("pvc", f"kvcluster.dev/cluster={cluster.name}")
    specs = (claim["spec"] for claim in found)
    return [(spec["storageClassName"], spec["resources"]["requests"]["storage"]) for spec in specs]


def edit(cluster: Cluster, **storage: str) -> None:
    cluster.kubernetes.patch("kvcluster", cluster.name, {"spec": {"storage": storage}})


@contextmanager
def writing(cluster: Cluster, replicas: int, environment, timeline: Timeline, what: str) -> Iterator[None]:
    storage = {"size": "1Gi", "storageClassName": "local-path", "retention": {"whenDeleted": "Delete"}}
    cluster.create(replicas=replicas, storage=storage)
    cluster.wait_settled(replicas, TIMEOUT_S)
    writer = start_writer(
        cluster.kubernetes,
        image=environment.node_image,
        endpoint=cluster.endpoint,
        node=environment.safe_node,
        name="mover",
    )
    writer.assert_writes()
    writer.restart_pause()
    failures = writer.progress().failures
    with timeline.step(what) as notes:
        yield
        cluster.wait_settled(replicas, TIMEOUT_S)
        progress = writer.progress()
        notes.append(
            f"{progress.failures - failures} failed of {progress.acknowledged} writes, "
            f"longest pause {progress.longest_pause_s:.1f} s"
        )
    assert progress.failures == failures, progress
    writer.assert_writes()
    writer.assert_nothing_lost()


@pytest.mark.parametrize(
    ("replicas", "storage"),
    [
        pytest.param(1, {"size": "2Gi"}, id="one-grows"),
        pytest.param(3, {"storageClassName": "fast"}, id="three-move", marks=pytest.mark.nightly),
    ],
)
def test_ready_means_that_the_volumes_are_as_specified(
    moving: Cluster, environment, timeline: Timeline, replicas: int, storage: dict[str, str]
):
    with writing(moving, replicas, environment, timeline, f"{replicas} members get {storage}"):
        edit(moving, **storage)
    wanted = storage.get("storageClassName", "local-path"), storage.get("size", "1Gi")
    assert claims(moving)[:replicas] == [wanted] * replicas
    if replicas > 1:
        assert len({pod["spec"]["nodeName"] for pod in moving.pods().values()}) == replicas


@pytest.mark.nightly
def test_a_wrong_class_and_half_a_move_can_be_taken_back(moving: Cluster, environment, timeline: Timeline):
    with writing(moving, 3, environment, timeline, "a wrong class, half a move, and back"):
        pods = moving.pod_uids()
        edit(moving, storageClassName="fsat")
        eventually("it is named", lambda: moving.condition("Ready")["reason"] == "StorageClassMissing", 120)
        assert pods < moving.pod_uids()
        edit(moving, storageClassName="fast")
        eventually("a member moves", lambda: claims(moving).count(("fast", "1Gi")) >= 2, TIMEOUT_S)
        edit(moving, storageClassName="local-path")
    assert claims(moving)[:3] == [("local-path", "1Gi")] * 3
