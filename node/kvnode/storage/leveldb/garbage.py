"""Finds the parts of a state database that are worth rewriting, because many of their records are deleted.

LevelDB frees a record's space only when it merges the record's table with the one that has the deletion.  It
merges a level once that is full, and deletions are too small to fill one.  So without help, a database that
keeps 0.4 GB of values of 1 kB grows by everything that is written: to 3.2 GB after 3.2 million puts.

The counts are only in memory.  Garbage from before a restart may stay until a defragmentation.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from kvnode.storage.keyspace import revision_key

__all__ = ["BUCKET_REVISIONS", "Part", "parts_to_rewrite"]

#: Garbage is counted in buckets of this many successive revisions.
BUCKET_REVISIONS: Final = 4096
#: Rewrite about this much at a time.  Meanwhile the state's thread does nothing else.
PART_BYTES = 64 << 20
#: Rewrite a part once this share of it is garbage.  So freeing a byte rewrites at most three.
GARBAGE_SHARE: Final = 0.25


class Part(NamedTuple):
    """A range of keys."""

    start: bytes
    stop: bytes
    #: The buckets in this range that have garbage.
    buckets: list[int]


def parts_to_rewrite(
    garbage_bytes: Mapping[int, int], size_bytes: Callable[[bytes, bytes], int]
) -> list[Part]:
    """Return the parts with much garbage, oldest first.

    Args:
        garbage_bytes: The size of the deleted records in each bucket.
        size_bytes: Returns the space that a range of keys takes on disk.
    """
    buckets = sorted(garbage_bytes)
    parts = []
    first = 0

    def size_up_to(bucket: int) -> int:
        return size_bytes(_start(buckets[first]), _start(bucket + 1))

    while first < len(buckets):
        end = bisect_right(buckets, PART_BYTES, first + 1, key=size_up_to)
        in_part = buckets[first:end]
        # A small part needs as much garbage as a full one, because LevelDB rewrites whole tables.
        if sum(garbage_bytes[number] for number in in_part) >= GARBAGE_SHARE * max(
            PART_BYTES, size_up_to(in_part[-1])
        ):
            parts.append(Part(_start(in_part[0]), _start(in_part[-1] + 1), in_part))
        first = end
    return parts


def _start(bucket: int) -> bytes:
    return revision_key(bucket * BUCKET_REVISIONS, 0)
