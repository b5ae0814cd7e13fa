"""Free TCP ports on 127.0.0.1 that stay reserved until they are released, or this process ends.

A port that is free now may be taken before the server binds it, or while the server is down between a kill
and a restart: by another test run or by an outgoing connection.  The ports are therefore below the kernel's
ephemeral range, and each is reserved with a file lock.  Byte N of a single file is the lock of port N, so
even a run with a thousand ports needs only one open file.
"""

import fcntl
import functools
import os
import random
import socket
import tempfile
from pathlib import Path
from typing import Final

__all__ = ["LOOPBACK", "free_port", "release_port", "reserve_port"]

LOOPBACK: Final = "127.0.0.1"
# Linux uses ports from 32768 for outgoing connections (ip_local_port_range).
_PORTS: Final = range(20_000, 32_000)
_ATTEMPTS: Final = 400

# File locks don't exclude the threads of one process.
_reserved_ports: Final[dict[int, object]] = {}


def free_port() -> int:
    """Reserve any port on which nothing listens."""
    rng = random.SystemRandom()  # Parallel test runs may all have seeded the shared generator alike.
    for _ in range(_ATTEMPTS):
        if reserve_port(port := rng.choice(_PORTS)):
            return port
    raise RuntimeError(f"no free port among {_ATTEMPTS} tried in {_PORTS.start}..{_PORTS.stop}")


def reserve_port(port: int) -> bool:
    """Reserve ``port``; return False if it is reserved or in use."""
    locks = _lock_file()
    token = object()
    if _reserved_ports.setdefault(port, token) is not token:
        return False
    try:
        fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind((LOOPBACK, port))
    except OSError:
        release_port(port)
        return False
    return True


def release_port(port: int) -> None:
    fcntl.lockf(_lock_file(), fcntl.LOCK_UN, 1, port)
    del _reserved_ports[port]


@functools.cache
def _lock_file() -> int:
    """Open this user's lock file.  It stays open, because closing it would release all locks."""
    path = Path(tempfile.gettempdir(), f"kvcluster-ports-{os.getuid()}.locks")
    return os.open(path, os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)
