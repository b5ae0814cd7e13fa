"""A tls section without Secrets: the first release read it as off."""

import pytest
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.specs import settled_spec

pytestmark = pytest.mark.outside

PATH = "/apis/kvcluster.dev/{}/namespaces/default/kvclusters"
MERGE = "application/merge-patch+json"


@pytest.mark.parametrize("tls", [{}, {"clientAuth": "None"}], ids=str)
def test_it_means_off_in_v1alpha1_and_is_refused_in_v1beta1(
    api_server: ApiServer, tls: dict[str, str]
) -> None:
    def create(version: str):
        body = {"apiVersion": f"kvcluster.dev/{version}", "kind": "KVCluster", "spec": {"tls": tls}}
        return api_server.request("POST", PATH.format(version), {**body, "metadata": {"generateName": "a-"}})

    code, answer = create("v1beta1")
    assert code == 422
    assert "For a cluster without TLS, remove the section" in answer["message"]

    code, stored = create("v1alpha1")
    assert code == 201, stored
    assert not settled_spec(stored["spec"]).has_tls
    # The operator writes with v1beta1.
    path = f"{PATH.format('v1beta1')}/{stored['metadata']['name']}"
    codes = [
        api_server.request("PATCH", f"{path}/status", {"status": {"observedGeneration": 1}}, MERGE)[0],
        api_server.request("PATCH", path, {"metadata": {"annotations": {"a": "b"}}}, MERGE)[0],
    ]
    api_server.request("DELETE", path)
    assert codes == [200, 200]
