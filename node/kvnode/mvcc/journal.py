"""Lists recent changes in memory, so that a compaction can delete their records without reading them.

Each put or deletion gets an entry with:

- its key, and its *packed* revision: main and sub-revision in one integer
- the sizes of its record and of the record that it replaced, by which the engine counts the freed space
- its *trailers*: the metadata records that directly follow it in the engine, and have to be deleted too

The journal has the changes in the order of their records in the engine.  It may have gaps anywhere: it begins
empty, adds nothing while it is full, and leaves out unusual changes.  A compaction reads the gaps from the
engine, and deletes exactly the same records either way.
"""

from array import array
from collections import deque
from collections.abc import Sequence
from typing import Final

from kvnode.mvcc.revision import MAIN_SHIFT, WIDE_REVISION

__all__ = ["NEW_KEY", "SEAL", "STAMP", "Journal", "Page", "pack_sizes", "record_bytes_of", "stub_bytes_of"]

#: The trailers, as bits below ``_TRAILER_LIMIT``.  A seal ends a write batch; a stamp has the leader's time.
SEAL: Final = 1
STAMP: Final = 2
_TRAILER_LIMIT: Final = 4
#: A special value for ``replaced_sizes``: the key was not in the index, so no record was replaced.
NEW_KEY: Final = 1

#: Not ``Final``, so that tests can have short pages.
PAGE_ENTRIES = 256
#: The memory of an entry, of a key besides its bytes, and of an empty page.
_ENTRY_BYTES: Final = 33
_KEY_BYTES: Final = 48
_PAGE_BYTES: Final = 300
#: ``pack_sizes`` fits records and stubs below these sizes into 32 bits.
_RECORD_LIMIT: Final = 1 << 22
_STUB_LIMIT: Final = 1 << 10


def pack_sizes(record_bytes: int, stub_bytes: int) -> int:
    """Pack two sizes into one number.  Return 0, for unknown, if they don't fit.

    The *stub* is the record without a large value that is kept outside LevelDB, or else the whole record.
    """
    is_whole = stub_bytes == record_bytes
    if record_bytes >= _RECORD_LIMIT or not (is_whole or stub_bytes < _STUB_LIMIT):
        return 0
    return record_bytes * _STUB_LIMIT + (0 if is_whole else stub_bytes)


def record_bytes_of(sizes: int) -> int:
    return sizes // _STUB_LIMIT


def stub_bytes_of(sizes: int) -> int:
    return sizes % _STUB_LIMIT or sizes // _STUB_LIMIT


class Page:
    """The entries of successive changes, without a gap."""

    __slots__ = ("cursor", "keys", "memory_bytes", "numbers", "stop")

    def __init__(self, numbers: list[int]) -> None:
        self.keys: list[bytes] = []
        #: Three numbers per change: its packed revision, its sizes, and the replaced sizes with the trailers.
        #: The open page has a list, which is faster to fill.  A closed page has an array, which is smaller.
        self.numbers: Sequence[int] = numbers
        #: The position of the first entry that no compaction has handled.
        self.cursor = 0
        #: The packed revision of the first change after this page; 0 until there is one.
        self.stop = 0
        self.memory_bytes = _PAGE_BYTES

    @property
    def packed(self) -> int:
        """The packed revision of the entry at the cursor."""
        return self.numbers[3 * self.cursor]

    def entry(self) -> tuple[int, int, int]:
        """Return the entry at the cursor: the sizes, the replaced record's sizes, and the trailers."""
        last = self.numbers[3 * self.cursor + 2]
        return self.numbers[3 * self.cursor + 1], last // _TRAILER_LIMIT, last % _TRAILER_LIMIT


class Journal:
    """A queue of pages.  Writes append to the last page, and the compaction consumes the first."""

    def __init__(self) -> None:
        self.limit_bytes = self.memory_bytes = 0
        self._pages: deque[Page] = deque()
        #: The page that ``add`` appends to.  None if the last change was left out, because a page must not
        #: have a gap.
        self._open_page: Page | None = None
        self._open_numbers: list[int] = []

    def add(self, key: bytes, packed: int, sizes: int, replaced_sizes: int, is_key_shared: bool) -> None:
        """Add the store's next change.  ``is_key_shared`` says that the key's memory is counted already."""
        size_bytes = _ENTRY_BYTES if is_key_shared else _ENTRY_BYTES + _KEY_BYTES + len(key)
        # A full journal keeps its oldest entries, because the next compaction needs those.
        is_full = self.memory_bytes + size_bytes + _PAGE_BYTES > self.limit_bytes
        if is_full or not sizes or packed >> MAIN_SHIFT >= WIDE_REVISION:
            self.skip(packed)
            return
        page = self._open_page
        if page is None or len(page.keys) >= PAGE_ENTRIES:
            self.skip(packed)
            page = self._open_page = Page(self._open_numbers)
            self._pages.append(page)
            self.memory_bytes += page.memory_bytes
        page.keys.append(key)
        self._open_numbers.append(packed)
        self._open_numbers.append(sizes)
        self._open_numbers.append(replaced_sizes * _TRAILER_LIMIT)
        page.memory_bytes += size_bytes
        self.memory_bytes += size_bytes

    def skip(self, packed: int) -> None:
        """Close the open page before the change ``packed``.  Changes that aren't added then form a gap."""
        if self._open_page is not None:
            self._open_page.stop = packed
            self._open_page.numbers = array("Q", self._open_numbers)
            self._open_page = None
            self._open_numbers = []

    def add_trailer(self, kind: int) -> None:
        """Record that a seal or a stamp follows the store's last change."""
        if self._open_page is not None:
            self._open_numbers[-1] |= kind

    def first_page(self, moved_revision: int) -> Page | None:
        """Return the oldest page that has entries left, and drop the pages before it.

        Pages that begin at or below ``moved_revision`` are dropped too.  The engine may have rewritten those
        records to move their values, so the sizes in the journal may be stale.
        """
        while self._pages:
            page = self._pages[0]
            if page.cursor < len(page.keys) and page.packed >> MAIN_SHIFT > moved_revision:
                return page
            self._drop_page(self._pages.popleft())
        return None

    def resize(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        while self.memory_bytes > limit_bytes:
            self._drop_page(self._pages.pop())

    def _drop_page(self, page: Page) -> None:
        self.memory_bytes -= page.memory_bytes
        if page is self._open_page:
            self._open_page = None
            self._open_numbers = []
