"""Every pod that uses the backup's bucket gets the archiver's identity, unless it has its own."""

from types import SimpleNamespace

import pytest
from kvoperator.manifests.archiver import Archiver
from kvoperator.manifests.workload import STATE_EXISTING, STATE_NEW, WorkloadInputs, stateful_set
from kvoperator.model.names import ANNOTATION_BORROWS_IDENTITY
from kvoperator.model.snapshot import parse_snapshot_spec
from kvoperator.model.status import Images
from kvoperator.plugin.restore_identity import identity_fields
from kvoperator.snapshot.job import snapshot_job
from kvtest.operator.specs import settled_spec

TARGET = {"s3": {"bucket": "backups", "prefix": "kv"}}
METADATA = {"labels": {"use": "true"}, "annotations": {"role": "writer"}}
OWN = {"cluster": "demo", "namespace": "apps", "uid": "uid"}
AGENTS = {"agents": {"serviceAccountName": "agents"}}


def backup(account=None, **more):
    pod = {"metadata": METADATA, "spec": {"serviceAccountName": account}}
    return {"backup": {"target": TARGET, "continuous": True, "podTemplate": pod, **more}}


def identity_of(workload):
    template = workload["spec"]["template"]
    metadata = template["metadata"]
    role = metadata.get("annotations", {}).get("role")
    return template["spec"].get("serviceAccountName"), metadata["labels"].get("use"), role


def archiver(raw):
    spec = settled_spec(raw)
    made = Archiver(**OWN, cluster_id=1, spec=spec, backup=spec.backup, image="operator")
    return made.stateful_set(replicas=1, secrets_hash="", last_proof="")


def members(raw, state=STATE_NEW):
    spec = settled_spec(raw)
    return stateful_set(
        WorkloadInputs(
            **OWN,
            spec=spec,
            images=Images(node="node:1", agent="operator:1"),
            replicas=1,
            initial_state=state,
            quota_bytes=None,
            claim_size="1Gi",
            storage_class=None,
            restore=spec.restore and spec.restore.archive.place("apps", "demo"),
        )
    )


def snapshot(raw, target=TARGET, **more):
    wanted = parse_snapshot_spec({"clusterRef": {"name": "demo"}, "target": target, **more})
    return snapshot_job(
        name="s",
        namespace="apps",
        uid="uid",
        snapshot=wanted,
        cluster=settled_spec(raw),
        cluster_id=1,
        image="i",
    )


def restoring(**more):
    return {"bootstrap": {"restore": {"archive": TARGET, **more}}}


@pytest.mark.parametrize(
    ("account", "agents", "expected"),
    [("cloud", {}, "cloud"), (None, AGENTS, "agents"), ("cloud", AGENTS, "cloud")],
)
def test_one_setting_reaches_all_pods(account, agents, expected):
    raw = backup(account) | agents
    workloads = (
        archiver(raw),
        snapshot(raw),
        members(backup(account, autoRestore=True) | agents),
        members(raw | restoring()),
    )
    assert list(map(identity_of, workloads)) == [(expected, "true", "writer")] * 4


def test_a_restored_member_gives_the_identity_back():
    raw = restoring(serviceAccountName="reader", podMetadata=METADATA)
    assert identity_of(members(raw)) == ("reader", "true", "writer")
    assert ANNOTATION_BORROWS_IDENTITY in members(raw)["spec"]["template"]["metadata"]["annotations"]
    assert identity_of(members(raw, STATE_EXISTING)) == ("demo", None, None)


def test_what_is_set_for_one_pod_wins():
    own_account = {"podTemplate": {"spec": {"serviceAccountName": "own"}}}
    assert identity_of(snapshot(backup("cloud"), **own_account))[0] == "own"
    assert identity_of(members(backup("cloud") | restoring(serviceAccountName="own")))[0] == "own"
    assert identity_of(members(backup("cloud") | restoring() | own_account))[0] == "own"
    assert identity_of(members(backup(autoRestore=True) | AGENTS | own_account))[0] == "own"
    assert identity_of(members(backup("cloud", autoRestore=True) | own_account))[0] == "cloud"


def test_outside_the_backups_folder_only_an_upgrade_falls_back_on_the_archivers_account():
    beside = {"s3": {"bucket": "backups", "prefix": "kv-upgrades"}}
    assert identity_of(snapshot(backup("cloud"), beside)) == (None, None, None)
    upgrading = backup("cloud") | {"upgrade": {"snapshotTarget": beside}}
    assert identity_of(snapshot(upgrading | AGENTS, beside)) == ("agents", "true", "writer")
    assert identity_of(snapshot(upgrading, beside)) == ("cloud", "true", "writer")


@pytest.mark.parametrize(
    "target",
    [
        {"s3": {"bucket": "other", "prefix": "kv"}},
        {"s3": TARGET["s3"] | {"endpoint": "https://store.example.com"}},
        {"gcs": TARGET["s3"]},
        {"pvc": {"claimName": "backups"}},
    ],
)
def test_other_places_get_nothing(target):
    assert identity_of(snapshot(backup("cloud"), target)) == (None, None, None)
    raw = backup("cloud") | {"bootstrap": {"restore": {"archive": target}}}
    assert identity_of(members(raw)) == ("demo", None, None)


def test_the_plugin_restores_a_snapshot_with_the_account_that_wrote_it():
    raw = backup("kv-backups") | {"podTemplate": {"spec": {"serviceAccountName": "kv-members"}}}
    kubectl = SimpleNamespace(find=lambda *_: {"spec": {"clusterRef": {"name": "demo"}, "target": TARGET}})
    fields = identity_fields(kubectl, SimpleNamespace(name="demo", spec=raw), {"snapshotRef": {"name": "s"}})
    assert fields["serviceAccountName"] == identity_of(snapshot(raw))[0] == "kv-backups"
