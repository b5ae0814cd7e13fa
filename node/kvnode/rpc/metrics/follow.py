"""Metrics of a standby or a migration, in which this cluster replicates ("follows") a source cluster."""

from collections.abc import Iterator

from kvnode.rpc.metrics.text import Family, gauge
from kvnode.server.member import Member

__all__ = ["follow_metrics"]


def follow_metrics(member: Member) -> Iterator[Family]:
    following = member.applier.following
    relay = member.forwarder.relay if following.is_on else None
    yield gauge("kvnode_following", "1 while the cluster follows a source.", int(following.is_on))
    yield gauge(
        "kvnode_fenced",
        "1 while the cluster refuses writes, because it was the source of a switchover.",
        int(bool(following.state.fenced_by)),
    )
    yield gauge(
        "kvnode_follow_filling",
        "1 during the initial sync from the source, while the cluster refuses clients.",
        int(following.is_filling),
    )
    yield gauge(
        "kvnode_follow_lag_seconds",
        "How far this member lags behind the source; 0 if the cluster has no source.",
        relay.lag_s if relay else 0,
    )
    yield gauge(
        "kvnode_follow_lag_revisions",
        "Revisions that the source had at the replicator's last report, and that this member lacks.",
        relay.source_revision - member.applier.store.current_revision if relay else 0,
    )
    yield gauge(
        "kvnode_follower_connected",
        "1 while the cluster's replicator is connected to this member.",
        int(relay is not None and relay.link is not None),
    )
