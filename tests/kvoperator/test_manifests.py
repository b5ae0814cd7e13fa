"""Compares the objects that the operator applies with files. ``KVOPERATOR_REWRITE=1`` updates the files.

Review every change of a pod template with care. After an upgrade of the operator, all existing clusters get
it with the next restart of their pods.
"""

import os
from pathlib import Path
from typing import Any

import pytest
import yaml
from kvoperator.manifests.access import service_account
from kvoperator.manifests.disruption import disruption_budget
from kvoperator.manifests.metadata import drift, with_applied_hash
from kvoperator.manifests.network import network_policy
from kvoperator.manifests.services import client_service, headless_service
from kvoperator.manifests.workload import WorkloadInputs, spec_hash, stateful_set
from kvoperator.model.images import node_image
from kvoperator.model.snapshot import parse_snapshot_spec
from kvoperator.model.spec import ImageSpec
from kvoperator.model.status import Images
from kvoperator.snapshot.job import snapshot_job
from kvtest.operator.full_spec import FULL_SPEC
from kvtest.operator.specs import settled_spec

GOLDEN = Path(__file__).parent / "golden"
IMAGES = Images(node="registry:5000/kvcluster-node:1.0", agent="registry:5000/kvcluster-operator:1.0")
OWNER = ("demo", "apps", "11111111-2222-3333-4444-555555555555")

SHORTEST: dict[str, Any] = {"replicas": 3, "storage": {"size": "1Gi"}}
FULL: dict[str, Any] = {
    **FULL_SPEC,
    "tls": {
        "client": {"secretName": "demo-client"},
        "peer": {"secretName": "demo-peer", "hostName": "peers.demo.example.org"},
    },
}


def workload(
    raw: dict[str, Any], *, replicas: int, state: str, restore: dict[str, Any] | None = None
) -> dict[str, Any]:
    spec = settled_spec({**raw, **({"bootstrap": {"restore": restore}} if restore else {})})
    source = spec.restore.source if spec.restore is not None else None
    return stateful_set(
        WorkloadInputs(
            cluster=OWNER[0],
            namespace=OWNER[1],
            uid=OWNER[2],
            spec=spec,
            images=IMAGES,
            replicas=replicas,
            initial_state=state,
            quota_bytes=None,
            claim_size=spec.storage_size,
            storage_class=spec.storage_class,
            restore=source,
            restore_sha256=spec.restore.sha256 if spec.restore is not None else None,
        )
    )


def job(target: dict[str, Any], cluster: dict[str, Any]) -> dict[str, Any]:
    return snapshot_job(
        name="daily",
        namespace=OWNER[1],
        uid="99999999-2222-3333-4444-555555555555",
        snapshot=parse_snapshot_spec({"clusterRef": {"name": OWNER[0]}, "target": target}),
        cluster=settled_spec(cluster),
        cluster_id=0xC0FFEE,
        image=IMAGES.agent,
    )


S3 = {
    "bucket": "backups",
    "prefix": "prod",
    "endpoint": "http://minio:9000",
    "region": "eu-1",
    "credentialsSecretName": "s3",
    "addressingStyle": "Path",
}

MANIFESTS: dict[str, dict[str, Any]] = {
    "stateful-set-seed": workload(SHORTEST, replicas=1, state="new"),
    "stateful-set": workload(SHORTEST, replicas=3, state="existing"),
    "stateful-set-full": workload(FULL, replicas=5, state="existing"),
    "stateful-set-restore-s3": workload(
        SHORTEST,
        replicas=1,
        state="new",
        restore={
            "source": {
                "s3": {"bucket": "b", "key": "a/b.snapshot", "credentialsSecretName": "s3"},
                "sha256": "0" * 64,
            }
        },
    ),
    "stateful-set-restore-pvc": workload(
        SHORTEST,
        replicas=1,
        state="new",
        restore={"source": {"pvc": {"claimName": "backups", "path": "demo/s.snapshot"}}},
    ),
    "headless-service": headless_service(*OWNER),
    "client-service": client_service(*OWNER),
    "disruption-budget": disruption_budget(*OWNER, voters=5),
    "network-policy": network_policy(*OWNER),
    "service-account": service_account(*OWNER),
    "snapshot-job-pvc": job({"pvc": {"claimName": "backups", "path": "demo"}}, SHORTEST),
    "snapshot-job-s3-tls": job({"s3": S3}, FULL),
}


