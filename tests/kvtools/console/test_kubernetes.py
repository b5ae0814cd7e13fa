"""Objects that a real API server has stored are decoded into what it returns as JSON."""

from pathlib import Path

import pytest
from kvclient import Client
from kvtest.kubernetes_samples import SAMPLES, recorded
from kvtest.operator.apiserver import binaries_present, running_api_server
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S
from kvtools.console.kubernetes import decode

#: Objects that the API server creates by itself, by their folder in the store.
BUILT_IN = {
    "/registry/clusterroles/": "/apis/rbac.authorization.k8s.io/v1/clusterroles",
    "/registry/flowschemas/": "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas",
    "/registry/priorityclasses/": "/apis/scheduling.k8s.io/v1/priorityclasses",
}


def contains(whole: object, part: object) -> bool:
    if isinstance(part, dict):
        return all(contains(whole[name], each) for name, each in part.items())
    if isinstance(part, list):
        return all(contains(*pair) for pair in zip(whole, part, strict=True))
    return whole == part


def test_recorded_objects_are_decoded_into_what_was_posted() -> None:
    for key, value in recorded().items():
        decoded, posted = decode(value), SAMPLES[key][1]
        assert decoded["metadata"]["name"] == key.rpartition("/")[2]
        assert "stringData" in posted or contains(decoded, posted), decoded


@pytest.mark.nightly
@pytest.mark.skipif(
    not binaries_present(), reason="no kube-apiserver: `tests/tools/kube/kube build` makes one"
)
def test_stored_objects_are_decoded_as_the_api_server_shows_them(tmp_path: Path) -> None:
    with (
        ClusterProcesses(tmp_path) as cluster,
        running_api_server(cluster.endpoints) as api,
        Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as kv,
    ):
        shown = {}
        for key, (path, body) in SAMPLES.items():
            metadata = {"name": key.rpartition("/")[2], **body.get("metadata", {})}
            code, shown[key] = api.request("POST", path, body | {"metadata": metadata})
            assert code == 201, shown[key]
        for folder, path in BUILT_IN.items():
            for record in kv.get_prefix(folder)[:10]:
                shown[record.key] = api.request("GET", f"{path}/{record.key.removeprefix(folder)}")[1]

        assert len(shown) > len(SAMPLES)
        for key, expected in shown.items():
            # The API server derives the version from the store's revision, and writes null for an empty list.
            revision = int(expected["metadata"].pop("resourceVersion"))
            expected = {name: value for name, value in expected.items() if value is not None}
            assert decode(kv.get(key, revision=revision).value) == expected, key
