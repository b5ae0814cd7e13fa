"""The status names what is wrong with a certificate, and no member is restarted into it."""

import base64
import time

import pytest
from cryptography import x509
from kvoperator.clients.kube import CLUSTERS, EVENTS, SECRETS
from kvoperator.model import names
from kvtest import pki
from kvtest.operator.mistakes import annotate, pod_uids, the_cluster, turns
from kvtest.operator.world import NAME, NAMESPACE, World

DAY_S = 86400
PODS, SERVICE = f"*.{NAME}-peers.{NAMESPACE}.svc", f"{NAME}.{NAMESPACE}.svc"
YEAR = (-1, 365)
CA = {"peer": pki.authority("peers", days=(-1, 3650)), "client": pki.authority("clients", days=(-1, 3650))}
OLD_CA = pki.authority("peers", key=CA["peer"].key, days=(-30, -1))


def files(role, *, issuer=None, hosts=(PODS, SERVICE), usages=(pki.SERVER, pki.CLIENT), days=YEAR, **more):
    extensions = (pki.hosts(*hosts), x509.ExtendedKeyUsage(usages))
    issued = pki.issue(role, issuer or CA[role], *extensions, days=days)
    found = {
        "tls.crt": issued.pem + more.pop("chain", b""),
        "tls.key": issued.key_pem(),
        "ca.crt": CA[role].pem,
    }
    return found | {key.replace("_", "."): value for key, value in more.items()}


def put(world: World, role: str, content: dict[str, bytes] | None) -> None:
    if live := world.kube.find(SECRETS, NAMESPACE, role):
        world.kube.remove(SECRETS, live)
    if content is not None:
        data = {key: base64.b64encode(value).decode() for key, value in content.items()}
        metadata = {"name": role, "namespace": NAMESPACE}
        world.kube.put(SECRETS, {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})


def new_world(replicas: int = 1, **tls) -> World:
    secrets = {"client": {"secretName": "client"}, "peer": {"secretName": "peer"}}
    world = World(3, replicas=replicas, spec={"tls": secrets | tls})
    world.now_s = time.time()
    for role in CA:
        put(world, role, files(role))
    return world


def shown(world: World, kind: str = "Ready") -> tuple[str, str]:
    return world.condition(kind)["status"], world.condition(kind)["reason"]


FAULTS = {
    "expired": ("peer", files("peer", days=(-9, -1)), "CertificateExpired", "Secret peer expired at 20"),
    "future": ("peer", files("peer", days=(2, 9)), "CertificateNotYetValid", "is not valid before"),
    "authority-expired": ("peer", files("peer", ca_crt=OLD_CA.pem), "AuthorityExpired", "CN=peers"),
    "name": ("client", files("client", hosts=["db.example"]), "WrongCertificateName", "for db.example, but"),
    # As in bitnami/charts#8729: the certificate of a client is given to the members.
    "no-pod-names": ("client", files("client", hosts=[SERVICE]), "WrongCertificateName", "demo-0.demo-peers"),
    "authority": ("peer", files("peer", issuer=CA["client"]), "WrongAuthority", "is from CN=clients"),
    # As in cloudnative-pg#10433: a new authority has the name of the old one, but another key.
    "namesake": ("client", files("client", ca_crt=pki.authority("clients").pem), "WrongAuthority", "ca.crt"),
    "key": ("peer", files("peer", tls_key=CA["peer"].key_pem()), "KeyMismatch", "tls.key in Secret peer"),
    # As in voxpupuli/puppet-k8s#132.
    "only-server": ("peer", files("peer", usages=[pki.SERVER]), "WrongCertificateUsage", "clientAuth"),
    "only-client": ("client", files("client", usages=[pki.CLIENT]), "WrongCertificateUsage", "serverAuth"),
    "text": ("peer", files("peer", tls_crt=b"to do"), "CertificateInvalid", "no certificate in tls.crt"),
    "no-authority": ("peer", files("peer", ca_crt=b""), "CertificateInvalid", "no certificate in ca.crt"),
    "password": (
        "peer",
        files("peer", tls_key=OLD_CA.key_pem(password=b"x")),
        "CertificateInvalid",
        "password",
    ),
    "deleted": ("peer", None, "SecretMissing", "Secret peer does not exist"),
}


@pytest.mark.parametrize(("role", "content", "reason", "words"), FAULTS.values(), ids=FAULTS)
@pytest.mark.costly
async def test_a_fault_is_named_and_holds_up_restarts(role, content, reason: str, words: str) -> None:
    world = new_world()
    await world.settle()
    assert shown(world) == ("True", "AllGood")
    before = pod_uids(world)
    # The operator still has the good Secret in its cache.
    put(world, role, content)
    annotate(world, names.ANNOTATION_RESTARTED_AT, "now")
    await turns(world, 8)
    assert pod_uids(world) == before
    assert shown(world) == shown(world, "CertificatesValid") == ("False", reason)
    assert words in world.condition("Ready")["message"]
    assert "no member is restarted" in world.condition("Progressing")["message"]
    put(world, role, files(role))
    await world.settle()
    assert not pod_uids(world) & before


