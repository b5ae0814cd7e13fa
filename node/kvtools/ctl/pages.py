"""Reads a member's HTTP pages, such as its metrics."""

import http.client
import socket
import ssl
from contextlib import closing
from typing import Final

from kvclient._transport.endpoints import Endpoint, Tunnel
from kvclient.tls import TlsConfig

__all__ = ["fetch"]

_TIMEOUT_S: Final = 5.0


def fetch(endpoint: Endpoint, path: str, tls: TlsConfig | None, tunnel: Tunnel | None) -> bytes:
    """Return the body of a page.  Raise OSError or ValueError if it can't be read."""
    host, port = _split(endpoint.target)
    address = _split((tunnel and tunnel.local_address(endpoint.target)) or endpoint.target)
    with closing(http.client.HTTPConnection(host, port)) as connection:
        connection.sock = socket.create_connection(address, _TIMEOUT_S)
        if endpoint.is_secure:
            connection.sock = _context(tls or TlsConfig()).wrap_socket(connection.sock, server_hostname=host)
        try:
            connection.request("GET", path)
            with connection.getresponse() as answer:
                if answer.status != 200:
                    raise OSError(f"{endpoint.text}{path}: {answer.status} {answer.reason}")
                return answer.read()
        except http.client.HTTPException as error:
            raise OSError(f"{endpoint.text}{path}: {error!r}") from None


def _split(target: str) -> tuple[str, int]:
    if target.startswith("unix:"):
        raise ValueError(f"can't read pages from the Unix socket {target[5:]}")
    host, _, port = target.rpartition(":")
    return host.strip("[]"), int(port)


def _context(tls: TlsConfig) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=tls.ca_file)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Accept the same certificates as grpc.
    if tls.cert_file:
        context.load_cert_chain(tls.cert_file, tls.key_file)
    if tls.skips_verification:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
