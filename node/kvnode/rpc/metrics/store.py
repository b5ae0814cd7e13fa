"""Metrics of keys, revisions, watches and leases."""

from collections.abc import Iterator

from kvnode.api.server import Services
from kvnode.rpc.metrics.text import Family, counter, gauge, histogram
from kvnode.server.member import Member

__all__ = ["store_metrics"]


def store_metrics(member: Member, services: Services) -> Iterator[Family]:
    yield from _operations(member)
    yield from _revisions(member)
    yield from _watches(member, services)
    yield from _leases(member)


def _operations(member: Member) -> Iterator[Family]:
    counts = member.stats.operations
    yield counter("etcd_mvcc_put_total", "Puts applied by this member.", counts.puts)
    yield counter("etcd_mvcc_delete_total", "Deletions applied by this member.", counts.deletes)
    yield counter("etcd_mvcc_range_total", "Ranges read on this member.", counts.ranges)
    yield counter(
        "etcd_mvcc_txn_total",
        "Transactions with more than one operation, applied by this member.",
        counts.txns,
    )
    yield gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Size of all keys and values that were put since the start.",
        counts.put_bytes,
    )


def _revisions(member: Member) -> Iterator[Family]:
    store, stats = member.applier.store, member.stats
    yield gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the state on disk.", member.state.db_size_bytes)
    yield gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the records in the state.",
        member.state.db_size_in_use_bytes,
    )
    yield histogram("etcd_mvcc_hash_duration_seconds", "Time to hash the whole state.", stats.hash_s)
    yield histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Time to hash the keys up to a revision.",
        stats.hash_revision_s,
    )
    yield gauge("etcd_debugging_mvcc_keys_total", "Keys that exist.", len(store))
    yield gauge("etcd_debugging_mvcc_current_revision", "The current revision.", store.current_revision)
    yield gauge(
        "etcd_debugging_mvcc_compact_revision", "The revision of the last compaction.", store.compact_revision
    )
    yield counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Records deleted by compactions.",
        stats.operations.compacted,
    )
    yield gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "When the last compaction began, in seconds since the epoch.",
        stats.compaction_begun_s,
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "How long each step of a compaction blocked the event loop.",
        stats.compaction_slice_ms,
    )
    yield histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Duration of compactions, including pauses.",
        stats.compaction_ms,
    )


def _watches(member: Member, services: Services) -> Iterator[Family]:
    hub = member.hub
    yield gauge("etcd_debugging_mvcc_watcher_total", "Watches.", len(hub))
    yield gauge("etcd_debugging_mvcc_slow_watcher_total", "Watches that have fallen behind.", hub.slow_count)
    yield gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", services.watch_streams)
    yield counter("etcd_debugging_mvcc_events_total", "Events delivered to watches.", hub.delivered_events)
    yield gauge(
        "etcd_debugging_mvcc_pending_events_total", "Events that wait for slow watches.", hub.pending_events
    )


def _leases(member: Member) -> Iterator[Family]:
    stats, counts = member.stats, member.stats.operations
    yield counter("etcd_debugging_lease_granted_total", "Leases granted.", counts.leases_granted)
    yield counter("etcd_debugging_lease_revoked_total", "Leases revoked.", counts.leases_revoked)
    yield counter(
        "etcd_debugging_lease_renewed_total", "Leases renewed by this member as leader.", stats.lease_renewed
    )
    yield histogram(
        "etcd_debugging_lease_ttl_total", "TTLs of granted leases, in seconds.", counts.lease_ttl_s
    )
    yield counter("etcd_debugging_server_lease_expired_total", "Leases expired.", stats.lease_expired)
