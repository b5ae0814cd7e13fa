"""Parses endpoints."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Protocol

from kvclient._base.arguments import check_type

__all__ = ["DEFAULT_ENDPOINT", "Endpoint", "Tunnel", "parse_endpoint", "parse_endpoints", "refuse_logins"]

#: Where a member serves clients if its flags name no other address.
DEFAULT_ENDPOINT = "127.0.0.1:2379"


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The address at which a member serves clients."""

    text: str
    """As the user wrote it, for messages."""
    target: str
    """The address in grpc's form."""
    is_secure: bool


class Tunnel(Protocol):
    """Forwards connections to members that can't be reached directly.  ``target`` is ``host:port``."""

    def local_address(self, target: str) -> str | None:
        """Return the ``host:port`` that leads to ``target``; None to connect directly."""

    def failure(self, target: str) -> str:
        """Return why the last connection didn't get through to ``target``; empty if it did."""


def refuse_logins(texts: Iterable[str]) -> None:
    """Raise ValueError for ``user:password@host:port``.  The message shows no part of the endpoint."""
    if any("@" in text and not text.lstrip().startswith(("unix://", "unixs://")) for text in texts):
        raise ValueError(
            "an endpoint can't have a login. Remove the part up to the @, and pass"
            " credentials=Credentials(user, password), or --user to kvctl"
        )


def parse_endpoint(text: str, *, has_tls: bool) -> Endpoint:
    """Parse ``http://h:p``, ``https://h:p``, ``h:p``, ``unix:///path`` or ``unixs:///path``.

    Args:
        has_tls: Whether TLS files were given; an endpoint without a scheme then uses TLS.
    Raises:
        ValueError: The endpoint has none of these forms; the message names the invalid part.
    """
    refuse_logins([text])
    scheme, separator, rest = text.partition("://")
    if not separator:
        scheme, rest = ("https" if has_tls else "http"), text
    if scheme in ("unix", "unixs"):
        if not rest:
            raise ValueError(f"endpoint {text!r} names no socket path")
        return Endpoint(text, f"unix:{rest}", scheme == "unixs")
    if scheme not in ("http", "https"):
        raise ValueError(f"endpoint {text!r} has the unknown scheme {scheme!r}; use http or https")
    authority = rest.rstrip("/")
    if "/" in authority:
        raise ValueError(f"endpoint {text!r} must not have a path")
    host, separator, port = authority.rpartition(":")
    if not separator or not host or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"endpoint {text!r} must end in host:port")
    return Endpoint(text, authority, scheme == "https")


def parse_endpoints(texts: Iterable[str], *, has_tls: bool) -> tuple[Endpoint, ...]:
    """Parse several endpoints and remove duplicates.

    Raises:
        ValueError: An endpoint is invalid, or there is none.
    """
    texts = list(texts)
    for text in texts:
        check_type("an endpoint", text, str, 'a str such as "127.0.0.1:2379"')
    refuse_logins(texts)  # First, because a comma in a password has split it into invalid endpoints.
    endpoints = tuple(
        dict.fromkeys(parse_endpoint(text.strip(), has_tls=has_tls) for text in texts if text.strip())
    )
    if not endpoints:
        raise ValueError("at least one endpoint is needed")
    return endpoints
