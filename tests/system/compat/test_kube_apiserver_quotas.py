"""A kube-apiserver on a store with one quota for each kind of resource."""

import base64
import json
from pathlib import Path

import pytest
from kvtest.commands import call_kvctl
from kvtest.operator.apiserver import binaries_present, running_api_server
from kvtest.operator.kube_client import Connection
from kvtest.processes import ClusterProcesses

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
SECRETS = "/api/v1/namespaces/default/secrets"
MERGE = "application/merge-patch+json"

pytestmark = [
    pytest.mark.skipif(
        not binaries_present(), reason="no kube-apiserver: `tests/tools/kube/kube build` makes one"
    ),
    pytest.mark.timeout(240),
]


def test_a_full_kind_tells_why_and_its_objects_with_finalizers_can_be_deleted(tmp_path: Path) -> None:
    with (
        ClusterProcesses(tmp_path) as store,
        running_api_server(store.endpoints) as api,
        Connection(api) as client,
    ):

        def limit(prefix: str, size: str) -> None:
            assert call_kvctl(store.endpoints, "quota", "set", prefix, "--max-bytes", size).code == 0

        def create(number: int) -> tuple[int, dict]:
            metadata = {"name": f"junk-{number}", "finalizers": ["example.com/keep"]}
            return client.request("POST", CONFIG_MAPS, {"metadata": metadata, "data": {"a": "x" * 100_000}})

        limit("/registry/*/", "1MB")
        assert [create(number)[0] for number in range(9)] == [201] * 9
        code, refusal = create(9)
        assert code == 500
        assert 'quota exceeded: prefix "/registry/configmaps/"' in refusal["message"]
        assert "its limit is 1000000" in refusal["message"]
        assert client.request("POST", SECRETS, {"metadata": {"name": "other-kind"}})[0] == 201

        limit("/registry/configmaps/", "1")  # far beyond the margin that all updates have
        for number in range(9):
            path = f"{CONFIG_MAPS}/junk-{number}"
            assert client.request("PATCH", path, {"data": {"b": "more"}}, content_type=MERGE)[0] == 500
            policy = ("Background", "Foreground", "Orphan")[number % 3]
            assert client.request("DELETE", path, {"propagationPolicy": policy})[0] == 200
            for metadata in ({"annotations": {"cleanup": "done"}}, {"finalizers": None}):
                assert client.request("PATCH", path, {"metadata": metadata}, content_type=MERGE)[0] == 200
            assert client.get(path)[0] == 404
        limit("/registry/configmaps/", "1MB")
        assert create(9)[0] == 201


@pytest.mark.nightly
def test_an_encrypted_object_stops_growing_and_can_still_be_deleted(tmp_path: Path) -> None:
    provider = {"aescbc": {"keys": [{"name": "test", "secret": base64.b64encode(bytes(32)).decode()}]}}
    config = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
    file = tmp_path / "encryption.json"
    file.write_text(
        json.dumps(config | {"resources": [{"resources": ["configmaps"], "providers": [provider]}]})
    )
    with (
        ClusterProcesses(tmp_path) as store,
        running_api_server(store.endpoints, [f"--encryption-provider-config={file}"]) as api,
    ):
        path, limit = f"{CONFIG_MAPS}/junk", ("quota", "set", "/registry/configmaps/default/")

        def patch(**fields: object) -> int:
            return api.request("PATCH", path, fields, MERGE)[0]

        metadata = {"name": "junk", "finalizers": ["example.com/keep"]}
        assert api.request("POST", CONFIG_MAPS, {"metadata": metadata})[0] == 201
        assert call_kvctl(store.endpoints, *limit, "--max-bytes", "1").code == 0
        codes = [patch(data={"a": "x" * size}) for size in range(200, 10_000, 200)]
        assert (codes[0], codes[-1]) == (200, 500)
        assert call_kvctl(store.endpoints, *limit, "--max-bytes-per-second", "1").code == 0
        assert patch(data={"b": "uses up the rate"}) == 200
        assert api.request("DELETE", path, {"propagationPolicy": "Foreground"})[0] == 200
        assert patch(metadata={"finalizers": None}) == 200
        assert api.request("GET", path)[0] == 404
