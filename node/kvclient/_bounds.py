"""The fields ``key`` and ``range_end`` of requests.  This imports nothing, so that kvctl starts quickly."""

__all__ = ["NUL", "bounds_from", "bounds_of_prefix", "prefix_end"]

NUL = b"\x00"


def prefix_end(key: bytes) -> bytes:
    """Return the first key after all that begin with ``key``; NUL (no upper bound) if there is none."""
    stripped = key.rstrip(b"\xff")
    if not stripped:
        return NUL
    return stripped[:-1] + bytes([stripped[-1] + 1])


def bounds_of_prefix(key: bytes) -> tuple[bytes, bytes]:
    return key or NUL, prefix_end(key)


def bounds_from(key: bytes) -> tuple[bytes, bytes]:
    return key or NUL, NUL
