"""Reads the buckets of a bbolt file, one page at a time.

Only the meta pages have checksums, so no other number is trusted.  A walk visits no page twice and keeps only
one path of the tree in memory.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.etcd_files.pages import (
    BRANCH,
    BRANCH_ELEMENT,
    BUCKET,
    HEADER,
    IS_BUCKET,
    LEAF,
    LEAF_ELEMENT,
    START_BYTES,
    Child,
    newest_meta,
)
from kvnode.storage.errors import SnapshotError
from kvnode.system import read_at

__all__ = ["BboltReader"]

#: Every branch has two children or more, so no real tree is nearly this deep.
_MAX_DEPTH: Final = 40
#: A sanity limit.  A leaf has up to four large values, and etcd advises against requests above 10 MiB.
_MAX_NODE_BYTES: Final = 1 << 28
#: A sanity limit: etcd has ten buckets.
_MAX_BUCKETS: Final = 1000


class BboltReader:
    """The buckets in the first ``size_bytes`` of an open file.  All methods raise ``SnapshotError``."""

    def __init__(self, name: str, descriptor: int, size_bytes: int) -> None:
        self._name = name
        self._descriptor = descriptor
        meta = newest_meta(self.read(0, min(START_BYTES, size_bytes)))
        if meta is None:
            problem = "it ends too early" if size_bytes < 512 else "both of its meta pages are damaged"
            raise SnapshotError(name, problem)
        self.meta = meta
        if size_bytes < meta.size_bytes:
            raise SnapshotError(name, f"it ends too early, after {size_bytes} of {meta.size_bytes} bytes")
        #: bbolt removes empty leaves, but its repair tool replaces damaged leaves with empty ones.
        self.allows_empty_leaves = False

    def buckets(self) -> dict[bytes, bytes]:
        """Return the buckets by name, in order, each in the form that ``leaves`` takes."""
        found: dict[bytes, bytes] = {}
        for leaf in self._walk(self.meta.root, IS_BUCKET, False):
            found.update(leaf)
            if len(found) > _MAX_BUCKETS or sum(map(len, (*found, *found.values()))) > _MAX_NODE_BYTES:
                raise SnapshotError(self._name, "it is a bbolt database, but not one of etcd")
        return found

    def leaves(self, bucket: bytes, backwards: bool = False) -> Iterator[list[tuple[bytes, bytes]]]:
        """Yield the pairs of a bucket, a leaf at a time.  Within a leaf they always ascend."""
        if len(bucket) < BUCKET.size:
            raise self._damaged(self.meta.root, "has an incomplete bucket")
        if root := BUCKET.unpack_from(bucket)[0]:
            return self._walk(root, 0, backwards)
        inline = bucket[BUCKET.size :]
        if len(inline) < HEADER.size or HEADER.unpack_from(inline)[1] != LEAF:
            raise self._damaged(self.meta.root, "has a bucket without a leaf")
        return iter([self._pairs(self.meta.root, inline, 0)])

    def right_edge(self, root: int) -> tuple[list[list[Child]], list[tuple[bytes, bytes]]]:
        """Return what ``BboltWriter.tree`` needs to append to a tree.  Each branch must fit into one page.

        Appending rewrites only the path from the root to the last leaf.  The first result lists the nodes
        that can be reused: the left siblings along that path, lowest level first.  The second has the pairs
        of the last leaf, which must be written again.  A large last leaf is listed as reusable instead.
        """
        visited = bytearray(self.meta.page_count // 8 + 1)
        edge: list[list[Child]] = []
        page = root
        while (node := self._node(page, visited))[0] == BRANCH:
            _, count, data = node
            children: list[Child] = []
            for at in range(HEADER.size, HEADER.size + count * BRANCH_ELEMENT.size, BRANCH_ELEMENT.size):
                position, key_bytes, page = BRANCH_ELEMENT.unpack_from(data, at)
                children.append((data[at + position : at + position + key_bytes], page))
            edge.insert(0, children[:-1])
        pairs = self._pairs(page, node[2], 0)
        if len(node[2]) <= 2 * self.meta.page_bytes:
            return edge, pairs
        edge = edge or [[]]
        edge[0].append((pairs[0][0], page))
        return edge, []

    def read(self, at: int, count: int) -> bytes:
        """Return exactly ``count`` bytes of the file."""
        try:
            data = read_at(self._descriptor, count, at)
        except OSError as error:
            raise SnapshotError(self._name, f"can't be read: {error.strerror}") from error
        if len(data) != count:
            raise SnapshotError(self._name, "it changed while it was read")
        return data

    def _walk(self, root: int, flags: int, backwards: bool) -> Iterator[list[tuple[bytes, bytes]]]:
        visited = bytearray(self.meta.page_count // 8 + 1)
        #: For each level, the pages that are still to visit, the next one last.
        path = [[root]]
        last = b""
        while path:
            if not path[-1]:
                path.pop()
                continue
            page = path[-1].pop()
            kind, count, data = self._node(page, visited)
            if kind == BRANCH:
                if not count or len(path) > _MAX_DEPTH:
                    raise self._damaged(page, "is a branch that leads to no leaf")
                table = data[HEADER.size : HEADER.size + count * BRANCH_ELEMENT.size]
                elements = list(BRANCH_ELEMENT.iter_unpack(table))
                # The first key must begin right after the table of elements.  This detects a corrupt element
                # count, which would otherwise silently drop whole subtrees.
                if elements[0][0] != len(table):
                    raise self._damaged(page, "has a wrong element")
                children = [element[2] for element in elements]
                path.append(children if backwards else children[::-1])
            elif pairs := self._pairs(page, data, flags):
                if pairs[0][0] <= last and not backwards:
                    raise self._damaged(page, "has keys that are out of order")
                last = pairs[-1][0]
                yield pairs
            elif page != root and not self.allows_empty_leaves:
                raise self._damaged(page, "is an empty leaf")

    def _node(self, page: int, visited: bytearray) -> tuple[int, int, bytes]:
        """Return the kind of a page, its number of elements, and its bytes.  Mark it in ``visited``."""
        if not 2 <= page < self.meta.page_count:
            raise self._damaged(page, "is in use, but outside of the database")
        at = page * self.meta.page_bytes
        data = self.read(at, self.meta.page_bytes)
        number, kind, count, overflow_pages = HEADER.unpack_from(data)
        if number != page or kind not in (BRANCH, LEAF):
            raise self._damaged(page, "has a wrong header")
        capacity_bytes = (1 + overflow_pages) * self.meta.page_bytes
        needed_bytes = HEADER.size + count * LEAF_ELEMENT.size
        if page + overflow_pages >= self.meta.page_count or needed_bytes > capacity_bytes:
            raise self._damaged(page, "has a wrong length")
        if overflow_pages and kind == LEAF and count:
            # Take the length from the last element, so that a corrupt overflow count can't cause a huge read.
            last_at = needed_bytes - LEAF_ELEMENT.size
            element = data[last_at:needed_bytes] if needed_bytes <= len(data) else self.read(at + last_at, 16)
            needed_bytes = max(needed_bytes, last_at + sum(LEAF_ELEMENT.unpack(element)[1:]))
            if needed_bytes > min(capacity_bytes, _MAX_NODE_BYTES):
                raise self._damaged(page, "has a wrong length")
        for used in range(page, page + 1 + overflow_pages):
            if visited[used >> 3] >> (used & 7) & 1:
                raise self._damaged(used, "is used twice")
            visited[used >> 3] |= 1 << (used & 7)
        return kind, count, self.read(at, needed_bytes) if needed_bytes > len(data) else data

    def _pairs(self, page: int, data: bytes, flags: int) -> list[tuple[bytes, bytes]]:
        end: int = HEADER.size + HEADER.unpack_from(data)[2] * LEAF_ELEMENT.size
        if end > len(data):
            raise self._damaged(page, "has a wrong length")
        pairs: list[tuple[bytes, bytes]] = []
        # The page header and each element take 16 bytes.
        at, last = 0, b""
        for found_flags, position, key_bytes, value_bytes in LEAF_ELEMENT.iter_unpack(data[16:end]):
            at += 16
            value_at = end + key_bytes
            key = data[end:value_at]
            if at + position != end or found_flags != flags:
                raise self._damaged(page, "has a wrong element")
            if key <= last:
                raise self._damaged(page, "has keys that are out of order")
            last, end = key, value_at + value_bytes
            pairs.append((key, data[value_at:end]))
        if end > len(data):
            raise self._damaged(page, "has a wrong length")
        return pairs

    def _damaged(self, page: int, problem: str) -> SnapshotError:
        return SnapshotError(self._name, f"it is damaged: page {page} {problem}")
