"""Lets a reader see the store at one revision for as many steps as it takes.

A long read runs in *steps*, between which the event loop may apply writes, compact, or install a snapshot.
"""

from kvnode.mvcc.compaction import Hold
from kvnode.mvcc.errors import CompactedError, FutureRevisionError
from kvnode.mvcc.store import Store

__all__ = ["StoreView"]


class StoreView(Hold):
    """The store as it was at one revision, whatever is written later.

    A reader that takes several steps calls ``check`` at the start of each.  Inside ``with view``, compactions
    wait for the reader.  The reader must not wait for a client there, or a slow client would block them.

    Args:
        store: the store to read.  The view shows everything that its engine has written so far.
        is_writer: also show the open batch and transaction, up to their next change.
    """

    def __init__(self, store: Store, is_writer: bool = False) -> None:
        self.store = store
        #: The store's current revision and its compact revision when the view was made.
        self.revision = store.read_revision if is_writer else store.current_revision
        self.compact_revision = store.writer_compact_revision if is_writer else store.compact_revision
        self.oldest_revision = self.revision
        #: Limits the view to the middle of a transaction.  For example, with 2, ``RangeRead`` sees only the
        #: first two puts or deletions of ``revision``.  With 0, it sees all.
        self.changes = 0

    def __enter__(self) -> "StoreView":
        self.hold()
        return self

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        self.release()

    def hold(self) -> None:
        """Make compactions wait until ``release``."""
        self.check().compactor.held.add(self)

    def release(self) -> None:
        self.store.compactor.held.discard(self)

    def choose(self, revision: int) -> int:
        """Return the revision to read for a request.  0 or less selects the view's own revision.

        Raises:
            FutureRevisionError: it is above the view's revision.
            CompactedError: it is below the compact revision.  The compact revision itself can be read.
        """
        if revision <= 0:
            return self.revision
        if revision > self.revision:
            raise FutureRevisionError
        if revision < self.compact_revision or revision < self.store.compactor.intact_revision:
            raise CompactedError
        self.oldest_revision = min(self.oldest_revision, revision)
        return revision

    def check(self) -> Store:
        """Return the store to read in this step.  Installing a Raft snapshot replaces the store.

        Raises:
            CompactedError: records of a chosen revision may be gone.  If the view is held, only a snapshot
                can cause that.
        """
        while (replacement := self.store.replacement) is not None:
            if self in self.store.compactor.held:
                self.store.compactor.held.remove(self)
                replacement.compactor.held.add(self)
            self.store = replacement
        if self.oldest_revision < self.store.compactor.intact_revision:
            raise CompactedError
        return self.store
