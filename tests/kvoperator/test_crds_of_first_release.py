"""The same manifests go to today's CRDs and to the first release's, which get a group of their own."""

import copy
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from kvtest.operator.apiserver import ApiServer
from kvtest.waiting import wait_until

pytestmark = pytest.mark.outside

Json = dict[str, Any]

SCHEMAS = yaml.safe_load((Path(__file__).parent / "released/first-schemas.yaml").read_text())
CRDS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
FIRST = "first.kvcluster.dev/v1alpha1"
TODAY = ("kvcluster.dev/v1alpha1", "kvcluster.dev/v1beta1")
MERGE = "application/merge-patch+json"
SECRETS = {"clientSecretName": "a", "peerSecretName": "b"}
SPREAD = {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}
VALID = {
    "KVCluster": {
        "tls": {"mode": "Secret", **SECRETS},
        "config": {"autoCompaction": {"mode": "Periodic", "retention": "1h"}},
        "podTemplate": {"topologySpreadConstraints": [SPREAD]},
    },
    "KVSnapshot": {"clusterRef": {"name": "demo"}, "target": {"s3": {"bucket": "b"}}},
}


@pytest.fixture(scope="module")
def server(api_server: ApiServer) -> Iterator[ApiServer]:
    group, version = FIRST.split("/")
    for kind, schema in SCHEMAS.items():
        plural = f"{kind.lower()}s"
        served = {"name": version, "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        names = {"kind": kind, "plural": plural}
        spec = {"group": group, "scope": "Namespaced", "names": names, "versions": [served]}
        code, answer = api_server.request(
            "POST", CRDS, {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        )
        assert code == 201, answer
    wait_until(
        lambda: all(api_server.request("GET", path_of(FIRST, kind))[0] == 200 for kind in SCHEMAS),
        what="the first CRDs are served",
    )
    yield api_server
    for kind in SCHEMAS:
        api_server.request("DELETE", f"{CRDS}/{kind.lower()}s.{group}")


def path_of(api: str, kind: str = "KVCluster") -> str:
    return f"/apis/{api}/namespaces/default/{kind.lower()}s"


def create(server: ApiServer, api: str, kind: str, spec: Json, query: str = "") -> tuple[int, Json]:
    body = {"apiVersion": api, "kind": kind, "metadata": {"generateName": "first-"}, "spec": spec}
    return server.request("POST", f"{path_of(api, kind)}?fieldValidation=Strict{query}", body)


def verdicts(server: ApiServer, kind: str, spec: Json) -> list[bool]:
    """Whether the first release accepts the spec, and whether each of today's versions does."""
    codes = [create(server, api, kind, spec, "&dryRun=All")[0] for api in (FIRST, *TODAY)]
    assert set(codes) <= {201, 400, 422}
    return [code == 201 for code in codes]


def variants(schema: Json, value: Any) -> Iterator[Any]:
    """The value with one change each: a wrong type, a misspelt or missing field, a value at a bound."""
    yield "text" if schema.get("type") == "boolean" else True
    yield from schema.get("enum", ())
    yield from (
        schema[bound] + step for bound in ("minimum", "maximum") if bound in schema for step in (-1, 0, 1)
    )
    if "maxLength" in schema or "enum" in schema:
        yield from ("", "?", "a" * (schema.get("maxLength", 1) + 1))
    if "items" in schema:
        yield from ([one] for one in variants(schema["items"], value[0] if value else None))
    if "additionalProperties" in schema:
        yield {"kvcluster.dev/a": "1"}
        yield {f"k{n}": "1" for n in range(schema["maxProperties"] + 1)}
        yield from ({"k": one} for one in variants(schema["additionalProperties"], None))
    if "properties" in schema:
        value = value or {}
        yield {**value, "qouta": "1Gi"}
        for name, field in schema["properties"].items():
            yield from ({**value, name: one} for one in variants(field, value.get(name)))
            if name in schema.get("required", ()):
                yield {key: one for key, one in value.items() if key != name}


@pytest.mark.parametrize("every", [12, pytest.param(1, marks=pytest.mark.nightly)])
@pytest.mark.parametrize("kind", SCHEMAS)
def test_a_changed_field_gets_the_first_releases_verdict(server: ApiServer, kind: str, every: int) -> None:
    schema = copy.deepcopy(SCHEMAS[kind]["properties"]["spec"])
    schema["properties"].pop("version", None)  # it may be any tag of an image now
    specs = enumerate(variants(schema, VALID[kind]))
    found = [
        (verdicts(server, kind, spec), spec) for n, spec in specs if n % every == 0 or "qouta" in str(spec)
    ]
    print(len(found), "specs,", sum(not one[0] for one, _ in found), "refused")
    assert verdicts(server, kind, VALID[kind]) == [True] * 3
    assert [(one, spec) for one, spec in found if len(set(one)) > 1] == []


@pytest.mark.parametrize(
    ("spec", "is_valid"),
    [
        ({"tls": {"mode": "Disabled", **SECRETS}}, False),
        ({"tls": {"mode": "Disabled", "operatorSecretName": "c"}}, False),
        ({"tls": {"mode": "Disabled", "client": {"secretName": "a"}, "peer": {"secretName": "b"}}}, False),
        ({"tls": {"mode": "Disabled", "clientAuth": "None"}}, True),
        ({"tls": {"mode": "Secret"}}, False),
        ({"tls": {"mode": "Secret", "clientSecretName": "a"}}, False),
        ({"tls": {"peerSecretName": "b"}}, False),
        ({"config": {"heartbeatInterval": "200ms"}}, True),
        ({"config": {"heartbeatInterval": "201ms"}}, False),
        ({"config": {"heartbeatInterval": "1s", "electionTimeout": "4.9s"}}, False),
        ({"config": {"electionTimeout": "0.5s"}}, True),
        ({"config": {"quotaBytes": 1000000}}, True),
        ({"config": {"autoCompaction": {"mode": "Revision", "retention": "100"}}}, True),
        ({"config": {"autoCompaction": {"mode": "Periodic", "retention": "100"}}}, False),
        ({"repair": {"lostNodeTimeout": "5m"}}, True),
        ({"repair": {"lostNodeTimeout": "299s"}}, False),
        ({"image": {"pullSecrets": ["a", "a"]}}, False),
    ],
    ids=str,
)
def test_a_rule_of_the_first_release_holds(server: ApiServer, spec: Json, is_valid: bool) -> None:
    assert verdicts(server, "KVCluster", spec) == [is_valid] * 3


@pytest.mark.parametrize(
    ("before", "patch", "code"),
    [
        ({"tls": {"mode": "Secret", **SECRETS}}, {"tls": {"clientSecretName": "c"}}, 200),
        ({"tls": {"mode": "Disabled"}}, {"tls": None}, 200),
        ({}, {"tls": {"mode": "Disabled"}}, 200),
        ({"storage": {"size": "2Gi"}}, {"storage": {"size": 2 << 30}}, 200),
    ],
    ids=str,
)
def test_an_update_gets_the_first_releases_verdict(
    server: ApiServer, before: Json, patch: Json, code: int
) -> None:
    for api in (FIRST, *TODAY):
        path = f"{path_of(api)}/{create(server, api, 'KVCluster', before)[1]['metadata']['name']}"
        server.request("PATCH", f"{path}/status", {"status": {"clusterID": "c0ffee"}}, MERGE)
        found, answer = server.request("PATCH", path, {"spec": patch}, MERGE)
        server.request("DELETE", path)
        assert found == code, (api, answer)


def fields(schema: Json, path: str = "") -> Iterator[tuple[str, str | None]]:
    for name, field in schema.get("properties", {}).items():
        yield f"{path}.{name}", field.get("type")
        yield from fields(field.get("items", field), f"{path}.{name}")


@pytest.mark.parametrize("kind", SCHEMAS)
def test_no_field_of_the_first_release_is_gone(server: ApiServer, kind: str) -> None:
    crd = server.request("GET", f"{CRDS}/{kind.lower()}s.kvcluster.dev")[1]
    for version in crd["spec"]["versions"]:
        assert set(fields(SCHEMAS[kind])) <= set(fields(version["schema"]["openAPIV3Schema"]))
