"""Recognizes clients on the member's own host.  They have no other member to go to."""

from ipaddress import ip_address, ip_network

__all__ = ["is_local"]

LOOPBACK = tuple(map(ip_network, ("127.0.0.0/8", "::1", "::ffff:127.0.0.0/104")))


def is_local(sockname: object) -> bool:
    """Whether a client has dialled a loopback address or a Unix socket.

    The client's own address says nothing: a mesh's sidecar passes remote clients on from a loopback address.
    """
    if not isinstance(sockname, tuple):
        return True
    address = ip_address(sockname[0])
    return any(address in network for network in LOOPBACK)
