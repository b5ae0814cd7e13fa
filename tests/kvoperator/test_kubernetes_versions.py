"""The chart, the manual's manifests and the operator's objects on the API server of each supported version.

CI runs the oldest, because all other tests use the newest.
"""

import asyncio
import json
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

import pytest
import yaml
from kubelab import layout
from kvoperator.manifests.metadata import drift
from kvoperator.model.reading import SpecError
from kvoperator.model.spec import parse_cluster_spec
from kvtest.documents import ROOT, manifests
from kvtest.helm import CHARTS, template
from kvtest.operator.apiserver import ApiServer, binaries_present, running_api_server
from kvtest.operator.failpoints import OPERATIONS, live
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.installed import call, install_chart, operator_of
from kvtest.waiting import wait_until

pytestmark = [pytest.mark.outside, pytest.mark.timeout(900)]

OLDEST, *LATER = layout.KUBERNETES_VERSIONS
VERSIONS = [OLDEST, *(pytest.param(version, marks=pytest.mark.nightly) for version in LATER)]
RESOURCES = "/apis/kvcluster.dev/v1beta1/namespaces"
Manifest = dict[str, Any]


@pytest.fixture(scope="module", params=VERSIONS)
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    """An API server with the chart, and the operator under the chart's service account."""
    program = layout.packaged("kubernetes", request.param) / "kube-apiserver"
    if not (binaries_present() and program.exists()):
        pytest.skip("`tests/tools/kube/kube build`, and `build all-versions`, fetch the API servers")
    with running_api_server(program=program) as server:
        assert server.request("GET", "/version")[1]["gitVersion"].startswith(f"v{request.param}")
        with operator_of(ROOT, install_chart(server), tmp_path_factory.mktemp("operator") / "log"):
            yield server


def test_the_charts_and_the_manual_name_the_oldest_version() -> None:
    minor = OLDEST.rpartition(".")[0]
    for chart in CHARTS.iterdir():
        assert yaml.safe_load((chart / "Chart.yaml").read_text())["kubeVersion"] == f">={minor}.0-0"
    assert f"Kubernetes {minor} or later" in (ROOT / "docs/guides/install.md").read_text()


