"""Records whether the archived cluster is a standby, how far it lags, and whether it is fenced.

A cluster is fenced (refuses writes) once a standby has taken over from it.

Each change of state adds an empty file, such as ``fences/1-up`` or ``fences/2-lifted``, because a locked
bucket allows no deletions.
"""

import logging
from functools import partial
from typing import Final

from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvnode.pb.follow_pb2 import FollowState, FollowStatusResponse

from kvtools.backup.listing import Barrier, Listing
from kvtools.changes.threads import in_thread
from kvtools.migrate.fence import Fence
from kvtools.stores import Store

__all__ = ["BarrierRecorder", "standby_lag_ms"]

logger = logging.getLogger(__name__)

#: A standby with at most this lag counts as up to date.  `kvctl migrate` reports twice a second, and this
#: much delay is usual for a cluster that records no times.
_USUAL_LAG_S: Final = 5.0
_STANDBY_PHASES: Final = (FollowState.FILLING, FollowState.FOLLOWING)


async def standby_lag_ms(client: Client) -> int:
    """Return how far the cluster is behind its source; 0 if it keeps up, or is not a standby."""
    status = await _follow_status(client)
    keeps_up = control.is_lag_known(status) and status.lag_s <= _USUAL_LAG_S
    return 0 if keeps_up or status.state.phase not in _STANDBY_PHASES else int(1000 * status.lag_s) + 1


class BarrierRecorder:
    """Records why the cluster refuses writes, so that a restore can warn of it."""

    def __init__(self, client: Client, store: Store) -> None:
        self._client = client
        self._store = store
        self._recorded: dict[Barrier, bool] = {}
        self._was_fenced = False

    def forget(self) -> None:
        """Have the next update look at the store again: a lifecycle rule may have deleted a file."""
        self._recorded = {}

    async def update(self) -> None:
        """Ask the cluster, and record what has changed."""
        status = await _follow_status(self._client)
        # Below feature level 2, and on etcd, a fence is not in the status; it is stored as an
        # alarm.  `has_rival` looks for a fence of any other owner.  This process owns none, so it finds every
        # fence.
        is_fenced = (
            bool(status.state.fenced_by) if status.has_level_2 else await Fence(self._client, 0).has_rival()
        )
        present = {Barrier.FENCE: is_fenced, Barrier.STANDBY: status.state.phase in _STANDBY_PHASES}
        if present != self._recorded:
            await in_thread(partial(self._record, present))
            self._recorded = present
        if is_fenced and not self._was_fenced:
            logger.warning("the cluster was switched to a standby; back that one up to get new writes")
        self._was_fenced = is_fenced

    def _record(self, present: dict[Barrier, bool]) -> None:
        for barrier, is_up in present.items():
            number, was_up = Listing(self._store.scan(barrier)).barrier("", barrier)
            if is_up != was_up:
                self._store.put(f"{barrier}/{number + 1}-{'up' if is_up else 'lifted'}", b"")


async def _follow_status(client: Client) -> FollowStatusResponse:
    try:
        return await control.status(client)
    except FollowError:  # etcd, or a proxy
        return FollowStatusResponse()
