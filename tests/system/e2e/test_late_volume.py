"""Each use of backups on a PVC, while pods start late."""

import pytest


@pytest.mark.nightly
@pytest.mark.timeout(1150)
def test_each_use_of_the_backups(backup_uses, workload, tmp_path):
    # Like a cloud's disk, and unlike the default class here, this volume can move to another node.
    (folder := tmp_path / "backups").mkdir()
    folder.chmod(0o777)
    name, shared = f"backups-{workload.namespace}", {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}
    volume = {**shared, "capacity": {"storage": "1Gi"}, "hostPath": {"path": str(folder)}}
    claim = {**shared, "volumeName": name, "resources": {"requests": {"storage": "1Gi"}}}
    workload.kubectl("delete", "pv", name, "--ignore-not-found")
    workload.apply(
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": volume},
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": claim},
    )
    backup_uses.run_all({"target": {"pvc": {"claimName": name}}})
