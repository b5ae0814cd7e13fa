"""Presents the state as it is written to a backup.

A backup leaves out the replication state (``following``), the feature level and the usage of quotas.

A restored cluster is a new cluster.  It must accept writes, even if the original was a standby.  It also
needs its own *history*, a timeline of revisions with a unique ID, so the backup marks the original's history
as ended.

A *stamp* is a record with the leader's time.  The *seal* is the commit record of the last write batch.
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
    """Iterates over a view's records in key order, edited for a backup.

    If ``scan`` is given, it is called instead of ``view.iterate``.
    """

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
                # Skip the individual stamps.  ``History.end`` has copied them into meta records, which the
                # backup gets from ``edits``.
                if not is_stamp_key(key):
                    yield record
            elif key not in edits and not key.startswith((FOLLOW_KEY, USAGE_KEY)):
                yield record
