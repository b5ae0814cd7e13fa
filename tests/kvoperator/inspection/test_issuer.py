"""`tls.issuerRef`. The tests play cert-manager's part; e2e/test_cert_manager.py runs the real one."""

import pytest
from kvnode.net.tls.names import is_for
from kvoperator.clients.kube import SECRETS, ResourceType
from kvoperator.clients.kube_http import KubeClient
from kvoperator.clients.login import log_in
from kvoperator.cluster.lanes.issuer import lane
from kvoperator.cluster.lanes.issuer.lane import CERTIFICATES
from kvoperator.model.spec import parse_cluster_spec
from kvoperator.model.tls import IssuerRef
from kvtest.operator.apiserver import ApiServer
from kvtest.operator.mistakes import pod_uids, settled, turns
from kvtest.operator.world import NAME, NAMESPACE, World

TLS = {"issuerRef": {"name": "company"}}
PEER, SERVER, OPERATOR = (
    f"demo-{role}-tls{IssuerRef(name='company').suffix}" for role in ("peer", "server", "operator")
)
REQUESTS = ResourceType(CERTIFICATES.api_version, "certificaterequests", "CertificateRequest")


def certificates(world: World) -> dict[str, dict]:
    return {one["metadata"]["name"]: one for one in world.kube.all(CERTIFICATES, NAMESPACE)}


async def shown(world: World) -> tuple[str, str]:
    await turns(world, 12, seconds=5)
    return world.condition("Ready")["reason"], world.condition("Ready")["message"]


async def test_only_the_certificate_of_peers_opens_the_peer_port() -> None:
    world = World(4, replicas=1, spec={"tls": TLS})
    await turns(world, 8)
    specs = {name: one["spec"] for name, one in certificates(world).items()}
    host = parse_cluster_spec({"tls": TLS}, NAME).tls.peer_host_name
    described = {
        name: {"subjectAltName": [("DNS", n) for n in one.get("dnsNames", ())]} for name, one in specs.items()
    }
    assert [name for name in specs if is_for(described[name], host)] == [PEER]
    common_names = {name: one.get("commonName") for name, one in specs.items()}
    assert common_names == {PEER: None, SERVER: None, OPERATOR: "root"}
    assert {(one["duration"], one["renewBefore"]) for one in specs.values()} == {("2160h0m0s", "720h0m0s")}
    assert not list(world.kube.all(SECRETS, NAMESPACE))


async def test_certificates_and_their_secrets_follow_the_common_labels() -> None:
    world = World(4, replicas=1, spec={"tls": TLS})
    for team in ("a", "b", None):
        world.change_spec({"commonMetadata": {"labels": {"team": team} if team else {}}})
        await turns(world, 8)
        found = certificates(world).values()
        parts = [part for one in found for part in (one["metadata"], one["spec"]["secretTemplate"])]
        assert [part["labels"].get("team") for part in parts] == [team] * 6


@pytest.mark.outside
async def test_without_the_kinds_of_cert_manager(
    api_server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(api_server.kubeconfig()))
    client, read = KubeClient(await log_in()), lane._read
    monkeypatch.setattr(lane, "_read", lambda _kube, *where: read(client, *where))
    try:
        world = await settled(1)
        before = pod_uids(world)
        world.change_spec({"tls": TLS})
        assert (await shown(world))[0] == "CertManagerMissing"
        assert pod_uids(world) == before
        world.change_spec({"tls": None})
        await world.settle()
        assert not world.condition("IssuerReady")
    finally:
        await client.close()


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (None, "CertManagerMissing"),
        ({"reason": "Pending", "message": 'Referenced "Issuer" not found: company'}, "IssuerMissing"),
        ({"reason": "Denied", "message": "a policy denies this name"}, "IssuingFailed"),
    ],
)
async def test_the_status_says_why_nothing_is_issued(answer: dict[str, str] | None, reason: str) -> None:
    world = World(4, replicas=1, spec={"tls": TLS})
    world.run_kubelet = lambda pod: None  # it waits for the Secrets
    await turns(world, 8)
    for one in certificates(world).values() if answer else ():
        world.kube.update(CERTIFICATES, one, lambda one: one.update(status={"conditions": []}))
        metadata = {key: one["metadata"][key] for key in ("name", "namespace", "labels")}
        metadata["ownerReferences"] = [{"uid": one["metadata"]["uid"]}]
        status = {"conditions": [{"type": "Ready", "status": "False", **answer}]}
        kind = {"apiVersion": REQUESTS.api_version, "kind": REQUESTS.kind}
        world.kube.put(REQUESTS, {**kind, "metadata": metadata, "status": status})
    found, message = await shown(world)
    assert found == reason
    assert (answer["message"] if answer else "Check that cert-manager runs") in message


async def test_somebody_elses_secret_is_not_overwritten() -> None:
    world = World(4, replicas=1, spec={"tls": TLS})
    metadata = {"name": SERVER, "namespace": NAMESPACE}
    world.kube.put(SECRETS, {"apiVersion": "v1", "kind": "Secret", "metadata": metadata})
    assert f"Secret {SERVER} already exists" in (await shown(world))[1]
    assert not certificates(world)


async def test_without_the_issuer_the_operator_takes_over() -> None:
    world = World(4, replicas=1, spec={"tls": TLS})
    world.run_kubelet, run_kubelet = lambda pod: None, world.run_kubelet
    await turns(world, 8)
    assert certificates(world)
    world.change_spec({"tls": {"managed": True}})
    world.run_kubelet = run_kubelet
    await world.settle()
    assert (certificates(world), world.condition("IssuerReady")) == ({}, {})
