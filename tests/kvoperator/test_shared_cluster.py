"""A company's Kubernetes, on a real API server: its roles, admission policies and Services."""

import contextlib
import itertools
import json
import re
from collections.abc import AsyncIterator, Iterator, Mapping
from copy import deepcopy
from pathlib import Path
from typing import Any

import pytest
import yaml
from kvoperator.clients.kube import (
    CLAIMS,
    DISRUPTION_BUDGETS,
    JOBS,
    NETWORK_POLICIES,
    PODS,
    SECRETS,
    SERVICE_ACCOUNTS,
    SERVICES,
    STATEFUL_SETS,
    Manifest,
    resource_of,
)
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.manifests.metadata import drift
from kvoperator.manifests.services import client_service
from kvoperator.model.snapshot import parse_snapshot_spec
from kvoperator.snapshot.job import snapshot_job
from kvtest.helm import CHARTS, needs_helm, template
from kvtest.operator.apiserver import ApiServer, running_controllers
from kvtest.operator.archiver import BACKUP
from kvtest.operator.follower import FOLLOW
from kvtest.operator.mistakes import pod_uids, turns
from kvtest.operator.server_world import CONTROLLERS, ServerWorld
from kvtest.operator.specs import settled_spec
from kvtest.operator.world import NAME, NAMESPACE, World
from kvtest.waiting import until, wait_until

pytestmark = pytest.mark.outside

POLICIES = yaml.safe_load(Path(__file__).with_name("policies.yaml").read_text())
ADMISSION = "/apis/admissionregistration.k8s.io/v1"
RBAC = "/apis/rbac.authorization.k8s.io/v1"
TYPES = (
    PODS,
    SERVICES,
    SERVICE_ACCOUNTS,
    SECRETS,
    CLAIMS,
    STATEFUL_SETS,
    JOBS,
    DISRUPTION_BUDGETS,
    NETWORK_POLICIES,
)
KINDS = [one.plural for one in TYPES]
COMMON = {"labels": {"team": "shop"}, "annotations": {"example.com/owner": "ann"}}
DIGEST = "@sha256:" + "0" * 64
AGENT = f"registry.example.com/operator:1{DIGEST}"
RESOURCES = {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "2Gi"}
COMPLIANT = {
    "commonMetadata": COMMON,
    "image": {"repository": "registry.example.com/node", "pullPolicy": "Always"},
    "version": f"0.10.0{DIGEST}",
    "imagePullSecrets": [{"name": "pull"}],
    "resources": {"requests": RESOURCES, "limits": RESOURCES},
    "storage": {"size": "1Gi", "storageClassName": "fast"},
    "podTemplate": {"spec": {"priorityClassName": "system-cluster-critical"}},
    "agents": {
        "priorityClassName": "system-cluster-critical",
        "serviceAccountName": "agents",
        "livenessProbe": {"exec": {"command": ["sleep", "0"]}, "periodSeconds": 60},
        "readinessProbe": {"exec": {"command": ["sleep", "0"]}},
    },
    "service": {"type": "LoadBalancer", "loadBalancerClass": "example.com/internal"},
    "tls": {"managed": True},
    "auth": {"managed": True},
}


@pytest.fixture
async def client(api_server: ApiServer, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KubeClient]:
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    client = KubeClient(await log_in())
    yield client
    await client.close()


def make_namespace(server: ApiServer, name: str, **labels: str) -> None:
    server.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})


@contextlib.contextmanager
def enforced(server: ApiServer, namespace: str, policies: Mapping[str, Mapping[str, str]]) -> Iterator[None]:
    """Each policy also refuses a ConfigMap of its own name, which shows when it is in force."""

    def refusals() -> set[bool]:
        path = f"/api/v1/namespaces/{namespace}/configmaps?dryRun=All"
        return {server.request("POST", path, {"metadata": {"name": one}})[0] == 422 for one in policies}

    paths = []
    for kind, rules in policies.items():
        name, resources = f"{namespace}-{kind}", [*(KINDS if kind == "everything" else [kind]), "configmaps"]
        rule = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"]}
        checks = [
            {"message": title, "expression": f"request.kind.kind == 'ConfigMap' || ({expression})"}
            for title, expression in rules.items()
        ]
        checks.append({"expression": f"request.kind.kind != 'ConfigMap' || request.name != '{kind}'"})
        containers = "object.spec.containers + object.spec.?initContainers.orValue([])"
        policy = {
            "matchConstraints": {
                "resourceRules": [{**rule, "resources": resources}],
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
            },
            "variables": [{"name": "containers", "expression": containers}],
            "validations": checks,
        }
        binding = {"policyName": name, "validationActions": ["Deny"]}
        for plural, spec in (("policies", policy), ("policybindings", binding)):
            path = f"{ADMISSION}/validatingadmission{plural}"
            code, answer = server.request("POST", path, {"metadata": {"name": name}, "spec": spec})
            assert code == 201, answer
            paths.append(f"{path}/{name}")
    try:
        wait_until(lambda: refusals() == {True}, what="the policies are in force")
        yield
    finally:
        for path in paths:
            server.request("DELETE", path)
        wait_until(lambda: refusals() == {False}, what="the policies are lifted")


