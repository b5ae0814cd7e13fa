"""Remembers an endpoint's addresses, so that a client can connect again without a name server.

A node that fails may take a name server with it.  grpc keeps an answer only as long as its channel, and
doesn't tell it.  So the client looks the name up too, whenever grpc does.  An older answer could lead back to
a cluster that the client has left.
"""

import asyncio
import ipaddress
import socket
import ssl
import sys
import threading
from contextlib import suppress
from typing import Final

from kvclient._base.real_time import monotonic

__all__ = ["Addresses", "open_connection"]

#: How long to wait for a name server before its last answer is used.
_PATIENCE_S: Final = 0.5
_POLL_S: Final = 0.005


class Addresses:
    def __init__(self, target: str) -> None:
        self._host, _, self._port = target.rpartition(":")
        # On macOS, a look-up can crash a child that is forked later.
        self._is_needed = sys.platform == "linux" and _is_name(self._host) and not target.startswith("unix:")
        self._last: list[str] = []
        self._look_up: threading.Thread | None = None
        self._patient_until_s = 0.0

    async def target(self) -> str | None:
        """Look the name up, and return its newest addresses for grpc.  None if there are none yet."""
        is_known = bool(self._last)
        self.refresh()
        if not is_known or self._look_up is None:
            return None
        while self._look_up.is_alive() and monotonic() < self._patient_until_s:
            await asyncio.sleep(_POLL_S)
        return self.known

    @property
    def known(self) -> str | None:
        """The last answer, for grpc.  Safe to read from any thread."""
        return _grpc_target(self._last, self._port)

    def refresh(self) -> None:
        """Start a look-up, unless one is running."""
        if self._is_needed and (self._look_up is None or not self._look_up.is_alive()):
            self._patient_until_s = monotonic() + _PATIENCE_S
            # A look-up can't be cancelled.  In the event loop's pool, it would delay the program's exit.
            self._look_up = threading.Thread(target=self._ask, name="kvclient-look-up", daemon=True)
            with suppress(RuntimeError):  # Python is shutting down.
                self._look_up.start()

    def _ask(self) -> None:
        try:
            found = socket.getaddrinfo(self._host, None, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            if getattr(error, "errno", None) != socket.EAI_AGAIN:
                self._last = []  # The name is gone, and its address may belong to another server.
        else:
            self._last = [str(address[0]) for *_, address in found]


async def open_connection(target: str, context: ssl.SSLContext | None = None) -> asyncio.StreamWriter:
    """Like asyncio's, but nothing waits for a cancelled look-up.  Raises OSError or ValueError."""
    names = Addresses(target)
    names.refresh()
    while names._look_up and names._look_up.is_alive():
        await asyncio.sleep(_POLL_S)
    host, port = names._host.strip("[]"), int(names._port)
    for address in names._last if names._look_up else [host]:
        with suppress(OSError):
            name = host if context else None
            return (await asyncio.open_connection(address, port, ssl=context, server_hostname=name))[1]
    raise OSError(f"can't connect to {target}")


def _is_name(host: str) -> bool:
    with suppress(ValueError):
        ipaddress.ip_address(host.strip("[]"))
        return False
    return host not in ("", "localhost")


def _grpc_target(addresses: list[str], port: str) -> str | None:
    if not addresses:
        return None
    if not any(":" in address for address in addresses):
        return "ipv4:" + ",".join(f"{address}:{port}" for address in addresses)
    # A target has only one family, so IPv4 addresses get their IPv6 form.
    return "ipv6:" + ",".join(f"[{'' if ':' in each else '::ffff:'}{each}]:{port}" for each in addresses)
