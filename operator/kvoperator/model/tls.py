"""`spec.tls`, and the names of the Secrets of managed TLS."""

import hashlib
import re
from dataclasses import dataclass
from typing import Final

from kvoperator.model.reading import Reader, SpecError

__all__ = [
    "IssuerRef",
    "ManagedTls",
    "TlsSpec",
    "client_ca_secret",
    "is_managed_secret",
    "operator_secret",
    "peer_ca_secret",
    "peer_host_name",
    "peer_secret",
    "read_tls",
    "server_secret",
]

_DAY_S: Final = 86400
_MIN_LIFETIME_S: Final = 240
"""Renewal must leave the kubelet two minutes to update the mounted Secret."""
_MIN_AUTHORITY_LIFETIME_S: Final = 900
_MAX_LIFETIME_S: Final = 20 * 365 * _DAY_S
DEFAULT_OVERLAP_S: Final = 180


@dataclass(frozen=True, slots=True, kw_only=True)
class IssuerRef:
    """An issuer of cert-manager."""

    name: str
    kind: str = "Issuer"
    group: str = "cert-manager.io"

    @property
    def suffix(self) -> str:
        """The suffix of this issuer's Secret names.

        Each issuer has separate Secrets, so that members can switch issuers step by step.
        """
        return "-" + hashlib.sha256(f"{self.group}/{self.kind}/{self.name}".encode()).hexdigest()[:8]


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagedTls:
    issuer: IssuerRef | None = None
    """None if the operator runs its own CAs."""
    lifetime_s: int = 90 * _DAY_S
    authority_lifetime_s: int = 3650 * _DAY_S
    authority_generation: int = 0
    """Raising this number rotates the CAs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsSpec:
    """Names of the Secrets, managed or not. Clients of a cluster without this section use no TLS."""

    client_secret: str
    peer_secret: str
    operator_secret: str
    requires_client_certificate: bool
    peer_host_name: str | None = None
    """Host name that a peer's certificate must contain. None accepts any certificate from the CA."""
    managed: ManagedTls | None = None
    allows_plaintext: bool = False
    """The client port also serves clients without TLS."""
    overlap_s: int = DEFAULT_OVERLAP_S
    """How long clients get to adapt to each step of a TLS change."""


def client_ca_secret(cluster: str) -> str:
    return f"{cluster}-client-ca"


def peer_ca_secret(cluster: str) -> str:
    return f"{cluster}-peer-ca"


def server_secret(cluster: str) -> str:
    return f"{cluster}-server-tls"


def peer_secret(cluster: str) -> str:
    return f"{cluster}-peer-tls"


def operator_secret(cluster: str) -> str:
    return f"{cluster}-operator-tls"


def is_managed_secret(name: str, cluster: str) -> bool:
    """Whether the operator or some issuer keeps a certificate of the cluster under this name."""
    stem = re.sub(r"-[0-9a-f]{8}$", "", name)
    return stem in (server_secret(cluster), peer_secret(cluster), operator_secret(cluster))


def peer_host_name(cluster: str) -> str:
    """The DNS name that all managed peer certificates contain, and no other certificates do."""
    return f"peer.{cluster}.kvcluster.internal"


def read_tls(reader: Reader, cluster: str) -> TlsSpec | None:
    """Read the section. None if it asks for no TLS, as ``managed: false`` does."""
    client, peer, operator = (reader.section(name) for name in ("client", "peer", "operator"))
    requires_certificate = reader.choice("clientAuth", ("Require", "None"), "Require") == "Require"
    allows_plaintext = reader.boolean("allowPlaintext", False)
    overlap_s = _seconds(reader, "overlapSeconds", DEFAULT_OVERLAP_S, 0)
    managed = _managed(reader)
    reader.reject_unknown_fields()
    user_provided = next((name for name in ("client", "peer", "operator") if reader.has(name)), None)
    if managed is not None and user_provided is not None:
        raise SpecError(reader.path(user_provided), None, "removed, because the certificates are managed")
    if managed is None and user_provided is None and reader.has("managed"):
        return None
    host_name = peer.text("hostName")
    if managed is None:
        for_clients = client.required_reference("secretName")
        for_peers = peer.required_reference("secretName")
        for_operator = operator.reference("secretName") or for_clients
    else:
        suffix = managed.issuer.suffix if managed.issuer is not None else ""
        for_clients = server_secret(cluster) + suffix
        for_peers = peer_secret(cluster) + suffix
        for_operator = operator_secret(cluster) + suffix
        if managed.issuer is not None:
            # One issuer signs for clients and peers, so only this name keeps clients out of the peer port.
            host_name = peer_host_name(cluster)
    return TlsSpec(
        client_secret=for_clients,
        peer_secret=for_peers,
        operator_secret=for_operator,
        requires_client_certificate=requires_certificate,
        peer_host_name=host_name,
        managed=managed,
        allows_plaintext=allows_plaintext,
        overlap_s=overlap_s,
    )


def _managed(reader: Reader) -> ManagedTls | None:
    default = ManagedTls()
    issuer = _issuer(reader.section("issuerRef")) if reader.has("issuerRef") else None
    managed = ManagedTls(
        issuer=issuer,
        lifetime_s=_seconds(reader, "certificateLifetimeSeconds", default.lifetime_s, _MIN_LIFETIME_S),
        authority_lifetime_s=_seconds(
            reader, "authorityLifetimeSeconds", default.authority_lifetime_s, _MIN_AUTHORITY_LIFETIME_S
        ),
        authority_generation=reader.integer("authorityGeneration", 0),
    )
    if reader.boolean("managed", issuer is not None):
        return managed
    if issuer is not None:
        raise SpecError(reader.path("managed"), False, "true, because issuerRef is set")
    return None


def _issuer(reader: Reader) -> IssuerRef:
    default = IssuerRef(name=reader.required_text("name"))
    return IssuerRef(
        name=default.name,
        kind=reader.text("kind") or default.kind,
        group=reader.text("group") or default.group,
    )


def _seconds(reader: Reader, name: str, default: int, minimum: int) -> int:
    seconds = reader.integer(name, default)
    if not minimum <= seconds <= _MAX_LIFETIME_S:
        raise SpecError(reader.path(name), seconds, f"between {minimum} and {_MAX_LIFETIME_S}")
    return seconds
