"""Metrics of the disk: durations, stalls and free space."""

from collections.abc import Iterator

from kvnode.rpc.metrics.text import Family, counter, gauge, histogram
from kvnode.server.stats import MemberStats

__all__ = ["disk_metrics"]


def disk_metrics(stats: MemberStats) -> Iterator[Family]:
    yield histogram(
        "etcd_disk_wal_fsync_duration_seconds", "Duration of synced writes to the log.", stats.wal_fsync_s
    )
    yield gauge("etcd_disk_wal_write_bytes_total", "Bytes of entries written to the log.", stats.log_bytes)
    yield histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Duration of writes to the state.",
        stats.backend_commit_s,
    )
    yield histogram(
        "etcd_disk_backend_snapshot_duration_seconds", "Time to stream a snapshot.", stats.snapshot_s
    )
    yield histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "Time to receive and store the state of another member.",
        stats.state_save_s,
    )
    yield histogram(
        "etcd_snap_db_fsync_duration_seconds",
        "Time to sync a received state to the disk.",
        stats.state_sync_s,
    )
    yield histogram(
        "etcd_disk_backend_defrag_duration_seconds", "Duration of defragmentations.", stats.defragment_s
    )
    yield gauge("kvnode_disk_stalled", "Whether a write to the disk has stalled.", stats.is_disk_stalled)
    yield gauge(
        "kvnode_db_file_withdrawn",
        "Whether member/snap/db is behind the member's data.",
        stats.is_db_file_behind,
    )
    yield counter("kvnode_disk_stalls_total", "Times that a write to the disk stalled.", stats.disk_stalls)
    yield gauge(
        "kvnode_disk_free_bytes", "Free space on the fuller of this member's disks.", stats.disk_free_bytes
    )
    yield gauge(
        "kvnode_disk_reserve_bytes", "Free space below which writes are refused.", stats.disk_reserve_bytes
    )
    yield gauge("etcd_disk_defrag_inflight", "Whether a defragmentation is running.", stats.is_defragmenting)
