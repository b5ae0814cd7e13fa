"""Metrics of readers: members that serve all requests, but never vote."""

from collections.abc import Iterator

from kvnode.rpc.metrics.text import Family, gauge, labelled
from kvnode.server.member import Member

__all__ = ["reader_metrics"]


def reader_metrics(member: Member) -> Iterator[Family]:
    is_reader = member.state.is_reader
    readers = member.readers
    yield gauge("kvnode_readers", "Readers in the cluster.", len(member.applier.membership.readers))
    yield gauge("kvnode_is_reader", "Whether this member is a reader.", is_reader)
    yield gauge(
        "kvnode_reader_caught_up",
        "Whether this member is a reader that has caught up with the leader.",
        is_reader and not readers.problem,
    )
    yield gauge(
        "kvnode_reader_lag_seconds",
        "Replication lag of this reader, measured twice a second; 0 on other members.",
        readers.lag_s if is_reader else 0,
    )
    yield labelled(
        "gauge",
        "kvnode_reader_lag_entries",
        "Committed log entries that a reader has not acknowledged. Only the leader reports it.",
        [((("To", f"{reader_id:x}"),), count) for reader_id, count in readers.missing_entries().items()],
    )
