"""What a member must assume about peers and tools of an older release, as during an upgrade.

``apply.levels`` decides which commands such peers understand.  The code that reads old file formats is in
each format's own module.
"""

from typing import Final

__all__ = ["DELETED_KEY_BYTES_OF_0_3_0", "may_be_tool_of_0_1_0", "unplanned_bytes_of_0_4_0"]

#: The memory that a member of 0.3.0 or older needs for each key that a write deletes.
DELETED_KEY_BYTES_OF_0_3_0: Final = 900
#: The buffers of 0.4.0 don't shrink with its memory limit, so they take up to this much more than planned.
_EXTRA_BUFFER_BYTES: Final = 22 * 2**20
#: The cache of 0.4.0 doesn't shrink as the data grows.  It fills the memory that the memory plan leaves
#: spare, up to this size.
_MAX_CACHE_BYTES: Final = 64 * 2**20


def may_be_tool_of_0_1_0(user_agent: str) -> bool:
    """Whether a client may be one of the tools of version 0.1.0.

    Those tools can read only kvcluster's snapshot format, but don't ask for it.  They can be recognized only
    by the user agent of their gRPC library, which other clients may use too.
    """
    return user_agent.startswith("grpc-python-asyncio/")


def unplanned_bytes_of_0_4_0(spare_bytes: int) -> int:
    """Return by how much the current memory plan overestimates the room for data on a member of 0.4.0."""
    return min(spare_bytes, _MAX_CACHE_BYTES) + _EXTRA_BUFFER_BYTES