def with_its_pods(obj: Manifest) -> Iterator[Manifest]:
    """The object, and those that Kubernetes' controllers make from its templates."""
    yield obj
    spec, name = obj.get("spec", {}), {"name": obj["metadata"]["name"]}
    claims = list(spec.get("volumeClaimTemplates", ()))
    if pod := deepcopy(spec.get("template")):
        volumes = pod["spec"].setdefault("volumes", [])
        volumes += ({"name": one["metadata"]["name"], "emptyDir": {}} for one in claims)
        claims += (one["ephemeral"]["volumeClaimTemplate"] for one in volumes if "ephemeral" in one)
        yield {"apiVersion": "v1", "kind": "Pod", "metadata": pod["metadata"] | name, "spec": pod["spec"]}
    for claim in claims:
        yield {**claim, "apiVersion": "v1", "kind": CLAIMS.kind, "metadata": claim.get("metadata", {}) | name}


async def objects_of(spec: dict[str, Any]) -> list[Manifest]:
    """What the operator makes for a simulated cluster, and for a snapshot of it. Each pod template once."""
    world, found = World(3, spec=spec), {}
    world.agent_image = AGENT
    world.restart_operator()
    for _ in range(200):
        await turns(world, 1)
        for resource in TYPES[1:]:
            for obj in world.kube.all(resource, NAMESPACE):
                inits = obj.get("spec", {}).get("template", {}).get("spec", {}).get("initContainers", ())
                found[resource, obj["metadata"]["name"], len(inits)] = deepcopy(obj)
        if world.is_settled():
            break
    assert world.is_settled(), world.describe()
    job = snapshot_job(
        name="nightly",
        namespace=NAMESPACE,
        uid="1",
        snapshot=parse_snapshot_spec({"clusterRef": {"name": "demo"}, "target": BACKUP["target"]}),
        cluster=settled_spec(spec, "demo"),
        cluster_id=1,
        image=AGENT,
    )
    return [each for obj in (*found.values(), job) for each in with_its_pods(obj)]


def refusal(server: ApiServer, namespace: str, obj: Manifest) -> str:
    metadata = {key: obj["metadata"].get(key) for key in ("name", "labels", "annotations")}
    path = resource_of(obj).path(namespace) + "?dryRun=All"
    code, answer = server.request("POST", path, {**obj, "metadata": metadata, "status": None})
    return "" if code == 201 else f"{obj['kind']} {metadata['name']}: {answer['message']}"


async def test_a_cluster_with_all_features_passes_the_common_policies(api_server: ApiServer) -> None:
    backup = {**BACKUP, "autoRestore": True, "proof": {"storageClassName": "fast"}}
    objects = await objects_of({**COMPLIANT, "readers": 1, "backup": backup})
    objects += await objects_of({**COMPLIANT, "replicas": 1, "auth": {}, "follow": FOLLOW})
    pods = {one["metadata"]["name"] for one in objects if one["kind"] == "Pod"}
    assert pods == {"demo", "demo-reader", "demo-archiver", "demo-follower", "demo-survey", "kvs-nightly"}
    assert {resource_of(one).plural for one in objects} == set(KINDS)
    make_namespace(api_server, "strict", **{"pod-security.kubernetes.io/enforce": "restricted"})
    with enforced(api_server, "strict", POLICIES):
        assert [found for one in objects if (found := refusal(api_server, "strict", one))] == []
        plain = await objects_of({"replicas": 1})
        assert all(refusal(api_server, "strict", one) for one in plain), "the policies refuse something"


