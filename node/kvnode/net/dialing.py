"""Opens a TCP connection to a host that may have several addresses, as Happy Eyeballs does (RFC 8305)."""

import asyncio
import os
import socket
from collections.abc import Sequence
from typing import Any, Final

from aiohappyeyeballs import AddrInfoType, start_connection

__all__ = ["STAGGER_S", "connect_to_any"]

#: An attempt that takes longer than this gets a rival.  RFC 8305 recommends the value.
STAGGER_S: Final = 0.25


async def connect_to_any(protocol: Any, addresses: Sequence[str], port: int, local_address: str = "") -> Any:
    """Return the transport to the first IP address that accepts.  A silent one doesn't block the others.

    Raises:
        OSError: All have failed.
    """
    loop = asyncio.get_running_loop()
    if len(addresses) == 1:
        # A race needs ``sock_connect``, for which uvloop starts a pool of threads.
        local = (local_address, 0) if local_address else None
        return (await loop.create_connection(lambda: protocol, addresses[0], port, local_addr=local))[0]
    try:
        sock = await start_connection(
            [_info(address, port) for address in addresses],
            local_addr_infos=[_info(local_address, 0)] if local_address else None,
            happy_eyeballs_delay=STAGGER_S,
        )
    except ConnectionError as error:  # its text is only "Connect call failed", for each address
        raise OSError(error.errno, os.strerror(error.errno or 0)) from error
    except RuntimeError as error:  # uvloop's, if it can't watch a socket
        raise OSError(str(error)) from error
    return (await loop.create_connection(lambda: protocol, sock=sock))[0]


def _info(address: str, port: int) -> AddrInfoType:
    """Only ``getaddrinfo`` understands the zone of a link-local address.  It sends no query for a number."""
    info = socket.getaddrinfo(address, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]
    # uvloop looks at the host and port only, so the zone must stay in the host.
    return *info[:4], (address, *info[4][1:])