@pytest.mark.parametrize("name", sorted(MANIFESTS))
def test_the_applied_object_equals_the_golden_file(name: str) -> None:
    path = GOLDEN / f"{name}.yaml"
    text = yaml.safe_dump(MANIFESTS[name], sort_keys=False, width=110)
    if os.environ.get("KVOPERATOR_REWRITE"):
        path.write_text(text)
    assert text == path.read_text()


def pod_specs() -> list[Any]:
    return [
        pytest.param(manifest["spec"]["template"]["spec"], id=name)
        for name, manifest in sorted(MANIFESTS.items())
        if manifest["kind"] in ("StatefulSet", "Job")
    ]


@pytest.mark.parametrize("pod", pod_specs())
def test_pods_meet_the_restricted_pod_security_standard(pod: dict[str, Any]) -> None:
    """Kubernetes documentation, Pod Security Standards, Restricted."""
    assert pod["securityContext"]["runAsNonRoot"] is True
    assert pod["securityContext"]["runAsUser"] == 65532
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert pod["automountServiceAccountToken"] is False
    for container in [*pod["containers"], *pod.get("initContainers", [])]:
        security = container["securityContext"]
        assert security["allowPrivilegeEscalation"] is False
        assert security["readOnlyRootFilesystem"] is True
        assert security["capabilities"] == {"drop": ["ALL"]}
    allowed = {"emptyDir", "secret", "projected", "downwardAPI", "persistentVolumeClaim"}
    assert all(set(volume) - {"name"} <= allowed for volume in pod["volumes"])


def test_a_restored_member_starts_again_without_the_credentials_of_the_bucket() -> None:
    (restore,) = MANIFESTS["stateful-set-restore-s3"]["spec"]["template"]["spec"]["initContainers"]
    sources = [one["valueFrom"] for one in restore["env"] if "valueFrom" in one]
    assert [one["secretKeyRef"]["optional"] for one in sources if "secretKeyRef" in one] == [True] * 3


def test_agents_name_the_same_resources_as_members_because_a_quota_may_demand_it() -> None:
    resources = {
        "requests": {"cpu": "4"},
        "limits": {"cpu": "8", "memory": "64Gi", "ephemeral-storage": "1Gi"},
    }
    raw, source = {**SHORTEST, "resources": resources}, {"pvc": {"claimName": "backups"}}
    (agent,) = job(source, raw)["spec"]["template"]["spec"]["containers"]
    assert agent["resources"] == {
        "requests": {"cpu": "100m", "memory": "128Mi", "ephemeral-storage": "1Gi"},
        "limits": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi"},
    }
    restore = {"source": {"pvc": {"claimName": "backups", "path": "s.snapshot"}}}
    pod = workload(raw, replicas=1, state="new", restore=restore)["spec"]["template"]["spec"]
    assert pod["initContainers"][0]["resources"] == resources


def test_founding_or_restoring_a_cluster_changes_no_settings_of_pods() -> None:
    hashes = {
        MANIFESTS[name]["spec"]["template"]["metadata"]["annotations"]["kvcluster.dev/spec-hash"]
        for name in (
            "stateful-set",
            "stateful-set-seed",
            "stateful-set-restore-s3",
            "stateful-set-restore-pvc",
        )
    }
    assert len(hashes) == 1


@pytest.mark.parametrize(
    ("change", "restarts"),
    [
        pytest.param({"resources": {"limits": {"memory": "2Gi"}}}, True, id="resources"),
        pytest.param({"config": {"logLevel": "debug"}}, True, id="config"),
        pytest.param({"version": "1.2.4"}, True, id="version"),
        pytest.param({"podTemplate": {"spec": {"nodeSelector": {"a": "b"}}}}, True, id="placement"),
        pytest.param({"replicas": 7}, False, id="replicas"),
        pytest.param({"paused": True}, False, id="paused"),
        pytest.param({"storage": {"size": "2Gi"}}, False, id="storage"),
        pytest.param({"repair": {"mode": "Manual"}}, False, id="repair"),
    ],
)
def test_pods_are_restarted_only_when_their_own_settings_change(
    change: dict[str, Any], restarts: bool
) -> None:
    before = spec_hash(settled_spec(SHORTEST), IMAGES, "")
    after = spec_hash(settled_spec({**SHORTEST, **change}), IMAGES, "")
    assert (before != after) is restarts


def test_a_requested_restart_changes_the_hash() -> None:
    spec = settled_spec(SHORTEST)
    assert spec_hash(spec, IMAGES, "") != spec_hash(spec, IMAGES, "2030-01-01")


