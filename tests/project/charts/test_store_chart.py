"""The chart kvstore, alone and as a dependency. tests/system/e2e/test_chart.py installs it."""

import base64
from pathlib import Path

import pytest
import yaml
from kvnode import __version__
from kvoperator.clients.kube import CLUSTERS
from kvoperator.model.spec import parse_cluster_spec
from kvtest.documents import ROOT
from kvtest.helm import CHARTS, guide_blocks, make_parent, needs_helm, one, template
from kvtest.operator.accounts import add_user, read_secret
from kvtest.operator.mistakes import pod_uids, the_cluster, turns
from kvtest.operator.specs import OPEN
from kvtest.operator.world import World

pytestmark = needs_helm
CHART = CHARTS / "kvstore"

# What the charts of these two projects set for Bitnami's, among values of their own.
APISIX = {
    "enabled": True,
    "image": {"registry": "docker.io", "repository": "bitnami/etcd", "tag": "latest"},
    "prefix": "/apisix",
    "auth": {"rbac": {"create": False, "rootPassword": ""}, "tls": {"enabled": False, "verify": True}},
    "containerSecurityContext": {"enabled": False},
    "service": {"port": 2379},
    "replicaCount": 3,
    "autoCompactionRetention": "1h",
    "autoCompactionMode": "periodic",
}
MILVUS = {
    "enabled": True,
    "name": "etcd",
    "pdb": {"create": False},
    "service": {"type": "ClusterIP", "port": 2379, "peerPort": 2380},
    "auth": {"rbac": {"enabled": False}},
    "persistence": {"enabled": True, "storageClass": None, "accessMode": "ReadWriteOnce", "size": "10Gi"},
    "autoCompactionMode": "revision",
    "autoCompactionRetention": "1000",
    "extraEnvVars": [
        {"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "4294967296"},
        {"name": "ETCD_HEARTBEAT_INTERVAL", "value": "500"},
        {"name": "ETCD_ELECTION_TIMEOUT", "value": "2500"},
    ],
}
CALLS = """
kind: Calls
apiVersion: example.com/v1
metadata: {name: calls}
endpoint: {{ include "kvstore.endpoint" .Subcharts.etcd }}
secret: {{ include "kvstore.rootSecretName" .Subcharts.etcd }}
{{- $etcd := .Values.etcd }}
host: {{ .Release.Name }}-etcd.{{ .Release.Namespace }}.svc.{{ $etcd.clusterDomain }}:{{ $etcd.service.port }}
"""


def schema_of(plural: str) -> dict:
    crd = yaml.load((ROOT / f"crds/{plural}.kvcluster.dev.yaml").read_text(), Loader=yaml.CSafeLoader)
    (version,) = (each for each in crd["spec"]["versions"] if each["name"] == "v1beta1")
    return version["schema"]["openAPIV3Schema"]["properties"]["spec"]


def unknown_fields(value: object, schema: dict) -> list[str]:
    if not isinstance(value, dict) or "properties" not in schema:
        return []
    known = schema["properties"]
    return [
        bad for key in value for bad in (unknown_fields(value[key], known[key]) if key in known else [key])
    ]


def spec_of(objects: list[dict]) -> dict:
    spec = one(objects, "KVCluster")["spec"]
    assert unknown_fields(spec, schema_of("kvclusters")) == []
    parse_cluster_spec(spec)
    return spec


def test_the_chart_has_the_version_of_the_project_and_all_fields_of_a_user() -> None:
    about = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert {about["version"], about["appVersion"]} == {__version__}, "run `make reference`"
    values = yaml.safe_load((CHART / "values.schema.json").read_text())["properties"]
    assert set(values) == set(yaml.safe_load((CHART / "values.yaml").read_text()))
    fields = values["users"]["additionalProperties"]["properties"]
    assert {*fields, "clusterRef"} == set(schema_of("kvusers")["properties"])


def test_the_guides_values_always_give_the_same_objects_without_hooks_or_secrets() -> None:
    values = yaml.safe_load(guide_blocks("chart-for-a-cluster.md")[0])
    objects = template(CHART, values, release="demo")
    assert objects == template(CHART, values, release="demo")
    assert [(each["kind"], each["metadata"]["name"]) for each in objects] == [
        ("KVCluster", "demo-kvstore"),
        ("KVUser", "demo-kvstore-shop"),
    ]
    annotations = [each["metadata"].get("annotations") for each in objects]
    assert annotations == [{"kvcluster.dev/listed-users": "demo-kvstore-shop"}, None]
    assert spec_of(objects)["auth"] == {"managed": True}
    assert "retention" not in spec_of(objects)["storage"]


@pytest.mark.parametrize(
    ("values", "config"),
    [
        pytest.param(APISIX, {"autoCompaction": {"retentionSeconds": 3600}}, id="apisix"),
        pytest.param(
            MILVUS,
            {
                "autoCompaction": {"retentionRevisions": 1000},
                "quota": 4 * 2**30,
                "heartbeatIntervalMilliseconds": 500,
                "electionTimeoutMilliseconds": 2500,
            },
            id="milvus",
        ),
    ],
)
def test_values_for_bitnamis_chart_keep_their_meaning(values: dict, config: dict, tmp_path: Path) -> None:
    objects = template(make_parent(tmp_path, {"etcd": values}, calls=CALLS), {})
    assert one(objects, "KVCluster")["metadata"]["name"] == "release-etcd"
    assert one(objects, "Calls")["host"] == "release-etcd.system.svc.cluster.local:2379"
    assert one(objects, "Calls")["endpoint"] == "http://release-etcd.system.svc:2379"
    basics = {"replicas": 3, "storage": {"size": "10Gi"}, "service": {"type": "ClusterIP"}}
    assert spec_of(objects) == {**basics, **OPEN, "config": config}


NO_TLS = {"managed": False}


@pytest.mark.parametrize(
    ("values", "tls"),
    [
        ({}, None),
        ({"auth": {"rbac": {"create": False}}, "spec": {"auth": {"secretName": "mine"}}}, None),
        ({"spec": {"tls": NO_TLS}}, NO_TLS),
        ({"auth": {"client": {"secureTransport": False}}}, NO_TLS),
        ({"auth": {"tls": {"enabled": False}}}, NO_TLS),
        ({"auth": {"rbac": {"create": False}}}, NO_TLS),
    ],
    ids=str,
)
def test_with_a_login_tls_is_left_to_the_operator_unless_the_values_say_no(values: dict, tls) -> None:
    assert spec_of(template(CHART, values)).get("tls") == tls


async def test_the_defaults_give_a_new_cluster_tls_and_restart_no_existing_one() -> None:
    spec = spec_of(template(CHART, {}))
    protection = {section: spec[section] for section in ("auth", "tls") if section in spec}
    for is_new in True, False:
        world = World(1, replicas=1, spec=protection | {"tls": NO_TLS})
        if not is_new:
            await world.settle()
        pods = pod_uids(world)
        world.kube.update(CLUSTERS, the_cluster(world), lambda live: live["spec"].pop("tls"))
        await world.settle()
        add_user(world)
        await turns(world, 3)
        assert read_secret(world, "shop")["endpoints"].startswith("https:" if is_new else "http:")
        assert is_new or pod_uids(world) == pods


def test_a_parent_gets_no_guess_for_the_endpoint(tmp_path: Path) -> None:
    parent = make_parent(tmp_path, {"etcd": {"enabled": True}}, calls=CALLS)
    with pytest.raises(ValueError, match=r"Set the value spec\.tls\.managed"):
        template(parent, {})
    for_bitnami = yaml.safe_load(guide_blocks("chart-for-a-cluster.md")[2])
    assert one(template(parent, for_bitnami), "Calls")["endpoint"].startswith("http://")


def test_a_cluster_can_follow_the_old_etcd_and_have_backups() -> None:
    values = yaml.safe_load(guide_blocks("chart-for-a-cluster.md")[-1])
    backup = yaml.safe_load(guide_blocks("backup.md")[0])["spec"]["backup"]
    del backup["autoRestore"]  # a standby gets its data from its source
    spec = spec_of(template(CHART, {**values, "backup": backup, "disasterRecovery": {"enabled": True}}))
    assert (spec["follow"], spec["backup"], spec["auth"]) == (values["spec"]["follow"], backup, OPEN["auth"])


def test_a_user_of_the_parent_chart_can_change_everything(tmp_path: Path) -> None:
    parent = make_parent(tmp_path, {"etcd": {**MILVUS, "users": {"old": {}, "app": {}}}}, calls=CALLS)
    etcd = {
        "auth": {"rbac": {"create": True, "rootPassword": "12345"}},
        "users": {"old": None, "app": {"secret": {"name": "{{ .Release.Name }}-login"}}},
        "keepOnUninstall": True,
        "podAntiAffinityPreset": "hard",
        "nodeSelector": {"disk": "fast"},
        "podLabels": {"team": "shop"},
        "extraEnvVars": [{"name": "ETCD_METRICS", "value": "extensive"}],
        "spec": {"tls": {"managed": True}, "config": {"autoCompaction": {"retentionSeconds": 60}}},
    }
    shared = {"defaultStorageClass": "ssd", "imagePullSecrets": ["one", {"name": "two"}], "other": 1}
    objects = template(parent, {"etcd": etcd, "global": shared})
    spec, secret = spec_of(objects), one(objects, "Secret")
    assert spec["auth"] == {"managed": True, "secretName": "release-etcd"}
    assert one(objects, "Calls")["secret"] == secret["metadata"]["name"] == "release-etcd"
    assert one(objects, "Calls")["endpoint"].startswith("https://")
    assert {base64.b64decode(secret["data"][key]) for key in ("password", "etcd-root-password")} == {b"12345"}
    assert (spec["storage"]["storageClassName"], spec["antiAffinity"]) == ("ssd", "Required")
    assert spec["imagePullSecrets"] == [{"name": "one"}, {"name": "two"}]
    assert spec["config"] == {"autoCompaction": {"retentionSeconds": 60}}
    assert spec["podTemplate"] == {
        "metadata": {"labels": {"team": "shop"}},
        "spec": {"nodeSelector": {"disk": "fast"}, "env": etcd["extraEnvVars"]},
    }
    user = {"clusterRef": {"name": "release-etcd"}, "username": "app", "secret": {"name": "release-login"}}
    assert one(objects, "KVUser")["spec"] == user
    for kind in ("KVCluster", "KVUser", "Secret"):
        assert one(objects, kind)["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"
    of_cluster, of_user = (one(objects, kind)["metadata"]["annotations"] for kind in ("KVCluster", "KVUser"))
    assert of_cluster["kvcluster.dev/listed-users"] == "release-etcd-app,revision=1"
    assert of_user["kvcluster.dev/listed-by"].startswith("release-etcd/release-etcd-")
    assert of_user["argocd.argoproj.io/sync-options"] == "Delete=false"


@pytest.mark.parametrize(
    ("mode", "retention", "kept"),
    [
        ("", 2, {"retentionSeconds": 7200}),
        ("periodic", "1h30m5s", {"retentionSeconds": 5405}),
        ("periodic", "0", None),
        ("revision", 10_000_000, {"retentionRevisions": 10_000_000}),
    ],
)
def test_history_is_counted_as_in_etcd(mode: str, retention: object, kept: dict | None) -> None:
    spec = spec_of(template(CHART, {"autoCompactionMode": mode, "autoCompactionRetention": retention}))
    assert spec.get("config", {}).get("autoCompaction") == kept


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"replicaCount": 2}, "replicaCount"),
        ({"service": {"ports": {"client": 2479}}}, "2379"),
        ({"fullnameOverride": "a" * 41}, "at most 40"),
        ({"autoCompactionRetention": "1d"}, "must be a time such as 1h or 30m, not 1d"),
        ({"extraEnvVars": [{"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "4Gi"}]}, "whole number"),
        ({"users": {"root": {}}}, "users.root"),
        ({"users": {"shop": {"permission": []}}}, "permission"),
        ({"auth": {"client": {"secureTransport": True}}}, "secureTransport has no effect.*Set spec.tls"),
        ({"auth": {"rbac": {"existingSecret": "mine"}}}, "existingSecretPasswordKey"),
        ({"nodeAffinityPreset": {"type": "hard", "key": "disk"}}, "nodeAffinityPreset.type .*Set affinity"),
        ({"disasterRecovery": {"enabled": True}}, "Set backup"),
        ({"networkPolicy": {"enabled": True, "allowExternal": False}}, "allowedClients"),
    ],
)
def test_a_value_that_cannot_be_honored_is_refused_with_advice(values: dict, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        template(CHART, values)