@pytest.mark.nightly
async def test_a_policy_that_requires_the_label_team(api_server: ApiServer, client: KubeClient) -> None:
    def teams() -> set[str | None]:
        objects = [one for kind in TYPES for one in world.kube.all(kind, NAMESPACE)]
        labels = (one["metadata"].get("labels") or {} for one in objects)
        return {one.get("team") for one in labels if one.get("kvcluster.dev/cluster") == NAME}

    async def reaches(team: str | None) -> bool:
        await turns(world, 1)
        return world.is_settled() and teams() == {team}

    async def is_refused() -> bool:
        await turns(world, 1)
        return "team label" in world.condition("Ready").get("message", "")

    make_namespace(api_server, NAMESPACE)
    policy = {"everything": {"team label": POLICIES["everything"]["team label"]}}
    with running_controllers(api_server, CONTROLLERS):
        world = ServerWorld(api_server, client, 1, replicas=1)
        try:
            with enforced(api_server, NAMESPACE, policy):
                await until(is_refused, what="the status names the policy")
                world.change_spec({"commonMetadata": {"labels": {"team": "shop"}}})
                await until(lambda: reaches("shop"), what="the cluster is founded")
                pods = pod_uids(world)
                world.change_spec({"commonMetadata": {"labels": {"team": "mail"}}})
                await until(lambda: reaches("mail"), what="all objects have the new label")
                assert pod_uids(world) == pods
                world.set_replicas(3)
                await until(lambda: reaches("mail"), what="new pods and claims have it too")
            pods = pod_uids(world)
            world.change_spec({"commonMetadata": None})
            await until(lambda: reaches(None), what="no object has the label")
            assert pod_uids(world) == pods
            assert len(list(world.kube.all(PODS, NAMESPACE))) == 3
        finally:
            await world.close()


async def test_the_service_goes_through_all_types(api_server: ApiServer, client: KubeClient) -> None:
    """The API server fills in fields, and refuses those of another type unless it may drop them."""

    async def applied(**service: object) -> Manifest:
        wanted = client_service("demo", "types", "1", settled_spec({"service": service}))
        del wanted["metadata"]["ownerReferences"]
        live = await client.apply(wanted)
        assert drift(wanted, live) is None
        # Wait for the server's cache. If that lags, the next patch runs twice, and finds its own port taken.
        cached = f"{SERVICES.path('types', 'demo')}?resourceVersion={live['metadata']['resourceVersion']}"
        assert api_server.request("GET", cached)[0] == 200
        spec: Manifest = live["spec"]
        return spec

    make_namespace(api_server, "types")
    first = await applied()
    assert first["ports"][0]["appProtocol"] == "tcp"
    balanced = {"type": "LoadBalancer", "loadBalancerClass": "example.com/a", "sessionAffinity": "ClientIP"}
    services = [
        {},
        # Kubernetes gives the lowest ports to other Services only if it has no others.
        {"type": "NodePort", "nodePort": 30079, "internalTrafficPolicy": "Local", "labels": {"a": "b"}},
        {**balanced, "externalTrafficPolicy": "Local", "trafficDistribution": "PreferClose"},
        {**balanced, "allocateLoadBalancerNodePorts": False, "appProtocol": "grpc"},
    ]
    for service in itertools.chain(*itertools.permutations(services, 2)):
        spec = await applied(**service)
        assert spec["clusterIP"] == first["clusterIP"]
        assert spec["sessionAffinity"] == service.get("sessionAffinity", "None")
        assert spec["ports"][0].get("nodePort") == service.get("nodePort", spec["ports"][0].get("nodePort"))
    await applied()
    # The webhook of AWS adds a class to each new load balancer.
    chosen = {"spec": {"type": "LoadBalancer", "loadBalancerClass": "service.k8s.aws/nlb"}}
    api_server.request("PATCH", SERVICES.path("types", "demo"), chosen, "application/merge-patch+json")
    assert (await applied(type="LoadBalancer"))["loadBalancerClass"] == "service.k8s.aws/nlb"
    assert "loadBalancerClass" not in await applied()


