"""Lists of clients and policies as people write them."""

from typing import Any

import pytest
from kvoperator.clients.kube import CLUSTERS, NETWORK_POLICIES
from kvoperator.manifests.metadata import drift
from kvoperator.manifests.network import allow_list_policy
from kvoperator.model import names
from kvoperator.model.spec import parse_cluster_spec
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.world import NAME, NAMESPACE, World

Json = dict[str, Any]


def expression(operator: str, **rest: list[str]) -> Json:
    return {"matchExpressions": [{"key": "app", "operator": operator, **rest}]}


def deny(world: World, name: str) -> Json:
    metadata = {"name": name, "namespace": NAMESPACE}
    kind = {"apiVersion": NETWORK_POLICIES.api_version, "kind": NETWORK_POLICIES.kind}
    return world.kube.put(NETWORK_POLICIES, {**kind, "metadata": metadata, "spec": {"podSelector": {}}})


@pytest.mark.parametrize(
    ("selector", "is_valid"),
    [
        ({"matchLabels": {}}, True),
        ({"matchLabels": {"app": ""}, "matchExpressions": []}, True),
        (expression("Exists", values=[]), True),
        (expression("In", values=["a.b"]), True),
        (expression("In"), False),
        (expression("Exists", values=["a"]), False),
        (expression("NotIn", values=["a,b"]), False),
        ({"matchLabels": {"app": "shop-*"}}, False),
    ],
    ids=str,
)
@pytest.mark.outside
def test_a_selector_is_refused_at_once_or_stored_as_rendered(
    api_server: ApiServer, selector: Json, is_valid: bool
) -> None:
    entries = [{"podSelector": selector}, {"namespaceSelector": selector}]
    spec = {"networkPolicy": {"allowedClients": entries, "allowedScrapers": entries}}
    body = {"apiVersion": names.API_VERSION, "kind": "KVCluster", "metadata": {"name": "list"}, "spec": spec}
    path = "/apis/{}/namespaces/default/{}?dryRun=All"
    code, stored = api_server.request("POST", path.format(names.API_VERSION, "kvclusters"), body)
    assert code == (201 if is_valid else 422), stored
    if is_valid:
        wanted = allow_list_policy(
            "list", "default", "uid", parse_cluster_spec(stored["spec"]).allow_list, "a"
        )
        live = api_server.request("POST", path.format(wanted["apiVersion"], "networkpolicies"), wanted)[1]
        assert drift(wanted, live) is None


async def test_a_manifest_of_0_1_0_from_another_namespace_opens_nothing() -> None:
    world = World(0, spec={})
    own = deny(world, "deny")
    annotations = {names.ANNOTATION_IDENTITY: "live/1234"}
    cluster = world.kube.find(CLUSTERS, NAMESPACE, NAME)
    world.kube.update(CLUSTERS, cluster, lambda one: one["metadata"].update(annotations=annotations))
    await world.settle()
    assert list(world.kube.all(NETWORK_POLICIES, NAMESPACE)) == [own]


@pytest.mark.parametrize("is_enabled", [True, False])
async def test_the_users_policy_may_have_the_name_of_the_operators(is_enabled: bool) -> None:
    world = World(0, spec={"networkPolicy": {"enabled": is_enabled}})
    own = deny(world, names.headless_name(NAME))
    await world.settle()
    assert world.condition("PoliciesRespected")["reason"] == "NamespacePolicies"
    world.change_spec({"networkPolicy": {"enabled": True, "allowedClients": []}})
    await world.operator_pass()
    assert world.condition("Ready")["reason"] == "NameTaken"
    assert list(world.kube.all(NETWORK_POLICIES, NAMESPACE)) == [own]
