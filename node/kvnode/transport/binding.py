"""Binds the sockets of a member's peer URLs."""

import errno
import socket
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlsplit

from kvnode.net.sockets import remove_stale_socket

__all__ = ["bind_peer_urls", "is_tls"]


def bind_peer_urls(urls: Iterable[str], *, reuse_port: bool = False) -> list[tuple[str, socket.socket]]:
    """Bind each address of each URL, so that a busy port is noticed before anything starts.

    An address that is given with and without TLS is bound once, and both URLs get its sockets.
    With ``reuse_port``, other processes that set it as well may listen on the same ports.

    Raises:
        OSError: An address can't be bound; ``filename`` is the URL.
    """
    bound: list[tuple[str, socket.socket]] = []
    for url in urls:
        shared = [sock for other, sock in bound if _differ_only_in_tls(url, other)]
        if shared:
            bound += [(url, sock) for sock in shared]
            continue
        try:
            addresses = _addresses(url)
            failures = 0
            for family, address in addresses:
                try:
                    bound.append((url, _bind(family, address, reuse_port, len(addresses) > 1)))
                except OSError as error:
                    # "localhost" may stand for ::1 on a machine without IPv6.
                    failures += 1
                    if error.errno == errno.EADDRINUSE or failures == len(addresses):
                        raise
        except OSError as error:
            for _, sock in bound:
                sock.close()
            raise OSError(error.errno, error.strerror, url) from error
    return bound


def is_tls(url: str) -> bool:
    return urlsplit(url).scheme in ("https", "unixs")


def _differ_only_in_tls(url: str, other: str) -> bool:
    """Return whether two URLs have the same address, one with TLS and one without."""
    first, second = (text.partition("://")[2].rstrip("/") for text in (url, other))
    return first == second and is_tls(url) != is_tls(other) and not first.endswith(":0")


def _addresses(url: str) -> list[tuple[int, Any]]:
    parts = urlsplit(url)
    if parts.scheme in ("unix", "unixs"):
        return [(socket.AF_UNIX, parts.netloc + parts.path)]
    # Pass bytes: for a str, Python imports the IDNA codec, which takes 4 ms.
    host = parts.hostname.encode("ascii") if parts.hostname else None
    found: list[Any] = socket.getaddrinfo(host, parts.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return [(info[0], info[4]) for info in dict.fromkeys(found)]


def _bind(family: int, address: Any, reuse_port: bool, has_others: bool) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        if family == socket.AF_UNIX:
            remove_stale_socket(address)
        else:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6 and has_others:
            # Otherwise [::] would claim the port of 0.0.0.0 too.
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        # Don't listen yet: until this member can answer, connections should be refused at once.
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    return sock
