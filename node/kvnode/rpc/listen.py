"""Opens listening sockets, with errors that name the address and reason, and limits client connections."""

import asyncio
import errno
import logging
import resource
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.config.urls import Url
from kvnode.net.descriptors import first_reserved
from kvnode.net.sockets import remove_stale_socket
from kvnode.system import TCP_KEEPIDLE

__all__ = ["ListenError", "listen_on", "raise_descriptor_limit", "require_free", "serve_on"]

logger = logging.getLogger(__name__)

#: How many connections may wait to be accepted.
_BACKLOG = 1024
#: TCP keepalive: the first probe after 15 idle seconds, then one every 15 seconds, up to 9 (Go's defaults,
#: and so etcd's).  So a lost watcher is noticed within minutes, not hours.
_TCP_KEEPALIVE = ((TCP_KEEPIDLE, 15), (socket.TCP_KEEPINTVL, 15), (socket.TCP_KEEPCNT, 9))

#: Refused clients are logged at most this often.
_REFUSALS_INTERVAL_S = 10.0


class ListenError(Exception):
    """The server can't listen on an address."""

    def __init__(self, url: Url, reason: str, *, is_in_use: bool) -> None:
        super().__init__(f"cannot listen on {url}: {reason}")
        self.url = url
        self.reason = reason
        #: True if another process (or another listener of this one) uses the address.
        self.is_in_use = is_in_use

    @classmethod
    def from_os_error(cls, url: Url, error: OSError) -> "ListenError":
        """Convert an error from ``bind``."""
        is_in_use = error.errno == errno.EADDRINUSE
        reason = "address already in use" if is_in_use else (error.strerror or str(error))
        return cls(url, reason, is_in_use=is_in_use)


def listen_on(url: Url, *, reuse_port: bool = False, is_alone: bool = False) -> list[socket.socket]:
    """Listen on ``url``, which isn't a Unix socket.  From now on, clients wait instead of being refused.

    ``is_alone`` means that no other URL has this port.  Then ``[::]`` accepts IPv4 too, as in etcd.

    Returns:
        A listening socket for each address of the host.
    Raises:
        ListenError: The server can't listen on this address.
    """
    try:
        # Pass the host as bytes: for a str, Python would import its IDNA codec, which takes 4 ms.
        found = socket.getaddrinfo(
            url.host.encode("ascii") or None, url.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
    except OSError as error:
        raise ListenError.from_os_error(url, error) from error
    addresses = list(dict.fromkeys(found))
    opened: list[socket.socket] = []
    failures = []
    for family, kind, protocol, _, address in addresses:
        try:
            sock = socket.socket(family, kind, protocol)
        except OSError as error:
            failures.append(error)
            continue
        try:
            # Connections of an earlier process may still be in TIME_WAIT.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if reuse_port:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not is_alone or len(addresses) > 1)
            # Accepted connections inherit this.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _TCP_KEEPALIVE:
                sock.setsockopt(socket.IPPROTO_TCP, option, value)
            sock.bind(address)
            sock.listen(_BACKLOG)
        except OSError as error:
            sock.close()
            failures.append(error)
        else:
            opened.append(sock)
    for failure in failures:
        # An address family may be missing on this machine, but a port in use is always an error.
        if failure.errno == errno.EADDRINUSE or len(failures) == len(addresses):
            for sock in opened:
                sock.close()
            raise ListenError.from_os_error(url, failure) from failure
    return opened


def raise_descriptor_limit() -> None:
    """Raise the soft limit on open files, which is often only 1024, to the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS reports no hard limit, but may refuse more than its OPEN_MAX.
    new_soft = max(soft, 10_240) if hard == resource.RLIM_INFINITY else hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (new_soft, hard))


class _ConnectionLimit:
    """Accepts clients while enough file descriptors are left for everything else."""

    def __init__(self) -> None:
        self._first_reserved = first_reserved()
        self._logged_s = -_REFUSALS_INTERVAL_S

    def admits(self, transport: Any) -> bool:
        """Whether a new connection may stay."""
        if transport.get_extra_info("socket").fileno() < self._first_reserved:
            return True
        now_s = asyncio.get_running_loop().time()
        if now_s - self._logged_s >= _REFUSALS_INTERVAL_S:
            self._logged_s = now_s
            logger.warning(
                "too many connections: closing new ones; raise the limit of open files (ulimit -n)",
                extra={"open_files_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0]},
            )
        return False


class _LimitOnAccept(asyncio.Protocol):
    """A connection that was just accepted."""

    def __init__(self, limit: _ConnectionLimit, connect: Callable[[], Any]) -> None:
        self._limit = limit
        self._connect = connect

    def connection_made(self, transport: Any) -> None:
        if self._limit.admits(transport):
            protocol = self._connect()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)
        else:
            transport.abort()


async def serve_on(
    url: Url,
    connect: Callable[[], Any],
    servers: list[asyncio.Server],
    *,
    opened: dict[Url, list[socket.socket]],
    reuse_port: bool,
) -> int:
    """Serve ``url`` with the protocols that ``connect`` creates.

    Args:
        servers: the new servers are added here, and the caller closes them.
        opened: sockets that ``listen_on`` has already opened; used ones are removed.
    Returns:
        The port; 0 for a Unix socket.
    Raises:
        ListenError: The server can't listen on this address.
    """
    loop = asyncio.get_running_loop()
    accept = partial(_LimitOnAccept, _ConnectionLimit(), connect)
    try:
        if url.is_unix:
            remove_stale_socket(url.host)
            servers.append(await loop.create_unix_server(accept, url.host))
            return 0
        sockets = opened.pop(url, None)
        if sockets is None:
            sockets = listen_on(url, reuse_port=reuse_port)
        port = int(sockets[0].getsockname()[1])
        for sock in sockets:
            servers.append(await loop.create_server(accept, sock=sock, backlog=_BACKLOG))
    except OSError as error:
        raise ListenError.from_os_error(url, error) from error
    return port


def require_free(url: Url, *, reuse_port: bool = False) -> None:
    """Raise ``ListenError`` unless ``url`` can be bound now.

    gRPC's core reports only that binding failed, so this asks the kernel for the reason first.
    """
    if url.is_unix or url.port == 0:
        return
    for sock in listen_on(url, reuse_port=reuse_port):
        sock.close()
