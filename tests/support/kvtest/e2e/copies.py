"""Copies objects and volumes as a backup tool does. Only the lab's volumes can be copied."""

import os
import shutil
from pathlib import Path

from kvtest.e2e.cluster import Cluster
from kvtest.e2e.kubernetes import JsonObject


def restored(live: JsonObject) -> JsonObject:
    """An object as Velero restores it: without status, owners, and what Kubernetes has assigned."""
    metadata = {key: live["metadata"].get(key, {}) for key in ("name", "labels", "annotations")}
    metadata["annotations"].pop("kubectl.kubernetes.io/last-applied-configuration", None)
    made = {key: value for key, value in live.items() if key != "status"} | {"metadata": metadata}
    if made.get("spec", {}).get("clusterIP", "None") != "None":
        del made["spec"]["clusterIP"], made["spec"]["clusterIPs"]
    made.get("spec", {}).pop("nodeName", None)
    return made


def copy_volume(original: Cluster, claim: JsonObject) -> list[JsonObject]:
    """Copy a member's files, and return a PersistentVolume and a claim for the copy."""
    volume = original.kubernetes.get("pv", claim["spec"]["volumeName"])
    source = Path(volume["spec"]["hostPath"]["path"])
    name = f"copy-{os.urandom(4).hex()}"
    target = source.with_name(name)
    # A paused member would cause an election. So copy while it runs, and again if a file has disappeared.
    for tries_left in reversed(range(10)):
        try:
            shutil.copytree(source, target, symlinks=True, ignore=shutil.ignore_patterns("log"))
            # The log comes last, because it must have all entries that the state has.
            log = (source / "data/log").resolve()
            shutil.copytree(log, target / log.relative_to(source.resolve()))
            break
        except shutil.Error:
            shutil.rmtree(target)
            assert tries_left
    owner = (source / "data").stat()
    for path in target.rglob("*"):
        os.chown(path, owner.st_uid, owner.st_gid)
    spec = volume["spec"] | {"hostPath": {"path": str(target)}, "claimRef": None}
    spec["persistentVolumeReclaimPolicy"] = "Retain"
    made = restored(claim)
    marks = made["metadata"]["annotations"]
    made["metadata"]["annotations"] = {key: marks[key] for key in marks if key.startswith("kvcluster.dev/")}
    made["spec"]["volumeName"] = name
    return [{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}, made]
