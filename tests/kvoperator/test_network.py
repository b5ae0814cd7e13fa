"""Who can connect to the members, judged as a network plugin does: by the sum of all policies."""

from collections.abc import Iterable
from typing import Any

import pytest
from kvoperator.clients.kube import CLUSTERS, EVENTS, NETWORK_POLICIES, PODS
from kvoperator.clients.member import MemberReport
from kvoperator.manifests.metadata import drift
from kvoperator.manifests.network import allow_list_policy
from kvoperator.model import names
from kvoperator.model.network import member_labels, policies_for
from kvoperator.model.spec import parse_cluster_spec
from kvtest.operator import advice, released
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.mistakes import turns
from kvtest.operator.world import NAME, NAMESPACE, FakeMembers, World

Json = dict[str, Any]

SOURCES = {
    "member": (NAMESPACE, names.selector_labels(NAME)),
    "job": (NAMESPACE, {"app.kubernetes.io/name": "kvcluster-snapshot"}),
    "shop": (NAMESPACE, {"app": "shop"}),
    "neighbour": (NAMESPACE, names.selector_labels("other")),
    "operator": ("kvcluster-system", {"app.kubernetes.io/name": "kvoperator"}),
    "other operator": ("elsewhere", {"app.kubernetes.io/name": "kvoperator"}),
    "prometheus": ("monitoring", {}),
}
ALL = set(SOURCES)
OPEN = {2379: ALL, 2380: {"member"}, 2381: ALL}
CLOSED: dict[int, set[str]] = {2379: set(), 2380: set(), 2381: set()}
SHOP = {"podSelector": {"matchLabels": {"app": "shop"}}}
MONITORING = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
MEMBERS = {"podSelector": {"matchLabels": {names.LABEL_CLUSTER: NAME}}}


def policy(name: str = "deny", **spec: Any) -> Json:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"podSelector": {}, "policyTypes": ["Ingress"], **spec},
    }


def matches(peer: Json, namespace: str, labels: dict[str, str]) -> bool:
    own = {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}
    return (
        "ipBlock" not in peer  # no pod has such an address
        and peer.get("namespaceSelector", own)["matchLabels"] == {"kubernetes.io/metadata.name": namespace}
        and peer.get("podSelector", {}).get("matchLabels", {}).items() <= labels.items()
    )


def reach(world: World, ports: Iterable[int] = OPEN) -> dict[int, set[str]]:
    """Who can connect to each port of a member."""
    specs = [one["spec"] for one in world.kube.all(NETWORK_POLICIES, NAMESPACE)]
    specs = [one for one in specs if "Ingress" in one["policyTypes"] and matches(one, *SOURCES["member"])]
    rules = [rule for one in specs for rule in one.get("ingress", ())] if specs else [{}]
    return {
        port: {
            name
            for name, source in SOURCES.items()
            for rule in rules
            if not rule.get("from") or any(matches(peer, *source) for peer in rule["from"])
            if not rule.get("ports")
            or any(
                p["protocol"] == "TCP" and p["port"] <= port <= p.get("endPort", p["port"])
                for p in rule["ports"]
            )
        }
        for port in ports
    }


async def run(world: World, *, always: dict[int, set[str]] | None = None) -> None:
    for _ in range(40):
        world.now_s += 1
        world.run_controllers()
        await world.operator_pass()
        assert always in (None, reach(world))
    await world.settle()


def the_cluster(world: World) -> Json:
    (cluster,) = world.kube.all(CLUSTERS, NAMESPACE)
    return cluster


def reason(world: World) -> str:
    return world.condition("PoliciesRespected")["reason"]


def warnings(world: World) -> list[str]:
    return [one["message"] for one in world.kube.all(EVENTS, NAMESPACE) if one["type"] == "Warning"]


