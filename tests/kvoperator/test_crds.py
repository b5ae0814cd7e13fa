"""What the API server accepts and refuses: one case for each CEL rule of the CRDs."""

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from kvoperator.model.spec import parse_cluster_spec
from kvtest.documents import ROOT, manifests
from kvtest.operator.apiserver import ApiServer

CLUSTERS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters"
SNAPSHOTS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvsnapshots"
MERGE = "application/merge-patch+json"
_serial = itertools.count()


def cluster(spec: dict[str, Any], name: str | None = None) -> dict[str, Any]:
    return {
        "apiVersion": "kvcluster.dev/v1beta1",
        "kind": "KVCluster",
        "metadata": {"name": name or f"c{next(_serial)}"},
        "spec": spec,
    }


def snapshot(spec: dict[str, Any], name: str | None = None) -> dict[str, Any]:
    return {
        "apiVersion": "kvcluster.dev/v1beta1",
        "kind": "KVSnapshot",
        "metadata": {"name": name or f"s{next(_serial)}"},
        "spec": spec,
    }


ACCEPTED_CLUSTERS = [
    pytest.param({"quotas": [{"prefix": "", "maxBytes": 5}, {"prefix": "/*/*/"}]}, id="quota-rules"),
    pytest.param({"replicas": 3, "storage": {"size": "1Gi"}}, id="the-shortest-manifest"),
    pytest.param({}, id="all-defaults"),
    *(pytest.param({"replicas": n}, id=f"replicas-{n}") for n in (1, 3, 5, 7)),
    pytest.param({"storage": {"size": 1073741824}}, id="size-as-a-number"),
    pytest.param({"config": {"heartbeatIntervalMilliseconds": 200}}, id="election-5x"),
    pytest.param({"config": {"electionTimeoutMilliseconds": 500}}, id="election-5x-the-default-heartbeat"),
    pytest.param({"config": {"autoCompaction": {"retentionSeconds": 3600}}}, id="periodic"),
    pytest.param({"config": {"autoCompaction": {"retentionRevisions": 1000}}}, id="revisions"),
    pytest.param(
        {"tls": {"client": {"secretName": "a"}, "peer": {"secretName": "b"}}}, id="tls-from-secrets"
    ),
    pytest.param({"bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}}, id="restore-from-snapshot"),
    pytest.param(
        {"bootstrap": {"restore": {"source": {"s3": {"bucket": "b", "key": "k"}}}}}, id="restore-from-s3"
    ),
    pytest.param({"podTemplate": {"metadata": {"labels": {"team": "a"}}}}, id="own-labels"),
    pytest.param({"repair": {"lostNodeTimeoutSeconds": 300}}, id="lost-node-timeout"),
    pytest.param({"version": "0.10.0", "image": {"repository": "r", "pullPolicy": "Never"}}, id="image"),
]

REFUSED_CLUSTERS = [
    pytest.param({"quotas": [{"prefix": "/a/*"}]}, "wildcards only at its end", id="quota-wildcard"),
    pytest.param(
        {"quotas": [{"prefix": "", "maxBytes": "500m"}]}, "maxBytes in body should match", id="quota-unit"
    ),
    pytest.param({"quotas": [{"prefix": "a"}, {"prefix": "a"}]}, "Duplicate", id="quota-twice"),
    *(pytest.param({"replicas": n}, "replicas must be 1, 3, 5 or 7", id=f"replicas-{n}") for n in (2, 9)),
    pytest.param({"replicas": 0}, "To stop all members, set hibernated", id="replicas-0"),
    pytest.param({"storage": {"size": "big"}}, "must be a quantity above 0", id="size-no-quantity"),
    pytest.param({"storage": {"size": "0"}}, "must be a quantity above 0", id="size-zero"),
    pytest.param(
        {"config": {"heartbeatIntervalMilliseconds": 300}},
        "at least 5 times",
        id="election-below-5x-the-default",
    ),
    pytest.param(
        {"config": {"heartbeatIntervalMilliseconds": 200, "electionTimeoutMilliseconds": 999}},
        "at least 5 times",
        id="election-below-5x",
    ),
    pytest.param(
        {"config": {"autoCompaction": {"retentionSeconds": 1, "retentionRevisions": 1}}},
        "not both",
        id="two-retentions",
    ),
    pytest.param({"config": {"quota": "lots"}}, "config.quota must be a quantity", id="quota"),
    pytest.param({"tls": {"client": {"secretName": "a"}}}, "needs both client and peer", id="tls-half"),
    pytest.param({"bootstrap": {"restore": {}}}, "exactly one of snapshotRef and source", id="restore-none"),
    pytest.param(
        {
            "bootstrap": {
                "restore": {"snapshotRef": {"name": "s"}, "source": {"s3": {"bucket": "b", "key": "k"}}}
            }
        },
        "exactly one of snapshotRef and source",
        id="restore-both",
    ),
    pytest.param({"bootstrap": {"restore": {"source": {}}}}, "exactly one of pvc, s3", id="source-none"),
    pytest.param(
        {"bootstrap": {"restore": {"source": {"pvc": {"claimName": "c", "path": "a/../b"}}}}},
        "must not contain '..'",
        id="restore-path-climbs",
    ),
    pytest.param(
        {"podTemplate": {"metadata": {"labels": {"kvcluster.dev/role": "voter"}}}},
        "reserved for the operator",
        id="reserved-label",
    ),
    pytest.param(
        {"podTemplate": {"metadata": {"annotations": {"kvcluster.dev/x": "y"}}}},
        "reserved for the operator",
        id="reserved-annotation",
    ),
    pytest.param(
        {"repair": {"lostNodeTimeoutSeconds": 60}},
        "greater than or equal to 300",
        id="lost-node-timeout-short",
    ),
    pytest.param({"networkPolicy": {"allowedClients": [{}]}}, "needs either ipBlock", id="empty-client"),
    pytest.param(
        {"networkPolicy": {"allowedClients": [{"ipBlock": {"cidr": "10.0.0.1"}}]}}, "cidr", id="no-range"
    ),
    pytest.param({"networkPolicy": {"enabled": False, "allowedClients": []}}, "no effect", id="list-unused"),
    pytest.param(
        {"networkPolicy": {"allowedScrapers": []}}, "needs networkPolicy.allowed", id="only-scrapers"
    ),
    pytest.param(
        {"commonMetadata": {"labels": {"argocd.argoproj.io/instance": "a"}}}, "reserved", id="pruned"
    ),
    pytest.param({"commonMetadata": {"labels": {"team": "a b"}}}, "should match", id="label-value"),
    pytest.param({"commonMetadata": {"annotations": {"a b": "c"}}}, "must look like", id="annotation-key"),
    pytest.param({"service": {"nodePort": 30000}}, "need service.type NodePort", id="node-port"),
    pytest.param({"service": {"loadBalancerClass": "a"}}, "need service.type LoadBalancer", id="class"),
    pytest.param({"progressDeadlineSeconds": 5}, "greater than or equal to 60", id="deadline-short"),
]


@pytest.mark.parametrize("spec", ACCEPTED_CLUSTERS)
@pytest.mark.outside
def test_a_valid_cluster_is_accepted(api_server: ApiServer, spec: dict[str, Any]) -> None:
    code, answer = api_server.request("POST", CLUSTERS, cluster(spec))
    assert code == 201, answer


@pytest.mark.parametrize("resource", [pytest.param(resource, id=place) for place, resource in manifests()])
@pytest.mark.outside
def test_a_manifest_in_the_documents_is_accepted(api_server: ApiServer, resource: dict[str, Any]) -> None:
    path = CLUSTERS.replace("kvclusters", f"{resource['kind'].lower()}s")
    resource["metadata"].pop("namespace", None)
    code, answer = api_server.request("POST", f"{path}?dryRun=All&fieldValidation=Strict", resource)
    assert code == 201, answer
    if resource["kind"] == "KVCluster":
        parse_cluster_spec(answer["spec"])


def test_no_guide_replaces_the_manifest_of_a_cluster_that_the_reader_has() -> None:
    """`kubectl apply` would remove what the first manifest has set."""
    again = [
        place
        for place, one in manifests()
        if place.startswith("docs/") and one["kind"] == "KVCluster" and "bootstrap" not in one["spec"]
        if one["metadata"] in ({"name": "demo"}, {"name": "prod"})
    ]
    assert again == []


@pytest.mark.parametrize(("spec", "message"), REFUSED_CLUSTERS)
@pytest.mark.outside
def test_an_invalid_cluster_is_refused_with_the_reason(
    api_server: ApiServer, spec: dict[str, Any], message: str
) -> None:
    code, answer = api_server.request("POST", CLUSTERS, cluster(spec))
    assert code == 422, answer
    assert message in answer["message"]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        pytest.param("x" * 41, "at most 40", id="too-long"),
        pytest.param("1abc", "starts with a letter", id="starts-with-a-digit"),
        pytest.param("a.b", "starts with a letter", id="has-a-dot"),
    ],
)
@pytest.mark.outside
def test_a_name_that_services_cannot_have_is_refused(api_server: ApiServer, name: str, message: str) -> None:
    code, answer = api_server.request("POST", CLUSTERS, cluster({}, name))
    assert code == 422
    assert message in answer["message"]


