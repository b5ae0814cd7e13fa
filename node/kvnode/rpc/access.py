"""Checks where HTTP requests come from: the host name that they use, and the origin of the web page."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from kvnode.net.tls.names import address_of

__all__ = ["AccessRules"]

ANY = "*"


class AccessRules(NamedTuple):
    """``--host-whitelist`` and ``--cors``.  An empty set allows every host, but no origin."""

    host_whitelist: frozenset[str] = frozenset()
    cors: frozenset[str] = frozenset()
    #: ``HOST:PORT`` of each URL in ``--advertise-client-urls``.
    advertised: frozenset[str] = frozenset()

    def host_refusal(self, host_header: str) -> str:
        """Return why a request without TLS is refused, or an empty string.

        Without this check, a web page could point its own host name at this server, send requests, and read
        the answers (DNS rebinding, CVE-2018-5702).
        """
        host = _host_of(host_header)
        if not self.host_whitelist or ANY in self.host_whitelist or host in self.host_whitelist:
            return ""
        return (
            f"This member does not accept the host name {host!r}.\n"
            "Add it to --host-whitelist, or use TLS, which allows every host name.\n"
        )

    def allows_origin(self, origin: str, host_header: str, *, is_tls: bool) -> bool:
        """Whether to serve a request with this ``Origin``, which browsers add to POSTs and WebSockets.

        Some WebSocket libraries name the server itself.  No page can have that origin, unless it is a host
        name, which a page's owner can point at this server.  That fails with TLS, and for the member's own
        names.
        """
        if ANY in self.cors or origin in self.cors:
            return True
        host = _host_of(host_header)
        if is_tls and origin == f"https://{host_header}":
            return True
        is_own = (
            host == "localhost"
            or host_header in self.advertised
            or (host != ANY and host in self.host_whitelist)
        )
        return origin.partition("://")[2] == host_header and (is_own or bool(address_of(host)))

    def cors_headers(self, origin: str | None) -> Sequence[tuple[str, str]]:
        """Return the headers that let a web page of ``origin`` read the answer."""
        if ANY in self.cors:
            return _cors(ANY)
        return _cors(origin) if origin is not None and origin in self.cors else ()


def _cors(origin: str) -> Sequence[tuple[str, str]]:
    return (
        ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
        ("Access-Control-Allow-Origin", origin),
        ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    )


def _host_of(host_header: str) -> str:
    """Return the name in a Host header, without the port if there is one."""
    if host_header.startswith("["):
        name, bracket, rest = host_header[1:].partition("]")
        return name if bracket and rest.startswith(":") else host_header
    name, colon, _ = host_header.partition(":")
    return name if colon and host_header.count(":") == 1 else host_header