def restore(world: World, *, keeps_policy: bool) -> None:
    """Replace the KVCluster as a backup does: without status, and with objects that have no owner."""
    old = the_cluster(world)
    world.kube.remove(CLUSTERS, old)
    own = world.kube.find(NETWORK_POLICIES, NAMESPACE, names.headless_name(NAME))
    if own is not None and keeps_policy:
        world.kube.update(NETWORK_POLICIES, own, lambda one: one["metadata"].pop("ownerReferences"))
    for _ in range(3):
        world.run_controllers()
    metadata = {key: old["metadata"][key] for key in ("name", "namespace", "annotations")}
    world.kube.put(
        CLUSTERS, {**{key: old[key] for key in ("apiVersion", "kind", "spec")}, "metadata": metadata}
    )
    world.restart_operator()


@pytest.mark.costly
async def test_a_new_cluster_follows_the_namespaces_policies_as_they_come_and_go() -> None:
    world = World(0, spec={})
    world.kube.put(NETWORK_POLICIES, policy("of-the-shop", **SHOP))
    await run(world)
    assert (reach(world), reason(world)) == (OPEN, "NoPolicies")
    deny = world.kube.put(NETWORK_POLICIES, policy())
    await run(world)
    assert (reach(world), reason(world)) == (CLOSED, "NamespacePolicies")
    world.kube.remove(NETWORK_POLICIES, deny)
    await run(world)
    assert (reach(world), warnings(world)) == (OPEN, [])


async def test_a_new_cluster_never_opens_a_closed_namespace_and_says_what_to_allow() -> None:
    world = World(0, spec={})
    world.kube.put(NETWORK_POLICIES, policy(policyTypes=["Ingress", "Egress"]))
    await world.operator_pass()
    assert "NetworkPolicy deny may block connections" in world.condition("Ready")["message"]
    message = world.condition("PoliciesRespected")["message"]
    for word in ("allowedClients", "2379", "2380", "kvoperator in namespace kvcluster-system", "DNS", "S3"):
        assert word in message
    await run(world, always=CLOSED)
    assert world.condition("PoliciesRespected")["message"] == "clients need a rule in NetworkPolicy deny"
    restore(world, keeps_policy=False)
    await run(world, always=CLOSED)
    world.kube.update(CLUSTERS, the_cluster(world), lambda one: one["metadata"].update(annotations={}))
    await run(world, always=CLOSED)


@pytest.mark.parametrize("is_founded", [True, False])
async def test_the_advice_lets_the_operator_into_a_closed_namespace(monkeypatch, is_founded: bool) -> None:
    original = FakeMembers.observe

    async def observe(self: FakeMembers, endpoints: dict, *_: object) -> MemberReport:
        return await original(self, endpoints if "operator" in reach(world)[2379] else {})

    monkeypatch.setattr(FakeMembers, "observe", observe)
    world = World(0, replicas=1, spec={})
    if is_founded:
        await world.settle()
    world.kube.put(NETWORK_POLICIES, policy())
    await advice.follow_to_outcome(world, *await advice.await_advice(world, "Unreachable"))
    assert reach(world) == {2379: {"member", "job", "operator"}, 2380: {"member"}, 2381: set()}


@pytest.mark.parametrize("is_denied", [True, False])
@pytest.mark.costly
async def test_a_list_lets_in_its_entries_and_what_the_cluster_needs(is_denied: bool) -> None:
    world = World(0, spec={"networkPolicy": {"allowedClients": [], "allowedScrapers": []}})
    if is_denied:
        world.kube.put(NETWORK_POLICIES, policy())
    await world.settle()
    needed = {"member", "job", "operator"}
    assert reach(world) == {2379: needed, 2380: {"member"}, 2381: set()}
    # Istio's tunnel leads to the peer port too, so it is closed to clients.
    assert reach(world, [15008]) == {15008: {"member", "operator", "job"}}
    pods = [one["metadata"]["uid"] for one in world.kube.all(PODS, NAMESPACE)]
    world.change_spec({"networkPolicy": {"allowedClients": [SHOP], "allowedScrapers": [MONITORING]}})
    await run(world)
    assert reach(world) == {2379: needed | {"shop"}, 2380: {"member"}, 2381: {"prometheus"}}
    assert [one["metadata"]["uid"] for one in world.kube.all(PODS, NAMESPACE)] == pods


