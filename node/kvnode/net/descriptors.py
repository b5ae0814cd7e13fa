"""Divides the limit of open files, so that no number of connections leaves the storage without any."""

import resource
from typing import Final

__all__ = ["first_reserved", "max_unidentified"]

#: For storage, for the connections of members, and for reloading files.
_RESERVED: Final = 200
_MAX_UNIDENTIFIED: Final = 256


def max_unidentified() -> int:
    """How many connections the peer ports may hold that are not identified as a member's."""
    return min(_MAX_UNIDENTIFIED, _limit() // 16)


def first_reserved() -> int:
    """The lowest descriptor that clients can't use.

    The kernel always assigns the lowest free number, so a connection gets this one only when all lower ones
    are in use.
    """
    return _limit() - min(_RESERVED, _limit() // 3) - max_unidentified()


def _limit() -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