def may(server: ApiServer, user: str, verb: str, resource: str, group: str, namespace: str = "team") -> bool:
    plural, _, sub = resource.partition("/")
    attributes = {"verb": verb, "group": group, "resource": plural, "subresource": sub}
    review = {"spec": {"user": user, "resourceAttributes": {**attributes, "namespace": namespace}}}
    _, answer = server.request("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
    return bool(answer["status"]["allowed"])


@needs_helm
def test_the_roles_view_edit_and_admin(api_server: ApiServer) -> None:
    def rights(user: str, resource: str, namespace: str = "team") -> set[str]:
        verbs = ("get", "list", "create", "patch", "delete")
        return {verb for verb in verbs if may(api_server, user, verb, resource, "kvcluster.dev", namespace)}

    objects = template(CHARTS / "kvcluster", {"crds": {"install": False}}, release="shared")
    roles = {one["metadata"]["name"]: one for one in objects if one["kind"] == "ClusterRole"}
    operators = roles.pop("shared-kvcluster")
    make_namespace(api_server, "team")
    for role in roles.values():
        assert api_server.request("POST", f"{RBAC}/clusterroles", role)[0] == 201
    for name in ("view", "edit", "admin"):
        binding = {
            "metadata": {"name": name},
            "roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "User", "name": name}],
        }
        assert api_server.request("POST", f"{RBAC}/namespaces/team/rolebindings", binding)[0] == 201
    read = {"get", "list"}
    write = read | {"create", "patch", "delete"}
    wanted = {"view": read, "edit": write, "admin": write}
    with running_controllers(api_server, ["clusterrole-aggregation"]):
        wait_until(
            lambda: (
                {user: rights(user, "kvclusters") for user in wanted} == wanted
                and may(api_server, "edit", "list", "pods", "")
                and may(api_server, "edit", "create", "pods", "")
            ),
            what="the roles are aggregated",
        )
    for user, verbs in wanted.items():
        assert rights(user, "kvusers") == rights(user, "kvsnapshots") == verbs
        assert rights(user, "kvclusters/status") == rights(user, "kvclusters", "default") == set()
        assert ("patch" in rights(user, "kvclusters/scale")) == (user != "view")
    # An author gets nothing from the operator that the role edit doesn't give, apart from these.
    more = {
        resource
        for rule in operators["rules"]
        if rule["apiGroups"] != ["kvcluster.dev"]
        for resource, verb in itertools.product(rule["resources"], rule["verbs"])
        if not may(api_server, "edit", verb, resource, rule["apiGroups"][0])
    }
    assert more - {"events"} == {"certificates", "certificaterequests", "nodes", "persistentvolumes"}, (
        "see docs/security.md"
    )


def test_the_expressions_for_flux(api_server: ApiServer) -> None:
    """The API server evaluates them, as policies that hold if the answer is right."""
    cases = {
        "Ready=True/AllGood": "current",
        "Ready=True/SingleNode": "current",
        "Ready=False/Hibernated Hibernated=True/Hibernated": "current",
        "Ready=False/MountFailed Degraded=False/AllHealthy": "",
        "Ready=Unknown/Running": "",
        "Ready=False/MountFailed Degraded=True/DeadlineExceeded": "",
        "Ready=True/NewerArchive": "current",
        "Ready=False/ClusterNotReady Paused=True/Paused": "current",
        "Ready=False/NodeLost Available=True/QuorumHealthy": "settled current",
        "Ready=False/CrashLoop Available=True/QuorumHealthy": "",
        "Ready=False/QuorumLost Available=False/QuorumLost": "settled",
        "Ready=False/PasswordInvalid": "settled current",
    }
    patch = yaml.safe_load((CHARTS / "kvcluster/files/flux-health.yaml").read_text())
    (cluster, user, snapshot), rules = patch["spec"]["healthCheckExprs"], {}
    assert "failed" not in cluster | user
    assert cluster["current"] == user["current"] == snapshot["current"]
    for phase in ("Running", "Failed"):
        rules[phase] = (
            f'[{{"phase": "{phase}"}}].all(status, ({snapshot["failed"]}) == {json.dumps(phase == "Failed")})'
        )
    for case, true in cases.items():
        parts = (re.split("[=/]", one) for one in case.split())
        conditions = json.dumps([dict(zip(("type", "status", "reason"), one, strict=True)) for one in parts])
        status = f'{{"conditions": dyn({conditions}), "settledGeneration": dyn({1 + ("settled" in true)})}}'
        is_right = f"({cluster['current']}) == {json.dumps('current' in true)}"
        rules[case] = f'[{{"generation": 2}}].all(metadata, [{status}].all(status, {is_right}))'
    make_namespace(api_server, "flux")
    with enforced(api_server, "flux", {"secrets": rules}):
        assert refusal(api_server, "flux", {"kind": "Secret", "metadata": {"name": "any"}}) == ""
