"""The fields for the client Service and for additions to pods, with a real API server."""

from typing import Any

import pytest
from kvoperator.clients.kube import SERVICES
from kvoperator.manifests.metadata import drift
from kvoperator.manifests.services import client_service
from kvoperator.model.spec import SpecError, parse_cluster_spec
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.world import NAMESPACE

CLUSTERS = "/apis/kvcluster.dev/v1beta1/namespaces/default/kvclusters?dryRun=All&fieldValidation=Strict"
VOLUMES = [{"name": "keys", "secret": {"secretName": "jwt"}}]


def submit(api_server: ApiServer, spec: dict[str, Any]) -> tuple[int, Any]:
    kind = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster"}
    return api_server.request("POST", CLUSTERS, {**kind, "metadata": {"name": "reach"}, "spec": spec})


def pod(**fields: Any) -> dict[str, Any]:
    return {"podTemplate": {"spec": fields}}


@pytest.mark.outside
def test_all_fields_are_accepted(api_server: ApiServer) -> None:
    service = {
        "type": "LoadBalancer",
        "annotations": {"example.com/internal": "true"},
        "extraNames": ["kv.example.com", "*.example.com", "10.0.0.1", "fd00::1"],
        "loadBalancerSourceRanges": ["10.0.0.0/8", "fd00::/64"],
    }
    extras = pod(
        env=[{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
        volumes=VOLUMES,
        volumeMounts=[{"name": "keys", "mountPath": "/etc/keys", "readOnly": True}],
        serviceAccountName="vault",
    )
    spec = {"service": service, "config": {"quotaCompaction": {"minRevisions": 5}}, **extras}
    code, answer = submit(api_server, spec)
    assert code == 201, answer
    assert parse_cluster_spec(answer["spec"]) == parse_cluster_spec(spec)


@pytest.mark.parametrize(
    ("spec", "field"),
    [
        ({"service": {"type": "ExternalName"}}, "service.type"),
        ({"service": {"loadBalancerSourceRanges": ["10.0.0.0/8"]}}, "loadBalancerSourceRanges"),
        ({"service": {"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/33"]}}, "SourceRanges"),
        ({"service": {"annotations": {"kvcluster.dev/a": "b"}}}, "service.annotations"),
        ({"config": {"quotaCompaction": {"minRevisions": -1}}}, "quotaCompaction.minRevisions"),
        (pod(env=[{"name": "POD_NAME", "value": "a"}]), "env[0].name"),
        (pod(env=[{"name": "ETCD_FORCE_NEW_CLUSTER", "value": "true"}]), "env[0].name"),
        (pod(volumes=[{"name": "data", "emptyDir": {}}]), "volumes[0].name"),
        (pod(volumeMounts=[{"name": "data", "mountPath": "/a"}]), "volumeMounts"),
        (pod(volumes=VOLUMES, volumeMounts=[{"name": "keys", "mountPath": "/var/lib/kvnode"}]), "mountPath"),
    ],
)
@pytest.mark.outside
def test_the_api_server_and_the_operator_name_a_wrong_field(
    api_server: ApiServer, spec: dict[str, Any], field: str
) -> None:
    code, answer = submit(api_server, spec)
    assert code == 422, answer
    assert field in answer["message"]
    with pytest.raises(SpecError) as refused:
        parse_cluster_spec(spec)
    assert field in str(refused.value)


@pytest.mark.parametrize("name", ["kv.example.com:2379", "https://kv", "a b", "10.0.0.300", ""])
@pytest.mark.outside
def test_a_name_that_no_certificate_can_have_is_refused(api_server: ApiServer, name: str) -> None:
    code, answer = submit(api_server, {"service": {"extraNames": [name]}})
    assert code == 422, answer
    assert "service.extraNames" in answer["message"]


@pytest.mark.outside
def test_the_node_port_and_the_annotations_of_others_survive_changes(api_server: ApiServer) -> None:
    """With other operators, the port has changed at each update, which broke load balancers."""
    path = "/api/v1/namespaces/default/services/reach"

    def apply(**service: Any) -> Any:
        spec = parse_cluster_spec({"service": service, "networkPolicy": {"allowedClients": []}})
        wanted = client_service("reach", "default", "uid", spec)
        code, live = api_server.request(
            "PATCH", f"{path}?fieldManager=kvoperator&force=true", wanted, "application/apply-patch+yaml"
        )
        assert code in (200, 201), live
        assert drift(wanted, live) is None
        return live

    ports = apply(type="NodePort", annotations={"old": "1"})["spec"]["ports"]
    assert ports[0]["nodePort"]
    cloud = {"metadata": {"annotations": {"cloud": "id"}}}
    assert api_server.request("PATCH", path, cloud, "application/merge-patch+json")[0] == 200
    live = apply(type="LoadBalancer", annotations={"new": "1"}, loadBalancerSourceRanges=["10.0.0.0/8"])
    assert live["spec"]["ports"] == ports
    assert live["metadata"]["annotations"].keys() & {"old", "new", "cloud"} == {"new", "cloud"}
    assert "nodePort" not in apply()["spec"]["ports"][0]


async def test_an_old_service_gets_the_default_protocol_too() -> None:
    def protocols() -> list[str | None]:
        return [one["spec"]["ports"][0].get("appProtocol") for one in world.kube.all(SERVICES, NAMESPACE)]

    world = await settled()
    assert protocols() == ["tcp", "tcp"]
    for service in list(world.kube.all(SERVICES, NAMESPACE)):
        world.kube.update(SERVICES, service, lambda one: one["spec"]["ports"][0].pop("appProtocol"))
    await turns(world, 15)
    assert protocols() == ["tcp", "tcp"]
    world.change_spec({"service": {"appProtocol": "grpc"}})
    await turns(world, 15)
    assert protocols() == ["grpc", "grpc"]