@pytest.mark.parametrize(
    ("before", "patch", "message"),
    [
        pytest.param({"replicas": 1}, {"replicas": 7}, None, id="replicas-jump"),
        pytest.param({"storage": {"size": "1Gi"}}, {"storage": {"size": "2Gi"}}, None, id="storage-grows"),
        pytest.param({"storage": {"size": "2Gi"}}, {"storage": {"size": "1Gi"}}, None, id="storage-shrinks"),
        pytest.param(
            {"storage": {"storageClassName": "a"}},
            {"storage": {"storageClassName": "b"}},
            None,
            id="class-changes",
        ),
        pytest.param({}, {"storage": {"storageClassName": "b"}}, None, id="class-appears"),
        pytest.param(
            {"storage": {"storageClassName": "a"}},
            {"storage": {"storageClassName": None}},
            None,
            id="class-disappears",
        ),
        pytest.param(
            {},
            {"tls": {"client": {"secretName": "a"}, "peer": {"secretName": "b"}}},
            None,
            id="tls-turned-on",
        ),
        pytest.param(
            {"tls": {"client": {"secretName": "a"}, "peer": {"secretName": "b"}}},
            {"tls": {"managed": False, "allowPlaintext": True, "client": None, "peer": None}},
            None,
            id="tls-turned-off",
        ),
        *(
            pytest.param({"tls": tls}, {"tls": None}, "keep spec.tls", id=f"tls-left-out-{next(iter(tls))}")
            for tls in (
                {"managed": True},
                {"issuerRef": {"name": "a"}},
                {"client": {"secretName": "a"}, "peer": {"secretName": "b"}},
            )
        ),
        pytest.param(
            {"tls": {"managed": True}}, {"tls": {"managed": False}}, "keep spec.tls", id="chart-default"
        ),
        pytest.param({"tls": {"managed": False}}, {"tls": None}, None, id="unused-tls-left-out"),
        pytest.param({"auth": {"managed": True}}, {"auth": None}, "locked out", id="auth-left-out"),
        pytest.param(
            {"auth": {"managed": True}}, {"auth": {"managed": False}}, "locked out", id="auth-unmanaged"
        ),
        pytest.param(
            {"auth": {"managed": True}},
            {"auth": {"managed": None, "secretName": "a"}},
            None,
            id="auth-by-hand",
        ),
        pytest.param({"auth": {"secretName": "a"}}, {"auth": None}, "locked out", id="login-left-out"),
        pytest.param(
            {"auth": {"secretName": "a"}},
            {"auth": {"managed": False, "secretName": None}},
            None,
            id="auth-is-off",
        ),
        pytest.param(
            {},
            {"bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}},
            "bootstrap can't be changed",
            id="restore-appears",
        ),
        pytest.param(
            {"bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}},
            {"bootstrap": {"restore": {"snapshotRef": {"name": "t"}}}},
            "bootstrap can't be changed",
            id="restore-changes",
        ),
        pytest.param({}, {"paused": True}, None, id="paused"),
    ],
)
@pytest.mark.outside
def test_an_update_may_change_only_some_fields(
    api_server: ApiServer, before: dict[str, Any], patch: dict[str, Any], message: str | None
) -> None:
    body = cluster(before)
    code, answer = api_server.request("POST", CLUSTERS, body)
    assert code == 201, answer
    path = f"{CLUSTERS}/{body['metadata']['name']}"
    if "storage" in patch:
        api_server.request("PATCH", f"{path}/status", {"status": {"clusterID": "c0ffee"}}, MERGE)
    code, answer = api_server.request("PATCH", path, {"spec": patch}, MERGE)
    if message is None:
        assert code == 200, answer
    else:
        assert code == 422, answer
        assert message in answer["message"]


@pytest.mark.outside
def test_bootstrap_can_be_removed_once_the_restore_has_finished(api_server: ApiServer) -> None:
    body = cluster({"bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}})
    api_server.request("POST", CLUSTERS, body)
    path, removal = f"{CLUSTERS}/{body['metadata']['name']}", {"spec": {"bootstrap": None}}
    assert (
        "before the restore has finished" in api_server.request("PATCH", path, removal, MERGE)[1]["message"]
    )
    assert api_server.request("PATCH", f"{path}/status", {"status": {"clusterID": "c0ffee"}}, MERGE)[0] == 200
    assert api_server.request("PATCH", path, removal, MERGE)[0] == 200


@pytest.mark.parametrize(
    ("kind", "reason", "pods", "bootstrap", "code"),
    [
        ("Ready", "RestoreFailed", 1, None, 200),
        ("Ready", "SnapshotMissing", 0, {"restore": {"snapshotRef": {"name": "t"}}}, 200),
        ("Ready", "Restoring", 1, None, 422),
        ("SpecInvalid", "Any", 0, {"restore": {"bumpRevision": 1}}, 200),
        ("SpecInvalid", "Any", 1, {"restore": {"bumpRevision": 1}}, 422),
    ],
)
@pytest.mark.outside
def test_bootstrap_can_be_corrected_unless_a_restore_may_be_running(
    api_server: ApiServer, kind: str, reason: str, pods: int, bootstrap: object, code: int
) -> None:
    body = cluster({"bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}})
    api_server.request("POST", CLUSTERS, body)
    path = f"{CLUSTERS}/{body['metadata']['name']}"
    shown = {"type": kind, "status": str(kind != "Ready"), "reason": reason, "message": ""}
    status = {"replicas": pods, "conditions": [{**shown, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}
    assert api_server.request("PATCH", f"{path}/status", {"status": status}, MERGE)[0] == 200
    assert api_server.request("PATCH", path, {"spec": {"bootstrap": bootstrap}}, MERGE)[0] == code


@pytest.mark.outside
def test_bootstrap_cannot_be_added_while_a_pod_waits_to_begin_empty(api_server: ApiServer) -> None:
    path = f"{CLUSTERS}/{api_server.request('POST', CLUSTERS, cluster({}))[1]['metadata']['name']}"
    shown = {"type": "Ready", "status": "False", "reason": "Unschedulable", "message": ""}
    status = {"conditions": [{**shown, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}
    assert api_server.request("PATCH", f"{path}/status", {"status": status}, MERGE)[0] == 200
    patch = {"spec": {"bootstrap": {"restore": {"snapshotRef": {"name": "s"}}}}}
    assert "bootstrap can't be changed" in api_server.request("PATCH", path, patch, MERGE)[1]["message"]


@pytest.mark.outside
def test_defaults_are_filled_in(api_server: ApiServer) -> None:
    code, answer = api_server.request("POST", CLUSTERS, cluster({}))
    assert code == 201
    assert answer["spec"] == {
        "replicas": 3,
        "storage": {"size": "10Gi", "retention": {"whenDeleted": "Retain", "whenScaled": "Delete"}},
        "antiAffinity": "Preferred",
        "networkPolicy": {"enabled": True},
        "repair": {"mode": "Automatic"},
        "paused": False,
        "progressDeadlineSeconds": 600,
    }


@pytest.mark.outside
def test_the_scale_subresource_reads_and_writes_replicas(api_server: ApiServer) -> None:
    body = cluster({"replicas": 3})
    api_server.request("POST", CLUSTERS, body)
    path = f"{CLUSTERS}/{body['metadata']['name']}"
    status = {"status": {"replicas": 2, "selector": "kvcluster.dev/cluster=x"}}
    assert api_server.request("PATCH", f"{path}/status", status, MERGE)[0] == 200
    code, scale = api_server.request("GET", f"{path}/scale")
    assert code == 200
    assert (scale["spec"], scale["status"]) == (
        {"replicas": 3},
        {"replicas": 2, "selector": "kvcluster.dev/cluster=x"},
    )
    assert api_server.request("PATCH", f"{path}/scale", {"spec": {"replicas": 5}}, MERGE)[0] == 200
    assert api_server.request("GET", path)[1]["spec"]["replicas"] == 5
    code, answer = api_server.request("PATCH", f"{path}/scale", {"spec": {"replicas": 4}}, MERGE)
    assert code == 422, answer


@pytest.mark.parametrize(
    ("target", "message"),
    [
        pytest.param({"pvc": {"claimName": "c"}}, None, id="pvc"),
        pytest.param({"s3": {"bucket": "b", "endpoint": "http://minio:9000"}}, None, id="s3"),
        pytest.param({}, "exactly one of target.pvc, target.s3", id="none"),
        pytest.param(
            {"pvc": {"claimName": "c"}, "s3": {"bucket": "b"}}, "exactly one of target.pvc", id="both"
        ),
        pytest.param({"pvc": {"claimName": "c", "path": "../x"}}, "must not contain '..'", id="path-climbs"),
    ],
)
@pytest.mark.outside
def test_a_snapshot_has_exactly_one_target(
    api_server: ApiServer, target: dict[str, Any], message: str | None
) -> None:
    code, answer = api_server.request(
        "POST", SNAPSHOTS, snapshot({"clusterRef": {"name": "demo"}, "target": target})
    )
    if message is None:
        assert code == 201, answer
    else:
        assert code == 422, answer
        assert message in answer["message"]


@pytest.mark.outside
def test_a_snapshots_spec_is_immutable(api_server: ApiServer) -> None:
    body = snapshot({"clusterRef": {"name": "demo"}, "target": {"pvc": {"claimName": "c"}}})
    assert api_server.request("POST", SNAPSHOTS, body)[0] == 201
    path = f"{SNAPSHOTS}/{body['metadata']['name']}"
    code, answer = api_server.request("PATCH", path, {"spec": {"clusterRef": {"name": "other"}}}, MERGE)
    assert code == 422
    assert "can't be changed" in answer["message"]
    assert api_server.request("PATCH", path, {"metadata": {"labels": {"a": "b"}}}, MERGE)[0] == 200


@pytest.mark.outside
def test_a_long_snapshot_name_is_refused(api_server: ApiServer) -> None:
    body = snapshot({"clusterRef": {"name": "d"}, "target": {"pvc": {"claimName": "c"}}}, "x" * 53)
    assert api_server.request("POST", SNAPSHOTS, body)[0] == 422


def undescribed(schema: dict[str, Any], path: str) -> Iterator[str]:
    """Paths of the fields without a description."""
    for name, field in schema.get("properties", {}).items():
        is_refused = field.get("x-kubernetes-validations", [{}])[0].get("rule") == "false"
        if is_refused:
            continue
        if not field.get("description"):
            yield f"{path}.{name}"
        yield from undescribed(field.get("items") or field, f"{path}.{name}")


@pytest.mark.parametrize("file", sorted((ROOT / "crds").glob("*.yaml")), ids=lambda file: file.stem)
def test_every_field_is_described_and_kept_in_both_versions(file: Path) -> None:
    new, *older = yaml.safe_load(file.read_text())["spec"]["versions"]
    fields = new["schema"]["openAPIV3Schema"]["properties"]
    assert [path for part in ("spec", "status") for path in undescribed(fields[part], part)] == []
    assert all(new["schema"] == old["schema"] for old in older), (
        "converting between versions would drop fields"
    )


def test_kubectl_delete_all_deletes_no_cluster() -> None:
    for file in (ROOT / "crds").glob("*.yaml"):
        assert "all" not in yaml.safe_load(file.read_text())["spec"]["names"]["categories"]


@pytest.mark.outside
def test_kubectl_get_prints_the_columns_that_the_readme_shows(api_server: ApiServer) -> None:
    code, table = api_server.request("GET", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions")
    assert code == 200
    columns = {
        crd["metadata"]["name"]: [
            column["name"] for column in crd["spec"]["versions"][0]["additionalPrinterColumns"]
        ]
        for crd in table["items"]
        if crd["spec"]["group"] == "kvcluster.dev"
    }
    assert columns == {
        "kvclusters.kvcluster.dev": [
            "Version",
            "Desired",
            "Ready",
            "Voters",
            "Leader",
            "Follow",
            "Available",
            "Status",
            "Progressing",
            "Survives",
            "At-Risk",
            "Checked",
            "Readers",
            "Age",
        ],
        "kvusers.kvcluster.dev": ["Cluster", "Secret", "Ready", "Status", "Quota", "Message", "Age"],
        "kvsnapshots.kvcluster.dev": ["Cluster", "Phase", "Revision", "Bytes", "URI", "Message", "Age"],
    }


@pytest.mark.outside
def test_a_restore_that_a_newer_archive_holds_back_can_be_removed(api_server: ApiServer) -> None:
    body = cluster({"bootstrap": {"restore": {"snapshotRef": {"name": "old"}}}})
    assert api_server.request("POST", CLUSTERS, body)[0] == 201
    path = f"{CLUSTERS}/{body['metadata']['name']}"
    for reason, answer in (("Restoring", 422), ("NewerArchive", 200)):
        ready = {"type": "Ready", "status": "False", "reason": reason, "message": ""}
        status = {"conditions": [ready | {"lastTransitionTime": "2026-01-01T00:00:00Z"}]}
        assert api_server.request("PATCH", f"{path}/status", {"status": status}, MERGE)[0] == 200
        assert api_server.request("PATCH", path, {"spec": {"bootstrap": None}}, MERGE)[0] == answer
