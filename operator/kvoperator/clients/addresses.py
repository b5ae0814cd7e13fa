"""Finds members without a name server, which may have failed together with a member's node.

URLs keep the pods' DNS names, so certificates are checked for those, and a service mesh can route by them.
"""

import socket
from collections.abc import Callable

from aiohttp.abc import AbstractResolver, ResolveResult
from kvnode.net.lookup import addresses_of

from kvoperator.clients.kube import Manifest
from kvoperator.model.names import LABEL_ROLE

__all__ = ["PodAddresses"]


def _listening_address(pod: Manifest) -> str | None:
    """A member listens only in its Service's address families, which may lack that of the pod's first IP."""
    for entry in pod["status"].get("podIPs") or ():
        address: str = entry["ip"]
        wildcard = "//[::]:" if ":" in address else "//0.0.0.0:"
        args = (arg for container in pod["spec"]["containers"] for arg in container.get("args") or ())
        if any(arg.startswith("--listen-client-urls=") and wildcard in arg for arg in args):
            return address
    return None


class PodAddresses(AbstractResolver):
    """A resolver for aiohttp, and a `Tunnel` for kvclient. ``find_pod`` takes a namespace and a name."""

    def __init__(self, find_pod: Callable[[str, str], Manifest | None] = lambda *_: None) -> None:
        self._find_pod = find_pod

    def _address_of(self, host: str) -> str | None:
        match host.split("."):
            case [name, _, namespace, "svc"] if pod := self._find_pod(namespace, name):
                status = pod.get("status") or {}
                # The role marks a known member. A founder must be found by its name, as its peers will do.
                if LABEL_ROLE in pod["metadata"].get("labels", ()) and status.get("phase") == "Running":
                    return _listening_address(pod) or status.get("podIP")
        return None

    def local_address(self, target: str) -> str | None:
        host, _, port = target.rpartition(":")
        address = self._address_of(host)
        return address and (f"[{address}]:{port}" if ":" in address else f"{address}:{port}")

    def failure(self, target: str) -> str:
        """Nothing lies between the client and the pod, so the client's own error says it all."""
        return ""

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=socket.AF_INET6 if ":" in address else socket.AF_INET,
                proto=0,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
            for address in await addresses_of(self._address_of(host) or host)
        ]

    async def close(self) -> None:
        """There is nothing to close."""
