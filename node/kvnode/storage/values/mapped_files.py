"""Copies many scattered values out of the kernel's cache with one system call.

``preadv`` reads from only one offset in a file.  So a file from which lists (range requests) read many single
values is mapped into memory, and ``process_vm_writev`` copies a whole batch from the mappings without holding
the GIL.

Only the kernel ever touches a mapping.  So a read error or a truncated file fails that call, and causes no
SIGBUS.  Only pages that ``mincore`` has just reported as cached are copied, so the call waits for the disk
only if the kernel has dropped one since.  After any failure, ordinary reads take over and report the error.

Python's ``mmap`` doesn't work here: it hides the address of a read-only mapping, and takes a descriptor for
each mapping.
"""

import ctypes
import errno
import mmap
import os
import weakref
from array import array
from collections import Counter
from ctypes import c_int, c_int64, c_size_t, c_ssize_t, c_ulong, c_void_p
from time import monotonic
from typing import Final

from kvnode.base.steps import Steps
from kvnode.system import c_function

__all__ = ["MAX_EXTENTS", "PAGE_SHIFT", "MappedFiles"]

PAGE_SHIFT: Final = mmap.PAGESIZE.bit_length() - 1
#: The most that one system call takes (IOV_MAX).
MAX_EXTENTS: Final = 1024
#: After this many single reads from a file, map the file, or refresh its ``mincore`` result if it is already
#: mapped.  That costs about as much time as the reads did.  This constant and the next three are not
#: ``Final``, so that tests can change them.
SINGLE_READS = 48
#: How long a result of ``mincore`` is trusted.  After that, the pages may have been evicted.
TRUSTED_S = 0.25
#: A file is unmapped once no list has needed it for this long, because its pages count as resident memory.
IDLE_S = 5.0
#: The size of all mappings.  Their page tables take 1 MiB.
MAPPED_BYTES = 512 << 20

_MAP_FAILED: Final = c_void_p(-1).value
_mmap = c_function("mmap", c_void_p, c_void_p, c_size_t, c_int, c_int, c_int, c_int64)
_munmap = c_function("munmap", c_int, c_void_p, c_size_t)
_mincore = c_function("mincore", c_int, c_void_p, c_size_t, c_void_p)
_copy = c_function("process_vm_writev", c_ssize_t, c_int, c_void_p, c_ulong, c_void_p, c_ulong, c_ulong)


class _Mapping:
    """A file in memory, for as long as this object exists."""

    def __init__(self, address: int, size_bytes: int) -> None:
        self.address = address
        self.size_bytes = size_bytes
        self.pages = b""
        self.checked_s = 0.0
        weakref.finalize(self, _munmap, address, size_bytes)

    def check(self) -> None:
        """Find out which pages are cached."""
        pages = bytearray((self.size_bytes + mmap.PAGESIZE - 1) >> PAGE_SHIFT)
        has_failed = _mincore(self.address, self.size_bytes, _address_of(pages))
        self.pages = b"" if has_failed else bytes(pages)
        self.checked_s = monotonic()


class MappedFiles:
    """The mapped files of one state database, by their numbers.  For one thread at a time."""

    def __init__(self) -> None:
        self._mappings: dict[int, _Mapping] = {}
        self._single_reads: Counter[int] = Counter()
        self._is_supported = _copy is not None and ctypes.sizeof(c_void_p) == 8

    def cached_pages(self) -> dict[int, tuple[int, bytes]]:
        """Return the address of each usable file, and for each page a byte that is odd if it is cached."""
        since_s = monotonic() - TRUSTED_S
        return {
            number: (mapping.address, mapping.pages)
            for number, mapping in self._mappings.items()
            if mapping.checked_s > since_s
        }

    def gather(self, extents: list[int], size_bytes: int) -> memoryview | None:
        """Return a copy of all extents, each given by an address and a size.  None if one can't be read."""
        assert _copy is not None
        buffer = bytearray(size_bytes)
        sources = array("l", extents)
        target = array("l", (_address_of(buffer), size_bytes))
        # The kernel pins the "remote" side extent by extent, so ``process_vm_readv`` would be slower.
        copied = _copy(
            os.getpid(), sources.buffer_info()[0], len(extents) // 2, target.buffer_info()[0], 1, 0
        )
        if copied == size_bytes:
            return memoryview(buffer)
        if copied < 0 and ctypes.get_errno() not in (errno.EFAULT, errno.ENOMEM):
            self._is_supported = False  # a sandbox may forbid the call
        self.close()
        return None

    def count_single_reads(self, numbers: list[int], descriptors: dict[int, int]) -> None:
        """Count reads that took a system call each.  Map or recheck the most-read file if it is due."""
        self._single_reads.update(numbers)
        number = max(descriptors, key=self._single_reads.__getitem__)
        if self._is_supported and self._single_reads[number] >= SINGLE_READS:
            del self._single_reads[number]
            if mapping := self._mappings.get(number) or self._map(number, descriptors[number]):
                mapping.check()

    def _map(self, number: int, descriptor: int) -> _Mapping | None:
        try:
            size_bytes = os.fstat(descriptor).st_size
        except OSError:
            return None
        if size_bytes + sum(mapping.size_bytes for mapping in self._mappings.values()) > MAPPED_BYTES:
            return None
        address = _mmap(None, size_bytes, mmap.PROT_READ, mmap.MAP_SHARED, descriptor, 0)
        if address == _MAP_FAILED:
            return None
        mapping = self._mappings[number] = _Mapping(address, size_bytes)
        return mapping

    def unmap(self, number: int) -> None:
        """Forget a file.  A deleted one keeps its space for as long as it is mapped."""
        self._mappings.pop(number, None)
        self._single_reads.pop(number, None)

    def unmap_idle(self) -> Steps[None]:
        """Unmap the files that no list has needed lately, in a step for each."""
        # Reset the counts.  Otherwise even a rarely read file would reach SINGLE_READS eventually.
        self._single_reads.clear()
        since_s = monotonic() - IDLE_S
        for number in [number for number, mapping in self._mappings.items() if mapping.checked_s <= since_s]:
            self.unmap(number)
            yield None

    def close(self) -> None:
        """Unmap all files.  They are mapped again when needed."""
        self._mappings = {}


def _address_of(buffer: bytearray) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))
