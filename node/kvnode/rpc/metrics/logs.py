"""Metrics of the log and the audit log."""

from collections.abc import Iterator

from kvnode.logs.audit import AuditLog
from kvnode.logs.streams import dropped_lines
from kvnode.rpc.metrics.text import Family, counter, gauge

__all__ = ["log_metrics"]


def log_metrics(audit: AuditLog | None) -> Iterator[Family]:
    yield counter(
        "kvnode_log_lines_dropped_total",
        "Log lines dropped because the reader of stderr or stdout did not keep up.",
        dropped_lines(),
    )
    if audit is None:
        return
    yield counter("kvnode_audit_records_total", "Audit records written.", audit.written_count)
    yield gauge("kvnode_audit_records_waiting", "Audit records not written yet.", audit.waiting_count)
    yield counter(
        "kvnode_audit_records_dropped_total",
        "Audit records dropped because the log was full.",
        audit.dropped_count,
    )
    yield counter(
        "kvnode_audit_requests_refused_total",
        "Requests refused because the audit log was full.",
        audit.refused_count,
    )