@pytest.mark.parametrize(
    ("image", "default", "expected"),
    [
        pytest.param({}, "r:5000/n:1", "r:5000/n:1", id="default"),
        pytest.param({}, "r:5000/n", "r:5000/n", id="default-without-tag"),
        pytest.param({}, "r/n@sha256:aa", "r/n@sha256:aa", id="default-digest"),
        pytest.param({"version": "2.0.0"}, "r:5000/n:1", "r:5000/n:2.0.0", id="version"),
        pytest.param({"version": "2.0.0"}, "r/n@sha256:aa", "r/n:2.0.0", id="version-over-digest"),
        pytest.param({"repository": "o/m"}, "r/n:1", "o/m:1", id="repository"),
        pytest.param({"repository": "o/m"}, "r/n@sha256:aa", "o/m@sha256:aa", id="repository-and-digest"),
        pytest.param({"repository": "o/m"}, "r/n:1@sha256:aa", "o/m:1", id="repository-tag-and-digest"),
        pytest.param({"version": "x@sha256:bb"}, "r/n:1", "r/n:x@sha256:bb", id="version-with-digest"),
        pytest.param({"version": "@sha256:bb"}, "r/n:1", "r/n@sha256:bb", id="digest"),
    ],
)
def test_the_image_comes_from_the_spec_or_the_default(
    image: dict[str, str], default: str, expected: str
) -> None:
    assert node_image(ImageSpec(**image), default) == expected


@pytest.mark.parametrize(
    ("wanted", "live", "expected"),
    [
        pytest.param({"a": 1}, {"a": 1, "b": 2}, None, id="more-is-fine"),
        pytest.param({"a": 1}, {"a": 2}, "a", id="other-value"),
        pytest.param({"a": {"b": 1}}, {"a": {}}, "a.b", id="missing-inside"),
        pytest.param(
            {"resources": {"limits": {"memory": "1024Mi"}, "requests": {"cpu": "1000m"}}},
            {"resources": {"limits": {"memory": "1Gi"}, "requests": {"cpu": "1"}}},
            None,
            id="same-quantities",
        ),
        pytest.param(
            [{"emptyDir": {"sizeLimit": "1024Mi"}}],
            [{"emptyDir": {"sizeLimit": "1Gi"}}],
            None,
            id="same-size",
        ),
        pytest.param({"version": "1.10"}, {"version": "1.1"}, "version", id="version-is-no-quantity"),
        pytest.param({"hash": "91e5451788171958"}, {"hash": "1"}, "hash", id="hash-is-no-quantity"),
        pytest.param({"l": [1, 2]}, {"l": [1]}, "l", id="shorter-list"),
        pytest.param(
            {"l": [{"name": "x", "v": 1}]},
            {"l": [{"name": "y"}, {"name": "x", "v": 1, "d": 2}]},
            None,
            id="named-entries-by-name",
        ),
        pytest.param({"l": [{"name": "x"}]}, {"l": []}, "l[x]", id="named-entry-missing"),
        pytest.param({"e": {}}, {}, None, id="dropped-empty-object"),
    ],
)
def test_drift_names_a_wanted_field_that_is_missing_or_different(
    wanted: Any, live: Any, expected: str | None
) -> None:
    assert drift(wanted, live) == expected


def test_a_field_that_is_no_longer_wanted_is_drift() -> None:
    base: dict[str, Any] = {"metadata": {"name": "x"}, "spec": {"a": 1}}
    live = with_applied_hash({**base, "spec": {"a": 1, "b": 2}})
    assert drift(with_applied_hash(base), live) is not None


def test_a_prefix_cannot_read_the_agents_credentials() -> None:
    snapshot = parse_snapshot_spec(
        {
            "clusterRef": {"name": "demo"},
            "target": {
                "s3": {"bucket": "b", "prefix": "$(AWS_SECRET_ACCESS_KEY)", "credentialsSecretName": "any"}
            },
        }
    )
    job = snapshot_job(
        name="leak",
        namespace="apps",
        uid="u",
        snapshot=snapshot,
        cluster=settled_spec({}),
        cluster_id=1,
        image="i",
    )
    (target,) = (one for one in job["spec"]["template"]["spec"]["containers"][0]["args"] if "--target" in one)
    assert target.startswith("--target=s3://b/$$(AWS_SECRET_ACCESS_KEY)/")
