"""Groups keys by their first path segments."""

from typing import Final

__all__ = ["PREFIX_BYTES", "prefix_of"]

PREFIX_BYTES: Final = 128
_SLASH: Final = 0x2F
_DOT: Final = 0x2E


def prefix_of(key: bytes) -> bytes:
    """Return a key's first two segments, or three if the second has a dot: ``/registry/GROUP/PLURAL/``."""
    # Compiled, this loop is faster than calls of ``find``.
    end, folders, has_dot = 0, 0, False
    for at in range(min(len(key), PREFIX_BYTES)):
        octet = key[at]
        if octet == _SLASH:
            end = at + 1
            folders += 1 if at else 0
            if folders == (3 if has_dot else 2):
                break
        elif octet == _DOT and folders == 1:
            has_dot = True
    return key[:end]
