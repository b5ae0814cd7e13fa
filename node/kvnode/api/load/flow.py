"""Identifies the client and the connection of a request: the "flow" of fair queueing."""

from typing import Final
from urllib.parse import unquote

__all__ = ["HOST", "USER", "Flow", "host_of"]

#: A client's name begins with its kind.
USER: Final = b"user "
HOST: Final = b"host "


class Flow:
    """One connection of a client.  A client is a user, or else a host."""

    __slots__ = ("client", "cost_us", "credential", "is_root", "peer", "read_us")

    def __init__(self, client: bytes, peer: str, is_root: bool = False) -> None:
        self.client = client
        self.peer = peer
        self.is_root = is_root
        #: The token or common name that identified the client.  None while auth is off.
        self.credential: str | None = None
        #: The cost of its requests in this period, and of its last read.
        self.cost_us = 0
        self.read_us = 0


def host_of(peer: str) -> bytes:
    """Return the client name for a peer's host, from the address format of any transport."""
    if peer.startswith("unix"):
        return HOST + b"unix"
    host = unquote(peer).removeprefix("ipv4:").removeprefix("ipv6:").rpartition(":")[0]
    return HOST + host.strip("[]").removeprefix("::ffff:").encode()
