"""The TLS settings of the client port and the peer port. During a TLS change, they differ from the spec."""

from collections.abc import Mapping
from dataclasses import dataclass, field

__all__ = ["ObservedTls", "PortTls", "Transport"]


@dataclass(frozen=True, slots=True, kw_only=True)
class PortTls:
    """The settings of one port. A pod must restart when they change."""

    secret: str | None = None
    """The Secret with the certificate; None without TLS."""
    serves_plain: bool = True
    authorities: str = ""
    """While the port switches Secrets: all CAs to trust, as PEM. If empty, the Secret's ca.crt applies."""
    checks_certificate: bool = False
    is_certificate_optional: bool = False
    host_name: str | None = None
    """The name that a peer's certificate must have."""
    operator_secret: str | None = field(default=None, compare=False)
    """The Secret with the client certificate that the operator presents."""

    @property
    def serves_tls(self) -> bool:
        return self.secret is not None

    @property
    def serves_both(self) -> bool:
        return self.serves_tls and self.serves_plain


@dataclass(frozen=True, slots=True, kw_only=True)
class Transport:
    client: PortTls = field(default_factory=PortTls)
    peer: PortTls = field(default_factory=PortTls)
    has_client_tls: bool = False
    """Whether client URLs begin with https."""
    has_peer_tls: bool = False
    pending: str = ""
    """What must happen before the next step; empty if this is what the spec asks for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedTls:
    authorities: Mapping[str, str] = field(default_factory=dict)
    """The ca.crt of each Secret that the members use or are to use, if the operator may read it."""
    missing: frozenset[str] = frozenset()
    """The Secrets that are needed, but don't exist or lack a key."""
    managed: frozenset[str] = frozenset()
    """The Secrets that the operator or its Certificates fill.

    The name alone doesn't tell, since a user's Secret can have the same name.
    """
