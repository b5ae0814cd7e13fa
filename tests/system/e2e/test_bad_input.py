"""Invalid input is refused with a message that names the mistake, and the cluster does not change."""

import pytest
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import CommandFailedError, JsonObject, eventually
from kvtest.e2e.snapshots import finished_status, request_snapshot

pytestmark = pytest.mark.usefixtures("settled")


@pytest.fixture
def untouched(demo: Cluster):
    generation = demo.resource()["metadata"]["generation"]
    yield
    assert demo.resource()["metadata"]["generation"] == generation
    assert demo.condition("Available")["status"] == "True"


def test_an_invalid_change_is_refused_by_the_api_server(demo: Cluster, untouched: None):
    with pytest.raises(CommandFailedError, match="replicas must be 1, 3, 5 or 7"):
        demo.kubernetes.patch("kvcluster", demo.name, {"spec": {"replicas": 2}})


def test_a_cluster_of_two_members_can_not_be_created(demo: Cluster):
    with pytest.raises(CommandFailedError, match="replicas must be 1, 3, 5 or 7"):
        Cluster(kubernetes=demo.kubernetes, name="two").create(replicas=2)


def test_a_snapshot_to_a_missing_bucket_fails_with_the_reason(demo: Cluster, bucket: JsonObject):
    target = {"s3": {**bucket, "bucket": "no-such-bucket"}}
    request_snapshot(demo.kubernetes, "to-nowhere", cluster=demo.name, target=target)
    status = finished_status(demo.kubernetes, "to-nowhere")
    assert status["phase"] == "Failed"
    assert "no-such-bucket" in status["message"]


def test_the_status_of_a_snapshot_names_an_unknown_cluster(demo: Cluster):
    target = {"pvc": {"claimName": "backups"}}
    request_snapshot(demo.kubernetes, "of-nothing", cluster="nobody", target=target)

    def message() -> str:
        return demo.kubernetes.get("kvsnapshot", "of-nothing").get("status", {}).get("message", "")

    eventually("the status names the missing cluster", lambda: "nobody" in message(), 60)
