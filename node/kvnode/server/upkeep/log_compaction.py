"""Deletes old log entries, once the state that contains them is on disk.

A follower that needs a deleted entry must be sent a snapshot of the whole state database.  To avoid that
cost, the leader keeps extra entries for slow or unreachable members, within the limits below.
"""

import asyncio
import logging
from collections import deque

from kvnode.config.node import NodeConfig
from kvnode.raft.types import Index
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.jobs import Jobs
from kvnode.server.stats import MemberStats
from kvnode.server.upkeep.snapshots import Snapshots

__all__ = ["LogCompaction"]

#: A compaction starts after this many bytes of new entries, even if ``--snapshot-count`` is not reached.  It
#: also trims the log to this size, unless a peer needs more.
LOG_BYTES = 32 * 2**20
#: For a slow member, the log may grow to the size of the state; beyond that, a snapshot is cheaper.  It never
#: takes more than the free space divided by this.
FREE_SPACE_DIVISOR = 4
#: If the state is larger than this, the log also keeps up to this many bytes for an unreachable member.
#: Otherwise each restart in a busy cluster would cost a snapshot transfer.  Keeping more would slow down
#: startup, which reads the whole log.
ABSENCE_BYTES = 512 * 2**20
#: The log normally keeps at most this many entries.  Each takes some 200 bytes of memory, and slows startup.
MAX_ENTRIES = 500_000
#: A large snapshot takes minutes to send, and its receiver then needs all entries written meanwhile.  So
#: while a member catches up, the log may exceed ``MAX_ENTRIES``, up to one entry per this many bytes of
#: state.
STATE_BYTES_PER_ENTRY = 16 * 2**10
#: Delete this many entries at a time, and pause in between, because writes wait for a deletion.
SLICE_ENTRIES = 20_000
SLICE_PAUSE_S = 0.05

log = logging.getLogger(__name__)


class LogCompaction:
    """Deletes old entries of one member's log, but keeps those that slower members still need."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        snapshots: Snapshots,
        jobs: Jobs,
        stats: MemberStats,
    ) -> None:
        self._snapshot_count = config.snapshot_count
        self._catch_up_count = config.snapshot_catchup_entries
        self._consensus = consensus
        self._state = state
        self._snapshots = snapshots
        self._jobs = jobs
        self._stats = stats
        self._log = consensus.replica.log
        #: (index, bytes applied up to it since the start), about one per MiB.
        self._size_samples: deque[tuple[Index, int]] = deque()
        self._applied_bytes = 0
        #: The applied index and the applied bytes when the last compaction began.
        self._compacted_index: Index = 0
        self._compacted_bytes = 0

    def applied(self, index: Index, size_bytes: int) -> None:
        """Count applied entries, and compact the log once there are enough."""
        self._applied_bytes += size_bytes
        if not self._size_samples or self._applied_bytes - self._size_samples[-1][1] >= 1 << 20:
            self._size_samples.append((index, self._applied_bytes))
        kept_from = max(self._log.first_index() + self._catch_up_count, self._compacted_index)
        new_bytes = self._applied_bytes - self._compacted_bytes
        if index - kept_from >= self._snapshot_count or new_bytes >= LOG_BYTES:
            self._jobs.start("the compaction of the log", self._sync_and_compact)

    async def _sync_and_compact(self) -> None:
        """Sync the current state, then delete the log entries that it contains."""
        applier = self._state.applier
        index = applier.applied_index
        conf_state = applier.conf_state
        self._compacted_index = index
        self._compacted_bytes = self._applied_bytes
        await self._state.thread.run(applier.engine.sync, is_write=True)
        if self._state.applier is not applier:
            return
        self._log.create_snapshot(index, conf_state)
        keep_from = self._keep_from(index)
        if keep_from > self._log.first_index():
            for slice_end in range(self._log.first_index() + SLICE_ENTRIES, keep_from, SLICE_ENTRIES):
                self._log.compact(slice_end)
                await asyncio.sleep(SLICE_PAUSE_S)
            self._log.compact(keep_from)
            log.info("compacted the log up to index %d", keep_from)
        self._state.space_released.set()

    def _keep_from(self, index: Index) -> Index:
        """Choose where the log should begin, at ``index`` or before.  Forget the earlier samples."""
        needed_index = self._needed_by_peers()
        spare_bytes = min(self._state.db_size_bytes, self._stats.disk_free_bytes // FREE_SPACE_DIVISOR)
        if self._state.db_size_bytes > ABSENCE_BYTES and self._has_unreachable_peer():
            # A new leader doesn't know which entries the unreachable peer has, so keep as many as the limits
            # allow.
            keep_from = 0
            default_limit_bytes = max(LOG_BYTES, min(ABSENCE_BYTES, spare_bytes))
        else:
            keep_from = min(index - self._catch_up_count, needed_index)
            default_limit_bytes = LOG_BYTES
        while len(self._size_samples) > 1:
            sample_index, bytes_before = self._size_samples[0]
            limit_bytes = default_limit_bytes
            limit_entries = MAX_ENTRIES
            if sample_index > needed_index:
                limit_bytes = max(LOG_BYTES, spare_bytes)
                limit_entries = max(MAX_ENTRIES, self._state.db_size_bytes // STATE_BYTES_PER_ENTRY)
            if self._applied_bytes - bytes_before <= limit_bytes and index - sample_index <= limit_entries:
                break
            keep_from = max(keep_from, min(sample_index, index))
            self._size_samples.popleft()
        while len(self._size_samples) > 1 and self._size_samples[0][0] < keep_from:
            self._size_samples.popleft()
        return keep_from

    def _has_unreachable_peer(self) -> bool:
        """Return whether this member leads, and a peer is inactive or its match index is unknown."""
        node = self._consensus.node
        others = [peer for member_id, peer in node.status().progress.items() if member_id != node.member_id]
        return not all(peer.recent_active and peer.match_index for peer in others)

    def _needed_by_peers(self) -> Index:
        """Return the lowest index that an active peer has, in its log or in the state being sent to it.

        The log must keep the entries after that index.  Otherwise a member that joins a busy cluster could be
        sent one snapshot after another, because the log would never reach back to the previous snapshot.
        """
        first = self._log.first_index()
        needed_index = self._state.applier.applied_index
        for member_id, progress in self._consensus.node.status().progress.items():
            # A member that opens a large snapshot may be too busy to answer for a while.
            if not (progress.recent_active or progress.pending_snapshot):
                continue
            peer_index = max(progress.match_index, self._snapshots.sent_index(member_id))
            if peer_index + 1 >= first:
                needed_index = min(needed_index, peer_index)
        return needed_index
