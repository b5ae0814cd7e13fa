"""Counters of one member, kept as plain numbers so that counting costs an addition.

``kvnode.rpc.metrics`` reads them for Prometheus; this module does not depend on it.
"""

import time

from kvnode.base.counting import Histogram, doubling
from kvnode.mvcc.operations import Operations

__all__ = ["MemberStats", "PeerStats"]

#: Upper bounds of histograms, doubling as in etcd: fsyncs and commits, defragmentations, snapshots, hashes.
DISK_BUCKETS_S = doubling(0.001, 14)
DEFRAGMENT_BUCKETS_S = doubling(0.1, 13)
SNAPSHOT_BUCKETS_S = doubling(0.01, 17)
HASH_BUCKETS_S = doubling(0.01, 15)
#: Round trips between members, snapshots between members, batches of entries applied.
ROUND_TRIP_BUCKETS_S = doubling(0.0001, 16)
PEER_SNAPSHOT_BUCKETS_S = doubling(0.1, 10)
APPLY_BUCKETS_S = doubling(0.0001, 20)
#: Slices of a compaction and whole compactions, in milliseconds.
SLICE_BUCKETS_MS = doubling(1, 13)
COMPACTION_BUCKETS_MS = doubling(100, 14)


class PeerStats:
    """Traffic between this member and another one."""

    def __init__(self) -> None:
        self.is_connected = False
        #: The URL and the reason of the last failure to connect; empty while it is connected.
        self.dial_failure = ""
        #: How often the connection to it was lost.
        self.disconnects = 0
        self.sent_bytes = 0
        self.received_bytes = 0
        self.send_failures = 0
        self.receive_failures = 0
        self.round_trip_s = Histogram(ROUND_TRIP_BUCKETS_S)
        self.snapshots_sent = 0
        self.snapshots_not_sent = 0
        self.snapshots_sending = 0
        self.snapshot_send_s = Histogram(PEER_SNAPSHOT_BUCKETS_S)
        self.snapshots_received = 0
        self.snapshots_not_received = 0
        self.snapshots_receiving = 0
        self.snapshot_receive_s = Histogram(PEER_SNAPSHOT_BUCKETS_S)


class MemberStats:
    """A member's counters about itself.  They only grow, except those with a comment "Current value"."""

    def __init__(self) -> None:
        #: Operations of the state machine, over all states that this process has used.
        self.operations = Operations(time.perf_counter)
        self.leader_changes = 0
        self.proposals_failed = 0
        #: Current value.
        self.proposals_pending = 0
        self.heartbeat_send_failures = 0
        self.learner_promote_successes = 0
        #: By reason.
        self.learner_promote_failures: dict[str, int] = {}
        self.slow_applies = 0
        self.commands_skipped = 0
        #: In Unix seconds; 0 while ``commands_skipped`` is.
        self.last_skip_s = 0
        self.apply_s = Histogram(APPLY_BUCKETS_S)
        self.read_indexes_failed = 0
        self.slow_read_indexes = 0
        self.wal_fsync_s = Histogram(DISK_BUCKETS_S)
        self.disk_stalls = 0
        #: Current values.
        self.is_disk_stalled = False
        self.is_db_file_behind = False
        #: Current values, as of the last check.
        self.disk_free_bytes = 0
        self.disk_reserve_bytes = 0
        #: Size of the entries written to the log.
        self.log_bytes = 0
        self.backend_commit_s = Histogram(DISK_BUCKETS_S)
        self.snapshot_s = Histogram(SNAPSHOT_BUCKETS_S)
        self.defragment_s = Histogram(DEFRAGMENT_BUCKETS_S)
        #: Current values.
        self.is_defragmenting = False
        self.is_installing_snapshot = False
        #: The time to store a snapshot from the leader, and the time of its final sync.
        self.state_save_s = Histogram(PEER_SNAPSHOT_BUCKETS_S)
        self.state_sync_s = Histogram(DISK_BUCKETS_S)
        self.hash_s = Histogram(HASH_BUCKETS_S)
        self.hash_revision_s = Histogram(HASH_BUCKETS_S)
        #: Unix time at which the last compaction began, or 0 if there was none.
        self.compaction_begun_s = 0.0
        self.compaction_slice_ms = Histogram(SLICE_BUCKETS_MS)
        self.compaction_ms = Histogram(COMPACTION_BUCKETS_MS)
        self.quota_compactions = 0
        #: Current value: the quota that ``--quota-file`` gives, or 0.
        self.file_quota_bytes = 0
        self.lease_renewed = 0
        self.lease_expired = 0
        self.peers: dict[int, PeerStats] = {}
        self._unknown_peers = PeerStats()

    def add_peer(self, member_id: int) -> PeerStats:
        """Return the counters for another member, created on first use."""
        return self.peers.setdefault(member_id, PeerStats())

    def peer(self, member_id: int) -> PeerStats:
        """Return the counters for another member.

        IDs never passed to ``add_peer`` share one set of counters, because without TLS anybody can invent
        IDs.
        """
        return self.peers.get(member_id, self._unknown_peers)
