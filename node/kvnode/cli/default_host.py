"""Finds the address at which others on the network most likely reach this machine."""

import contextlib
import socket

__all__ = ["default_host"]

#: Addresses that are reserved for documentation, so no machine on the network has them.  Nothing is sent to
#: them.
_REMOTE_ADDRESSES = (("192.0.2.1", socket.AF_INET), ("2001:db8::1", socket.AF_INET6))


def default_host() -> str | None:
    """Return the address of the interface that the default route uses, or None without such a route."""
    for target, family in _REMOTE_ADDRESSES:
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            # Connecting a datagram socket only asks the kernel for the route.
            probe.connect((target, 9))
            return str(probe.getsockname()[0])
    return None
