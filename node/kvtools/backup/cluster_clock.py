"""Tracks the cluster's clock, so that an archive's timestamps don't depend on the archiver's own."""

from dataclasses import dataclass
from typing import Final

from kvclient._services.client import Client
from kvnode.pb.history_pb2 import HistoryStatusResponse

from kvtools.changes.continuity import history_of
from kvtools.changes.reader import now_ms

__all__ = ["ClusterClock"]

#: Smaller differences are ignored.  Otherwise the time would jitter with each answer.
_TOLERANCE_MS: Final = 250


@dataclass(slots=True)
class ClusterClock:
    """This machine's clock, plus the offset to the cluster's clock if the cluster reports its time."""

    offset_ms: int = 0

    def now_ms(self) -> int:
        return now_ms() + self.offset_ms

    async def adjust(self, client: Client) -> HistoryStatusResponse | None:
        """Update the offset from the cluster's history status.  Return that status, if there is one."""
        asked_ms = self.now_ms()
        status = await history_of(client)
        if status and not asked_ms - _TOLERANCE_MS <= status.time_ms <= self.now_ms() + _TOLERANCE_MS:
            self.offset_ms = status.time_ms - now_ms()
        return status
