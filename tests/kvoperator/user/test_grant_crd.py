"""The API server and the operator agree on which grants are valid. An invalid spec would end no access."""

from typing import Any

import pytest
from kvoperator.model.spec import SpecError, parse_cluster_spec
from kvtest.operator.apiserver import ApiServer

pytestmark = pytest.mark.outside

CLUSTERS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters?dryRun=All"


@pytest.mark.parametrize(
    ("spec", "is_valid"),
    [
        ({"grants": [{"namespace": f"{number:063}"} for number in range(128)]}, True),
        (
            {
                "grants": [
                    {"namespaceSelector": {}, "prefix": "/a/{namespace}/", "quota": {"maxBytes": "1Gi"}}
                ]
            },
            True,
        ),
        ({"grants": [], "auth": None}, True),
        ({"grants": [{"namespace": "a"}], "auth": None}, False),
        ({"grants": [{}]}, False),
        ({"grants": [{"namespace": "a"}, {"namespace": "a"}]}, False),
        ({"grants": [{"namespace": "a", "namespaceSelector": {}}]}, False),
        ({"grants": [{"namespaceSelector": {}, "prefix": "/all/"}]}, False),
        ({"grants": [{"namespace": "a", "prefix": "/a"}]}, False),
        ({"grants": [{"namespace": "a", "prefix": "/*/"}]}, False),
        ({"grants": [{"namespace": "a", "prefix": "/{name}/"}]}, False),
        ({"grants": [{"namespace": "a", "quota": {"maxBytes": "0"}}]}, False),
    ],
)
def test_both_refuse_the_same_grants(api_server: ApiServer, spec: dict[str, Any], is_valid: bool) -> None:
    spec = {"auth": {"managed": True}, **spec}
    body = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster", "metadata": {"name": "granting"}}
    code, answer = api_server.request("POST", CLUSTERS, body | {"spec": spec})
    assert code == (201 if is_valid else 422), answer
    if is_valid:
        assert len(parse_cluster_spec(answer["spec"]).grants) == len(spec["grants"])
    else:
        assert "spec.grants" in answer["message"]
        with pytest.raises(SpecError, match="grants"):
            parse_cluster_spec(spec)
