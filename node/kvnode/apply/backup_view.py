"""The state as a backup has it: without the cluster's source, its feature level and the usage of its quotas.

A restored cluster is a new one, which must take writes and needs a history of its own.  So the history in a
backup has ended.  A restore can't make these changes itself, because it may be that of version 0.1.0.  They
would take effect only after an upgrade, on one member after another.
"""

from collections.abc import Callable, Iterator
from heapq import merge

from kvnode.apply.following import FOLLOW_KEY
from kvnode.apply.history import History
from kvnode.apply.levels import LEVEL_KEY
from kvnode.apply.quotas.ledger import USAGE_KEY
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import REVISION_PREFIX, is_stamp_key
from kvnode.storage.seal import read_seal

__all__ = ["BackupView"]


class _Edits(dict[bytes, bytes | None]):
    """Writes that never reach the engine.  None is a deletion."""

    def put(self, key: bytes, value: bytes, /) -> None:
        self[key] = value

    def delete(self, key: bytes, /) -> None:
        self[key] = None


class BackupView:
    """The records of a view as a backup has them, in order.  ``scan`` replaces the view's ``iterate``."""

    def __init__(
        self, view: ReadView, scan: Callable[[], Iterator[tuple[bytes, bytes]]] | None = None
    ) -> None:
        self._view = view
        self._scan = scan or view.iterate

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        edits = _Edits({LEVEL_KEY: None})
        History(self._view).end(read_seal(self._view).revision, edits)
        added = sorted((key, value) for key, value in edits.items() if value is not None)
        return merge(added, self._unedited(edits))

    def _unedited(self, edits: _Edits) -> Iterator[tuple[bytes, bytes]]:
        for record in self._scan():
            key = record[0]
            if key >= REVISION_PREFIX:
                if not is_stamp_key(key):
                    yield record
            elif key not in edits and not key.startswith((FOLLOW_KEY, USAGE_KEY)):
                yield record
