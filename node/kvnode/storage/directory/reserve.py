"""The disk space that a member keeps free: deletions and compactions need some before they free any."""

from typing import Final

__all__ = ["RESERVE_BYTES", "default_reserve_bytes"]

#: Enough for LevelDB to rewrite one part of the state, which it does 64 MiB at a time.
RESERVE_BYTES: Final = 128 * 2**20


def default_reserve_bytes(volume_bytes: int) -> int:
    return min(RESERVE_BYTES, volume_bytes // 10)