def test_the_operator_reconciles_the_manifests_of_the_manual(server: ApiServer) -> None:
    paths = {}
    for number, (place, resource) in enumerate(manifests()):
        namespace = resource["metadata"]["namespace"] = f"manual-{number}"
        server.request("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
        path = f"{RESOURCES}/{namespace}/{resource['kind'].lower()}s"
        code, answer = server.request("POST", f"{path}?fieldValidation=Strict", resource)
        assert code == 201, (place, answer)
        if resource["kind"] == "KVCluster":
            paths[place] = namespace, answer["metadata"]["name"]

    def outcome(namespace: str, name: str) -> str:
        # A cluster with backups begins with a Job, which can't run here.
        for group, kind in (("apps", "statefulsets"), ("batch", "jobs")):
            if get(server, f"/apis/{group}/v1/namespaces/{namespace}/{kind}")["items"]:
                return "workload"
        status = server.request("GET", f"{RESOURCES}/{namespace}/kvclusters/{name}")[1].get("status", {})
        return next((one["reason"] for one in status.get("conditions", ()) if one["type"] == "Ready"), "")

    def is_reconciled(place: str) -> bool:
        # Some manifests name objects that the reader has made before.
        found = outcome(*paths[place])
        assert found in ("workload", "SecretMissing", "SnapshotMissing", "CertManagerMissing"), place
        return True

    for place in paths:
        wait_until(lambda place=place: is_reconciled(place), place, ignoring=AssertionError)
    assert sum(outcome(*each) == "workload" for each in paths.values()) > len(paths) / 2


def shape(value: object) -> object:
    """The fields of an object, without their values."""
    if isinstance(value, dict):
        return {key: None if key in ("metadata", "data") else shape(inner) for key, inner in value.items()}
    return [shape(inner) for inner in value] if isinstance(value, list) else None


@pytest.fixture(scope="module")
def operators_objects() -> list[Manifest]:
    """An object of each shape that the operator writes in any of its operations."""
    found = {}

    def note(manifest: Manifest) -> None:
        found[manifest["kind"], json.dumps(shape(manifest), sort_keys=True)] = deepcopy(manifest)

    def noting(write: Any) -> Any:
        def noted(kube: FakeKube, *arguments: Any, **options: Any) -> Any:
            note(arguments[-1])
            return write(kube, *arguments, **options)

        return noted

    with pytest.MonkeyPatch.context() as patch:
        for verb in ("apply", "create"):
            patch.setattr(FakeKube, verb, noting(getattr(FakeKube, verb)))
        for operation in OPERATIONS:
            assert not asyncio.run(live(operation, None)).trouble
    kinds = {kind for kind, _ in found}
    assert kinds >= {"StatefulSet", "Service", "PodDisruptionBudget", "NetworkPolicy", "Job", "Secret"}
    return list(found.values())


def assert_stored_whole(server: ApiServer, objects: list[Manifest]) -> None:
    """An API server refuses a field that it doesn't know, and silently drops one whose feature is off."""
    groups = {"v1", *(one["preferredVersion"]["groupVersion"] for one in get(server, "/apis")["groups"])}
    objects = [deepcopy(obj) for obj in objects if obj["apiVersion"] in groups]
    for number, obj in enumerate(objects):
        obj["metadata"] = {"name": f"whole-{number}"}
        obj.pop("stringData", None)
        obj.get("involvedObject", {}).pop("namespace", None)
    listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    printed = call(
        server, "kubectl", "create", "--dry-run=server", "--validate=strict", "-oyaml", "-f-", stdin=listed
    )
    stored = list(yaml.load_all(printed, Loader=yaml.CSafeLoader))
    differences = [(obj["kind"], drift(obj, kept)) for obj, kept in zip(objects, stored, strict=True)]
    assert differences
    assert [each for each in differences if each[1]] == []


def get(server: ApiServer, path: str) -> Manifest:
    return server.request("GET", path)[1]


@pytest.mark.nightly
def test_the_api_server_keeps_each_field_that_the_operator_writes(
    server: ApiServer, operators_objects: list[Manifest]
) -> None:
    assert_stored_whole(server, operators_objects)


def test_the_api_server_keeps_each_field_of_the_charts(server: ApiServer) -> None:
    objects = template(CHARTS / "kvcluster", {"networkPolicy": {"enabled": True}, "crds": {"install": False}})
    values = {"auth": {"rbac": {"create": True}}, "users": {"app": {"prefix": "/app/"}}}
    assert_stored_whole(server, objects + template(CHARTS / "kvstore", values))


def refuser(server: ApiServer, spec: Manifest) -> str | None:
    body = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster", "metadata": {"name": "a"}}
    code, answer = server.request("POST", f"{RESOURCES}/default/kvclusters?dryRun=All", body | {"spec": spec})
    if code != 201:
        assert code == 422, answer
        return "CRD"
    try:
        parse_cluster_spec(answer["spec"])
    except SpecError:
        return "operator"
    return None


SIZES = {
    None: [
        1,
        2**60 - 1,
        "1",
        "+5",
        "007",
        "1.",
        "1.5",
        "0.5Ki",
        ".5Mi",
        "0.001k",
        "0.5Ei",
        "1E",
        "1500m",
        "1e3",
        "1E+3",
        "10e-1",
        "1000000u",
        "1000000000n",
    ],
    "CRD": [0, -1, "0", "0Mi", "0.0Gi", "0.5", "-1Mi", "500m", "10MB", "10mi", "1K", "1 Mi", "Mi", "", "1\n"],
    "operator": ["0.0001k", "1e-3", "1000u", "9Ei"],
}
NAMES = {
    None: [
        "10.0.0.1",
        "0.0.0.0",
        "255.255.255.255",
        "::",
        "::1",
        "fd00::",
        "2001:DB8:0::1",
        "1:2:3:4:5:6:7:8",
        "1:2:3:4:5:6:7::",
        "::2:3:4:5:6:7:8",
        "64:ff9b::10.0.0.1",
        "*.example.com",
        "kv",
    ],
    "CRD": [
        "10.0.0.256",
        "10.0.0",
        "010.0.0.1",
        "10.0.0.1.",
        "10.0.0.1:2379",
        "[::1]",
        "fe80::1%eth0",
        "beef:2379",
        "KV",
    ],
    "operator": ["1::2::3", "1:2:3"],
}
RANGES = {
    None: ["10.0.0.0/8", "0.0.0.0/0", "10.0.0.1/32", "::/0", "FD00::/64", "64:ff9b::10.0.0.0/104"],
    "CRD": ["10.0.0.0", "10.0.0.0/33", "10.0.0.300/32", "fd00::/129", "all"],
    "operator": ["10.0.0.1/8", "fd00::1/64"],
}


@pytest.mark.parametrize(
    ("spec", "values"),
    [
        ('{"quotas": [{"prefix": "", "maxBytes": VALUE}]}', SIZES),
        (
            '{"auth": {"managed": true}, "grants": [{"namespace": "a", "quota": {"maxBytes": VALUE}}]}',
            SIZES,
        ),
        ('{"service": {"extraNames": [VALUE]}}', NAMES),
        ('{"service": {"type": "LoadBalancer", "loadBalancerSourceRanges": [VALUE]}}', RANGES),
    ],
    ids=["quotas", "grants", "names", "ranges"],
)
def test_the_operator_refuses_what_the_crd_cannot(
    server: ApiServer, spec: str, values: dict[str | None, list[object]]
) -> None:
    wanted = {value: who for who, some in values.items() for value in some}
    found = {value: refuser(server, json.loads(spec.replace("VALUE", json.dumps(value)))) for value in wanted}
    assert found == wanted


def test_the_status_names_a_value_that_only_the_operator_refuses(server: ApiServer) -> None:
    service = {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.1/8"]}
    body = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster", "metadata": {"name": "host-bits"}}
    assert (
        server.request("POST", f"{RESOURCES}/default/kvclusters", body | {"spec": {"service": service}})[0]
        == 201
    )
    path = f"{RESOURCES}/default/kvclusters/host-bits"
    conditions = wait_until(lambda: get(server, path).get("status", {}).get("conditions"), "a status")
    ready = next(one for one in conditions if one["type"] == "Ready")
    assert ready["reason"] == "SpecInvalid"
    assert (
        "loadBalancerSourceRanges is '10.0.0.1/8'; it must be a range without host bits" in ready["message"]
    )


def test_users_and_clusters_take_the_same_sizes() -> None:
    patterns = []
    for name in ("kvclusters", "kvusers"):
        crd = yaml.load((ROOT / f"crds/{name}.kvcluster.dev.yaml").read_text(), Loader=yaml.CSafeLoader)
        spec = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
        rule = spec["properties"]["quotas"]["items"]["properties"]
        patterns += [
            (rule[field]["minimum"], rule[field]["pattern"]) for field in ("maxBytes", "maxBytesPerSecond")
        ]
    assert len(set(patterns)) == 1
