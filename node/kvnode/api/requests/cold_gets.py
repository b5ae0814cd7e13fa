"""Batches the disk reads of gets whose values are not in the page cache."""

from collections.abc import Callable
from itertools import islice

from kvnode.api.gate import Gate
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.base.steps import Steps
from kvnode.storage.engine import PREFETCH_RECORDS

__all__ = ["ColdGets"]


class ColdGets:
    """Runs one prefetch at a time.  Gets that arrive meanwhile share the next.

    Waiting gets still count in their admission windows, which limits their number.
    """

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        #: Each get's retry callback, and the packed revision of the record that it needs.  The oldest is
        #: first.
        self._waiting: dict[Callable[[bool], None], int] = {}
        self._is_running = False

    def add(self, packed: int, retry: Callable[[bool], None]) -> None:
        """Call ``retry`` after a prefetch.  If passed True, it must read even if that blocks on disk."""
        self._waiting[retry] = packed
        if not self._is_running:
            self._is_running = True
            this_scheduler().start(self._steps(), Priority.CLIENT, self._ended)

    def _steps(self) -> Steps[None]:
        while batch := dict(islice(self._waiting.items(), PREFETCH_RECORDS)):
            yield self._gate.applier.store.prefetch(batch.values())
            for position, retry in enumerate(batch):
                del self._waiting[retry]
                # The oldest get must finish, so that every batch makes progress.
                retry(position == 0)
                yield None

    def _ended(self, _: object) -> None:
        """Retry the gets that a failed prefetch has left behind.  Their own reads report the error."""
        self._is_running = False
        waiting, self._waiting = self._waiting, {}
        for retry in waiting:
            retry(True)