def without_peer_tls() -> World:
    """Only until members have certificates do the policies matter. The pause keeps it that way."""
    world = released.load("ef515926-created-by-0.1.0")
    world.change_spec({"paused": True})
    return world


async def test_a_policy_that_opens_the_peer_port_is_named() -> None:
    world = without_peer_tls()
    world.kube.put(NETWORK_POLICIES, policy("members", ingress=[{"from": [MEMBERS]}]))
    await turns(world, 3)
    assert world.condition("PeersProtected")["status"] == "True"
    world.kube.put(NETWORK_POLICIES, policy("shop", ingress=[{"from": [SHOP]}]))
    await turns(world, 3)
    assert world.condition("PeersProtected")["status"] == "False"
    assert world.condition("PeersProtected")["message"].endswith("by NetworkPolicy shop")


@pytest.mark.parametrize(
    ("key", "operator", "values", "selects"),
    [
        ("team", "In", ["a", "b"], True),
        ("team", "NotIn", ["a"], False),
        ("app", "NotIn", ["shop"], True),
        ("app", "Exists", None, False),
        ("app", "DoesNotExist", None, True),
        (names.LABEL_ROLE, "In", ["learner"], True),
        ("statefulset.kubernetes.io/pod-name", "In", [f"{NAME}-2"], True),
    ],
)
def test_a_policy_counts_if_it_selects_any_member(
    key: str, operator: str, values: list[str] | None, selects: bool
) -> None:
    one = policy(podSelector={"matchExpressions": [{"key": key, "operator": operator, "values": values}]})
    assert bool(policies_for(NAME, member_labels(NAME, 3, {"team": "a"}), [one])) is selects


@pytest.mark.parametrize(
    ("port", "opens"),
    [
        ({"port": 2379}, False),
        ({"port": 2379, "endPort": 2381}, True),
        ({"port": "peer"}, True),
        ({"port": "client"}, False),
        ({"protocol": "TCP"}, True),
        ({"protocol": "UDP"}, False),
    ],
)
def test_the_peer_port_is_recognized_in_every_form(port: Json, opens: bool) -> None:
    (found,) = policies_for(NAME, [{}], [policy(ingress=[{"ports": [port]}])])
    assert found.opens_peer_port is opens


@pytest.mark.outside
def test_the_api_server_takes_a_list_and_its_policy_unchanged(api_server: ApiServer) -> None:
    expression = {"matchExpressions": [{"key": "app", "operator": "Exists"}]}
    clients = [
        {"podSelector": {}},
        {"podSelector": expression, "namespaceSelector": {}},
        {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}},
    ]
    spec = {"networkPolicy": {"allowedClients": clients, "allowedScrapers": [MONITORING]}}
    body = {"apiVersion": names.API_VERSION, "kind": "KVCluster", "metadata": {"name": "list"}, "spec": spec}
    path = "/apis/{}/namespaces/default/{}?dryRun=All&fieldValidation=Strict"
    code, stored = api_server.request("POST", path.format(names.API_VERSION, "kvclusters"), body)
    assert code == 201, stored
    allowed = parse_cluster_spec(stored["spec"]).allow_list
    assert allowed is not None
    assert list(allowed.clients) == clients
    wanted = allow_list_policy("list", "default", "uid", allowed, "system")
    code, live = api_server.request("POST", path.format(wanted["apiVersion"], "networkpolicies"), wanted)
    assert code == 201, live
    assert drift(wanted, live) is None


async def test_no_policy_protects_the_peers_in_an_ambient_mesh() -> None:
    world, mesh = without_peer_tls(), {"ambient.istio.io/redirection": "enabled"}
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        world.kube.update(PODS, pod, lambda one: one["metadata"]["annotations"].update(mesh))
    await turns(world, 3)
    assert world.condition("PeersProtected")["reason"] == "Open"
