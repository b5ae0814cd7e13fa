"""Managed certificates and authorities are renewed. `TlsWorld` checks that members keep trusting them."""

import pytest
from kvoperator.base.certificates import CertificateInfo, KeyPair, certificate_info
from kvoperator.clients.kube import SECRETS, SERVICES
from kvtest.operator.mistakes import pod_uids, turns
from kvtest.operator.tls import TlsWorld, content, own_secrets, trusts
from kvtest.operator.world import NAME, NAMESPACE, World

LEAVES = ("demo-server-tls", "demo-operator-tls", "demo-peer-tls")
YEAR_S = 365 * 86400


async def managed(kind: type[World] = TlsWorld, replicas: int = 3, **tls: object) -> World:
    world = kind(1, replicas=replicas, spec={"tls": {"managed": True, **tls}})
    await world.settle()
    return world


def facts(world: World, secret: str) -> CertificateInfo:
    files = content(world, secret)
    found = certificate_info(KeyPair(files["tls.crt"], files["tls.key"]))
    assert found is not None
    return found


def has_one_authority(world: World, leaf: str, authority: str) -> bool:
    files, issuer = content(world, leaf), content(world, authority)["tls.crt"]
    return files["ca.crt"] == issuer and trusts(issuer, files["tls.crt"])


async def test_clients_and_peers_have_separate_authorities_and_no_key_is_shown() -> None:
    world = await managed(replicas=1)
    server, operator, peer = (content(world, name) for name in LEAVES)
    assert trusts(server["ca.crt"], operator["tls.crt"])
    assert not trusts(peer["ca.crt"], operator["tls.crt"])
    # Whoever reads a member's certificate must not become a user.
    assert [facts(world, name).common_name for name in LEAVES] == ["", "root", ""]
    assert world.condition("CertificatesIssued")["status"] == "True"
    assert "PRIVATE" not in str(world.status())


@pytest.mark.costly
async def test_authorities_and_certificates_that_live_for_minutes_are_renewed_without_a_restart() -> None:
    world = await managed(certificateLifetimeSeconds=240, authorityLifetimeSeconds=900)
    pods, first = pod_uids(world), content(world, "demo-peer-ca")["tls.crt"]
    await turns(world, 140, seconds=7)
    assert first not in content(world, "demo-peer-tls")["ca.crt"]
    assert pod_uids(world) == pods


async def test_the_operator_never_distrusts_members_while_authorities_are_replaced_on_request() -> None:
    world = await managed()
    first = content(world, "demo-client-ca")["tls.crt"]
    world.change_spec({"tls": {"managed": True, "authorityGeneration": 1}})
    shown: list[bytes] = []
    for _ in range(65):
        await turns(world, 1, seconds=10)
        # Members may still show any certificate of the last two minutes.
        shown = [*shown[-11:], content(world, "demo-server-tls")["tls.crt"]]
        assert all(trusts(content(world, "demo-operator-tls")["ca.crt"], one) for one in shown)
    assert content(world, "demo-client-ca")["tls.crt"] != first
    assert has_one_authority(world, "demo-server-tls", "demo-client-ca")


async def test_certificates_follow_an_authority_that_was_deleted() -> None:
    world = await managed()
    world.kube.remove(SECRETS, world.kube.find(SECRETS, NAMESPACE, "demo-peer-ca"))
    await turns(world, 45, seconds=20)
    assert has_one_authority(world, "demo-peer-tls", "demo-peer-ca")


@pytest.mark.parametrize("years", [1, 11])
async def test_expired_and_damaged_certificates_are_replaced_after_a_long_outage(years: int) -> None:
    world = await managed(World, 1)
    damaged = world.kube.find(SECRETS, NAMESPACE, "demo-operator-tls")
    world.kube.update(SECRETS, damaged, lambda one: one["data"].update({"tls.key": "AAAA"}))
    world.now_s += years * YEAR_S
    await turns(world, 8)
    for name in LEAVES:
        assert facts(world, name).expires_s > world.now_s
        assert trusts(content(world, name)["ca.crt"], content(world, name)["tls.crt"])


async def test_the_server_certificate_follows_the_services_names_and_addresses() -> None:
    world = await managed(replicas=1)
    world.change_spec(
        {"service": {"type": "LoadBalancer", "extraNames": ["kv.example.com", "2001:DB8:0::1"]}}
    )
    status = {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}, {"hostname": "lb.example.com"}]}}
    service = world.kube.find(SERVICES, NAMESPACE, NAME)
    world.kube.update(SERVICES, service, lambda one: one.update(status=status))
    await turns(world, 5)
    wanted = {"localhost", "demo.apps.svc", "kv.example.com", "2001:db8::1", "192.0.2.1", "lb.example.com"}
    assert wanted <= facts(world, "demo-server-tls").names
    assert world.is_settled()


async def test_a_secret_of_the_user_is_never_overwritten() -> None:
    world = World(1, replicas=1, spec={"tls": {"managed": True}})
    own_secrets(world, "x")
    theirs = world.kube.find(SECRETS, NAMESPACE, "x-client")
    world.kube.put(SECRETS, {**theirs, "metadata": {"name": "demo-server-tls", "namespace": NAMESPACE}})
    await turns(world, 8)
    assert content(world, "demo-server-tls") == content(world, "x-client")
    found = world.condition("CertificatesIssued")
    assert (found["status"], found["reason"]) == ("False", "SecretNameTaken")
    assert "demo-server-tls" in found["message"]
