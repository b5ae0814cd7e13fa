"""The names for which managed certificates are valid."""

import ipaddress
from collections.abc import Mapping
from typing import Any

from kvoperator.model import names
from kvoperator.model.observed import ChildKind, Observed
from kvoperator.model.spec import ClusterSpec

__all__ = ["peer_names", "server_names"]


def peer_names(observed: Observed) -> tuple[str, ...]:
    domain = f"{names.headless_name(observed.name)}.{observed.namespace}"
    return (f"*.{domain}", f"*.{domain}.svc", f"*.{domain}.svc.cluster.local")


def server_names(spec: ClusterSpec, observed: Observed) -> tuple[str, ...]:
    """The DNS names and IP addresses at which clients reach the members."""
    hosts = ["localhost", "127.0.0.1", "::1", *peer_names(observed), *spec.service.extra_names]
    for service in (observed.name, names.headless_name(observed.name)):
        domain = f"{service}.{observed.namespace}"
        hosts += [service, domain, f"{domain}.svc", f"{domain}.svc.cluster.local"]
    live: Mapping[str, Any] = observed.children.get(ChildKind.CLIENT_SERVICE) or {}
    for ingress in ((live.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ():
        hosts += filter(None, (ingress.get("ip"), ingress.get("hostname")))
    return tuple(sorted({_as_stored(name) for name in hosts}))


def _as_stored(name: str) -> str:
    """Normalize an IPv6 address to the form in which it is read back from a certificate."""
    if ":" not in name:
        return name
    try:
        return str(ipaddress.ip_address(name))
    except ValueError:
        return name
