"""Records the promotion of a standby in the backup store.

Once a standby has taken over, its source cluster must not be restored automatically, or both would accept
writes. The standby's KVCluster shows the promotion, but may be lost together with the source's. So the
standby's archiver (its backup pod) also writes a marker to the store, and a restore checks for markers.

A standby knows its source's cluster ID, but not its backup folder. The marker is therefore the empty file
``_takeovers/SOURCEID/NAMESPACE/NAME.STANDBYID``, next to the namespaces' folders.
"""

import asyncio
import logging
import re
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvclient import KvClientError
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvnode.pb.follow_pb2 import FollowState
from kvtools.changes.threads import in_thread
from kvtools.stores import DeniedError, StoreError, StoreOptions, open_store

from kvoperator.agent.errors import AgentError
from kvoperator.model.names import ANNOTATION_IGNORED_STANDBYS
from kvoperator.model.standbys import not_ignored, source_digest

__all__ = ["Standbys", "TakeoverMarks", "record_takeover"]

logger = logging.getLogger(__name__)

_FOLDER: Final = "_takeovers"
_MARK: Final = re.compile(rf"{_FOLDER}/([0-9a-f]+)/([^/]+/[^/.]+)(?:\.([0-9a-f]+))?")
_POLL_S: Final = 1.0
_IDLE_S: Final = 60.0


class TakeoverMarks:
    def __init__(self, location: str, options: StoreOptions) -> None:
        """Markers are neither written nor read unless ``location`` ends with a cluster's NAMESPACE/NAME."""
        found = re.fullmatch(r"(\w+://.+)/([^/]+/[^/]+)/?", location)
        root, self._own_name = found.groups() if found else ("", "")
        self._open = partial(open_store, root, options)

    def add(self, source_id: int, own_id: int) -> None:
        name = f"{_FOLDER}/{source_id:x}/{self._own_name}.{own_id:x}"
        # A locked bucket may refuse overwrites.
        if self._own_name and not (store := self._open()).exists(name):
            store.put(name, b"")

    def standbys_of(self, cluster_ids: Collection[int]) -> list[str]:
        """Return the other clusters that have replaced these as standbys, in the order of their markers."""
        try:
            files = (
                sorted(self._open().scan(_FOLDER), key=lambda file: file.modified) if self._own_name else []
            )
        except DeniedError:  # the credentials are only for the cluster's own folder
            return []
        standbys = (
            f"{mark[2]}@{mark[3]}" if mark[3] else mark[2]
            for mark in map(_MARK.fullmatch, (file.name for file in files))
            if mark and int(mark[1], 16) in cluster_ids and int(mark[3] or "0", 16) not in cluster_ids
        )
        # A marker of 0.11.0 has no ID, so one with this cluster's name may be its own.
        return [standby for standby in dict.fromkeys(standbys) if standby != self._own_name]


@dataclass(frozen=True, slots=True)
class Standbys:
    """What a restore can know of promoted standbys."""

    marks: TakeoverMarks
    ignored: Collection[str]
    source_digests: Collection[str]
    """Digests of the cluster IDs that promoted standbys have replaced, as far as the operator sees them."""

    def require_no_takeover(self, cluster_ids: Collection[int]) -> None:
        standbys = not_ignored(self.marks.standbys_of(cluster_ids), self.ignored) or [
            f"with status.follow.sourceClusterID {cluster_id:x}"
            for cluster_id in sorted(cluster_ids)
            if source_digest(cluster_id) in self.source_digests
        ]
        if standbys:
            raise AgentError(
                f"the standby {', '.join(standbys)} has taken over, so both would take writes. To restore "
                f"anyway, add its NAMESPACE/NAME@ID to this KVCluster's annotation "
                f"{ANNOTATION_IGNORED_STANDBYS}"
            )


async def record_takeover(client: Client, own_id: int, marks: TakeoverMarks) -> None:
    """Write the marker once this cluster, a standby, is promoted. Runs until cancelled."""
    while True:
        pause_s = _POLL_S
        with suppress(KvClientError):  # the other jobs report a cluster that doesn't answer
            try:
                state = (await control.status(client)).state
                is_standby = state.phase in (FollowState.FILLING, FollowState.FOLLOWING)
                # SWITCHED means promoted. Add the marker on every poll, because a lifecycle rule of the
                # bucket may have deleted it.
                if state.phase == FollowState.SWITCHED:
                    await in_thread(partial(marks.add, state.source_id, own_id))
                pause_s = _POLL_S if is_standby else _IDLE_S
            except StoreError as error:
                logger.warning("can't record for autoRestore whether the cluster is promoted: %s", error)
                pause_s = _IDLE_S
        await asyncio.sleep(pause_s)
