"""Makes the C library keep some freed memory.

By default, glibc returns the memory of a large answer to the kernel at once.  The next answer then takes a
page fault for every 4 KiB, which costs more than reading its data.

This module also makes all threads share one malloc arena.  Otherwise the event loop couldn't reuse the memory
of the keys that another thread has loaded.
"""

from typing import Final

from kvnode.system import tune_allocator

__all__ = ["keep_freed_memory"]

#: Enough for one page of a paginated list, with 500 large objects.
KEPT_BYTES: Final = 32 << 20
#: A larger block is always returned to the kernel.
BLOCK_BYTES: Final = 16 << 20


def keep_freed_memory() -> None:
    """Configure this process.  Does nothing with a C library that has no such settings."""
    tune_allocator("TRIM_THRESHOLD", KEPT_BYTES)
    tune_allocator("MMAP_THRESHOLD", BLOCK_BYTES)
    tune_allocator("ARENA_MAX", 1)
