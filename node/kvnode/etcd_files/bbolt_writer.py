"""Writes the pages of a bbolt file from front to back, with one path of a tree in memory.

Children precede their parents, so the root is the last page.  The meta pages come first in the file, but
depend on its length.  So a stream needs two writers: one that only counts pages, and one that makes them.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final

from kvnode.etcd_files.pages import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    HEADER,
    IS_BUCKET,
    LEAF,
    LEAF_ELEMENT,
    Child,
    Meta,
)

__all__ = ["PAGE_BYTES", "BboltWriter"]

Pair = tuple[bytes, bytes]

#: The page size that etcd uses on most machines.
PAGE_BYTES: Final = 4096
#: Children of a branch.  The last branch of a level may have one more, which still fits into a page.
_CHILDREN: Final = 118


class BboltWriter:
    """Writes one file, or one transaction at the end of a file.

    Args:
        piece_bytes: The maximum size of each yielded piece.
        only_counts: Make no pages.  The pieces are empty then, and only let the caller do other work.
        page_count: How many pages the file has already.
    """

    def __init__(self, piece_bytes: int, *, only_counts: bool = False, page_count: int = 2) -> None:
        self._piece_bytes = piece_bytes
        self._only_counts = only_counts
        self.page_count = page_count
        #: Pages that were not yielded yet, and the number of the first one.
        self._pages: list[bytes] = []
        self._first_page = page_count
        #: For each level of the current tree, lowest first: the nodes without a parent yet.
        self._levels: list[list[Child]] = []

    def meta_pages(self) -> bytes:
        """Return the beginning of the file, once ``pieces`` has ended."""
        count = self.page_count
        return b"".join(Meta(2 - page, PAGE_BYTES, count - 1, count).encode(page) for page in (0, 1))

    def pieces(self, buckets: Iterable[tuple[bytes, Iterable[Pair]]]) -> Iterator[bytes]:
        """Yield the pages after the meta pages.  Buckets may come in any order; their keys must ascend."""
        roots: dict[bytes, int] = {}
        for name, pairs in buckets:
            roots[name] = yield from self.tree(pairs)
        yield from self.end(roots)

    def tree(self, pairs: Iterable[Pair], edge: Iterable[list[Child]] = ()) -> Generator[bytes, None, int]:
        """Write a bucket, and return its root page.

        ``edge`` has existing nodes that precede ``pairs`` in the tree, lowest level first.
        """
        self._levels = []
        for level, nodes in reversed(list(enumerate(edge))):
            for key, page in nodes:
                self._add(level, key, page)
        yield from self.leaves(pairs, lambda child: self._add(0, *child))
        return self._root() if self._levels else self._leaf([], 0)

    def leaves(self, pairs: Iterable[Pair], add: Callable[[Child], None]) -> Iterator[bytes]:
        """Write leaves, and pass each to ``add``."""
        for leaf, size_bytes in _split_into_leaves(pairs):
            add((leaf[0][0], self._allocate(size_bytes) if self._only_counts else self._leaf(leaf, 0)))
            if (self.page_count - self._first_page + 1) * PAGE_BYTES > self._piece_bytes:
                yield from self._flush()

    def end(self, roots: dict[bytes, int]) -> Iterator[bytes]:
        """Write the last page, which names the buckets."""
        self._leaf([(name, BUCKET.pack(root, 0)) for name, root in sorted(roots.items())], IS_BUCKET)
        yield from self._flush()

    def _flush(self) -> Iterator[bytes]:
        data = b"".join(self._pages)
        self._pages, self._first_page = [], self.page_count
        for at in range(0, len(data) or 1, self._piece_bytes):
            yield data[at : at + self._piece_bytes]

    def _add(self, level: int, key: bytes, page: int) -> None:
        while level >= len(self._levels):
            self._levels.append([])
        nodes = self._levels[level]
        nodes.append((key, page))
        # Write a full branch only when two more nodes are left over, so that the last branch of a level has
        # at least two children. bbolt panics when it rebalances a node that has no sibling.
        if len(nodes) == _CHILDREN + 2:
            self._add(level + 1, nodes[0][0], self._branch(nodes[:_CHILDREN]))
            del nodes[:_CHILDREN]

    def _root(self) -> int:
        level = 0
        while len(nodes := self._levels[level]) > 1:
            level += 1
            self._add(level, nodes[0][0], self._branch(nodes))
        return nodes[0][1]

    def _branch(self, children: list[Child]) -> int:
        table = []
        position = len(children) * BRANCH_ELEMENT.size
        for key, page in children:
            table.append(BRANCH_ELEMENT.pack(position, len(key), page))
            position += len(key) - BRANCH_ELEMENT.size
        return self._node(BRANCH, len(children), b"".join(table + [key for key, _ in children]))

    def _leaf(self, pairs: list[Pair], flags: int) -> int:
        table: list[bytes] = []
        data: list[bytes] = []
        position = len(pairs) * LEAF_ELEMENT.size
        pack = LEAF_ELEMENT.pack
        for pair in pairs:
            key_bytes, value_bytes = len(pair[0]), len(pair[1])
            table.append(pack(flags, position, key_bytes, value_bytes))
            position += key_bytes + value_bytes - 16  # relative to the next 16-byte element
            data += pair
        return self._node(LEAF, len(pairs), b"".join(table + data))

    def _node(self, kind: int, count: int, body: bytes) -> int:
        size_bytes = HEADER.size + len(body)
        page = self._allocate(size_bytes)
        if not self._only_counts:
            header = HEADER.pack(page, kind, count, self.page_count - page - 1)
            self._pages += (header, body, bytes(-size_bytes % PAGE_BYTES))
        return page

    def _allocate(self, size_bytes: int) -> int:
        page = self.page_count
        self.page_count += -(-size_bytes // PAGE_BYTES)
        return page


def _split_into_leaves(pairs: Iterable[Pair]) -> Iterator[tuple[list[Pair], int]]:
    """Divide pairs into leaves, each with its size.

    A leaf grows by overflow pages until at most an eighth of it is unused.  Otherwise values of a little over
    2 KiB would double the size of the file, which counts against etcd's quota.
    """
    leaf: list[Pair] = []
    used_bytes, capacity_bytes = HEADER.size, PAGE_BYTES
    for pair in pairs:
        pair_bytes = 16 + len(pair[0]) + len(pair[1])  # 16 is LEAF_ELEMENT.size
        if used_bytes + pair_bytes > capacity_bytes:
            if capacity_bytes - used_bytes <= capacity_bytes // 8:
                yield leaf, used_bytes
                leaf, used_bytes = [], HEADER.size
            capacity_bytes = used_bytes + pair_bytes + -(used_bytes + pair_bytes) % PAGE_BYTES
        leaf.append(pair)
        used_bytes += pair_bytes
    if leaf:
        yield leaf, used_bytes
