"""Metrics of the quotas for prefixes."""

from collections.abc import Iterator

from kvnode.apply.quotas.rules import printable_prefix
from kvnode.pb.quota_pb2 import QuotaUsage
from kvnode.rpc.metrics.text import Family, Labels, gauge, labelled
from kvnode.server.member import Member

__all__ = ["quota_metrics"]


def quota_metrics(member: Member) -> Iterator[Family]:
    ledger = member.applier.quotas
    operations = member.applier.store.operations
    yield gauge("kvnode_prefix_quota_rules", "Rules of quotas for prefixes.", len(ledger.table.by_pattern))
    yield gauge(
        "kvnode_prefix_quota_rules_counting",
        "Rules whose keys are not all counted yet.",
        len(ledger.uncounted),
    )
    yield labelled(
        "counter",
        "kvnode_prefix_quota_exceeded_total",
        "Writes over a prefix's quota, by what happened to them. Each member counts all that exceed keys or"
        " bytes, but only its own that exceed a rate.",
        [((("action", action),), count) for action, count in operations.over_quota.items()],
    )
    fullest = member.quotas.fullest if ledger.table.by_pattern else ()
    # Anybody can read metrics, so with authentication on they name no prefix, and show only the fullest
    # prefix of each mode.
    has_names = not member.applier.auth.is_enabled
    by_labels = {_labels(usage, has_names=has_names): usage for usage in reversed(fullest)}
    for name, text, field in (
        ("kvnode_prefix_quota_used_ratio", "Used share of the limit of keys or bytes", "used_ratio"),
        ("kvnode_prefix_quota_used_keys", "Keys", "used_keys"),
        ("kvnode_prefix_quota_used_bytes", "Bytes of keys and current values", "used_bytes"),
    ):
        values = [(labels, getattr(usage, field)) for labels, usage in by_labels.items()]
        yield labelled(
            "gauge",
            name,
            f"{text}, for the 20 fullest prefixes with a quota, or with auth, the fullest.",
            values,
        )


def _labels(usage: QuotaUsage, *, has_names: bool) -> Labels:
    mode = "report" if usage.rule.report_only else "enforce"
    if not has_names:
        return (("mode", mode),)
    return (
        ("mode", mode),
        ("prefix", printable_prefix(usage.prefix)),
        ("rule", printable_prefix(usage.rule.prefix)),
    )
