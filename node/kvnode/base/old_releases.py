"""What a member must assume about peers that run an older release, as during an upgrade.

``apply.levels`` decides which commands such peers understand.  The readers of old files are with the formats.
"""

from typing import Final

__all__ = ["unplanned_bytes_of_0_4_0"]

#: The buffers of 0.4.0 don't shrink with its memory limit, so they take up to this much more than planned.
_EXTRA_BUFFER_BYTES: Final = 22 * 2**20
#: The cache of 0.4.0 doesn't shrink as the data grows.  It fills the plan's spare share, up to this size.
_MAX_CACHE_BYTES: Final = 64 * 2**20


def unplanned_bytes_of_0_4_0(spare_bytes: int) -> int:
    """Return how much less memory a member of 0.4.0 has for data than today's plan for its limit says."""
    return min(spare_bytes, _MAX_CACHE_BYTES) + _EXTRA_BUFFER_BYTES
