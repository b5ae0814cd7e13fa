"""The state as a backup has it: without the source that the cluster follows, and without feature level 1.

A restored cluster is a new one, which must take writes.  A restore can't drop these records itself, because
it may be that of version 0.1.0.  They would take effect only after an upgrade, on one member after another.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.apply.following import FOLLOW_KEY
from kvnode.apply.levels import LEVEL_KEY
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import REVISION_PREFIX

__all__ = ["BackupView"]

_LEVEL_1: Final = (1).to_bytes(8, "big")


class BackupView:
    """The part of ``ReadView`` that ``SnapshotWriter`` uses: one pass over all records."""

    def __init__(self, view: ReadView) -> None:
        self._view = view

    def get(self, key: bytes, /) -> bytes | None:
        raise TypeError("a backup can only be read in order")

    def iterate(self, *_: object, **__: object) -> Iterator[tuple[bytes, bytes]]:
        records = self._view.iterate()
        for key, value in records:
            if not key.startswith(FOLLOW_KEY) and (key, value) != (LEVEL_KEY, _LEVEL_1):
                yield key, value
            if key >= REVISION_PREFIX:
                break
        yield from records