async def test_no_member_restarts_with_the_expired_certificate_that_it_moves_away_from() -> None:
    world = new_world()
    put(world, "peer", files("peer", days=(-1, 1)))
    await world.settle()
    before, other = pod_uids(world), pki.authority("other", days=(-1, 999))
    put(world, "new", files("peer", issuer=other, ca_crt=other.pem))
    world.now_s += 2 * DAY_S
    world.change_spec({"tls": {"client": {"secretName": "client"}, "peer": {"secretName": "new"}}})
    await turns(world, 8)
    assert (shown(world), pod_uids(world)) == (("False", "CertificateExpired"), before)


async def test_a_fault_is_named_while_the_cluster_is_created() -> None:
    world = new_world(peer={"secretName": "peer", "hostName": "members.only"})
    await turns(world, 1)
    assert shown(world) == ("False", "WrongCertificateName")
    assert "not for members.only" in world.condition("Ready")["message"]


async def test_an_expiry_is_announced_and_then_named() -> None:
    """As in opensearch-k8s-operator#1451: nobody changes anything, and a year passes."""
    world = new_world(3)
    await world.settle()
    registry, labels = world.reconciler.tools.metrics.registry, {"namespace": NAMESPACE, "name": NAME}

    def expiry_s() -> float | None:
        name = "kvoperator_cluster_certificate_expiry_seconds"
        return registry.get_sample_value(name, labels | {"secret": "peer"})

    assert expiry_s() == pytest.approx(time.time() + 365 * DAY_S, abs=3600)
    await turns(world, 1, seconds=330 * DAY_S)
    assert shown(world) == ("True", "AllGood")
    await turns(world, 1, seconds=10 * DAY_S)
    assert shown(world) == ("True", "CertificateExpiring")
    assert (shown(world, "CertificatesValid")[0], shown(world, "CertificatesFresh")[0]) == ("True", "False")
    warnings = [one["reason"] for one in world.kube.all(EVENTS, NAMESPACE) if one["type"] == "Warning"]
    assert "CertificateExpiring" in warnings
    await turns(world, 1, seconds=30 * DAY_S)
    assert shown(world) == ("False", "CertificateExpired")
    world.kube.remove(CLUSTERS, the_cluster(world))
    await world.operator_pass()
    assert expiry_s() is None


async def test_a_renewal_that_the_cache_lacks_raises_no_alarm() -> None:
    world = new_world()
    put(world, "peer", files("peer", days=(-1, 1)))
    world.now_s += DAY_S - 200
    await world.settle()
    put(world, "peer", files("peer"))
    await turns(world, 1, seconds=220)
    assert shown(world) == ("True", "AllGood")


MIDDLE = pki.authority("middle", CA["peer"], days=(-1, 999))
ODD = {
    "old-authority-remains": files("peer", ca_crt=OLD_CA.pem + CA["peer"].pem),
    "intermediate": files("peer", issuer=MIDDLE, chain=CA["peer"].pem + MIDDLE.pem),
    "only-the-intermediate-is-trusted": files("peer", issuer=MIDDLE, ca_crt=MIDDLE.pem),
    "byte-order-mark": {key: value.decode().encode("utf-8-sig") for key, value in files("peer").items()},
    "no-wildcard": files("peer", hosts=[PODS.replace("*", "DEMO-0")]),
}


@pytest.mark.parametrize("content", ODD.values(), ids=ODD)
async def test_what_members_accept_raises_no_alarm(content: dict[str, bytes]) -> None:
    world = new_world()
    put(world, "peer", content)
    await world.settle()
    assert (shown(world), shown(world, "CertificatesValid")) == (("True", "AllGood"), ("True", "Valid"))


async def test_without_the_name_of_the_service_the_cluster_stays_ready() -> None:
    world = new_world()
    put(world, "client", files("client", hosts=[PODS]))
    await world.settle()
    assert shown(world) == ("True", "ServiceNameMissing")


async def test_secrets_that_the_operator_may_not_read_hold_up_nothing() -> None:
    world = new_world()
    world.forbidden["get", "secrets"] = 403
    await world.settle()
    annotate(world, names.ANNOTATION_RESTARTED_AT, "now")
    await turns(world, 2)
    await world.settle()
    assert shown(world, "CertificatesValid") == ("Unknown", "Unreadable")
