"""Backups in a bucket that only a service account may use, as on a cloud, while pods start late."""

import pytest
from kvtest.e2e.cloud_identity import ACCOUNT, bound_account
from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import eventually


@pytest.fixture
def backup(workload, bucket, environment, tmp_path):
    target = {"s3": {key: value for key, value in bucket.items() if key != "credentialsSecretName"}}
    with bound_account(workload, environment.host_address, tmp_path):
        yield {"target": target, "podTemplate": {"spec": {"serviceAccountName": ACCOUNT}}}


def test_a_restore_in_place(backup_uses, backup):
    with backup_uses.late_cluster(backup, replicas=1, late_s=3):
        backup_uses.restore_in_place(replicas=1)


@pytest.mark.nightly
@pytest.mark.timeout(1150)
def test_each_use_of_the_backups(backup_uses, backup):
    backup_uses.run_all(backup)


@pytest.mark.nightly
@pytest.mark.timeout(420)
def test_a_corrected_account_reaches_a_denied_restore(backup_uses, backup, workload):
    with backup_uses.late_cluster(backup, replicas=1, late_s=3):
        status = backup_uses.cluster.resource()["status"]
        restore = {"archive": backup["target"] | {"folder": status["backup"]["folder"]}}
        denied = Cluster(kubernetes=workload, name="denied")
        denied.create(replicas=1, bootstrap={"restore": restore})
        eventually("it is denied", lambda: denied.condition("Ready").get("reason") == "RestoreFailed", 180)
        assert "kubectl delete pod denied-0" in denied.condition("Ready")["message"]

        denied.create(replicas=1, bootstrap={"restore": restore | {"serviceAccountName": ACCOUNT}})
        denied.wait_settled(1, 180)
        assert backup_uses.keys("denied") == backup_uses.keys("late")
    workload.kubectl("delete", "kvcluster", "denied", "--wait=false")
