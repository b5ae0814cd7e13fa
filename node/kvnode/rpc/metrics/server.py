"""Metrics of a member: consensus, requests, health, versions and features."""

from collections.abc import Iterator

from kvnode import __version__
from kvnode.api.probes import Probes
from kvnode.apply.commands import CommandKind
from kvnode.apply.levels import FEATURE_LEVEL
from kvnode.base.version import ETCD_VERSION
from kvnode.config.features import FEATURES
from kvnode.pb.rpc_pb2 import AlarmType
from kvnode.rpc.metrics.text import Family, counter, gauge, histogram, histograms, labelled
from kvnode.server.member import Member

__all__ = ["server_metrics"]


def server_metrics(member: Member, probes: Probes) -> Iterator[Family]:
    yield from _raft(member)
    yield from _requests(member)
    yield from _health(member, probes)
    yield from _info_metrics(member, probes)


def _raft(member: Member) -> Iterator[Family]:
    stats = member.stats
    yield gauge("etcd_server_has_leader", "Whether a leader is known.", member.consensus.node.leader_id != 0)
    yield gauge(
        "kvnode_can_serve",
        "Whether this member's linearizable reads end within a few seconds.",
        member.self_check.can_serve,
    )
    yield gauge(
        "kvnode_refuses_clients",
        "Whether this member refuses clients, so that they move to other members.",
        bool(member.departure.refusal()),
    )
    yield gauge("etcd_server_is_leader", "Whether this member leads.", member.consensus.node.is_leader)
    yield gauge("etcd_server_is_learner", "Whether this member is a learner.", member.state.is_learner)
    yield counter("etcd_server_leader_changes_seen_total", "Changes of leader.", stats.leader_changes)
    yield gauge("etcd_server_proposals_committed_total", "Commit index.", member.consensus.node.commit_index)
    yield gauge("etcd_server_proposals_applied_total", "Applied index.", member.applier.applied_index)
    yield gauge(
        "etcd_server_proposals_pending", "Writes that have not been applied yet.", stats.proposals_pending
    )
    yield counter("etcd_server_proposals_failed_total", "Writes that failed.", stats.proposals_failed)
    yield counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member, as leader, sent too late.",
        stats.heartbeat_send_failures,
    )
    yield counter(
        "etcd_server_learner_promote_successes", "Learners promoted by this member as leader.",
        stats.learner_promote_successes,
    )  # fmt: skip
    yield labelled(
        "counter",
        "etcd_server_learner_promote_failures",
        "Promotions of learners refused by this member as leader.",
        [((("Reason", reason),), count) for reason, count in sorted(stats.learner_promote_failures.items())],
    )
    yield gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "Whether this member is switching to a received snapshot.",
        stats.is_installing_snapshot,
    )
    yield gauge("etcd_debugging_auth_revision", "Revision of users and roles.", member.applier.auth.revision)
    yield gauge("kvnode_raft_term", "The member's term.", member.consensus.node.term)


def _requests(member: Member) -> Iterator[Family]:
    stats = member.stats
    operations = stats.operations
    yield histograms(
        "etcd_server_apply_duration_seconds",
        "Time to apply a command, without writing it to the disk.",
        {
            (("op", _op(kind)), ("success", str(succeeded).lower()), ("version", "v3")): durations_s
            for (kind, succeeded), durations_s in sorted(operations.applied_s.items())
        },
    )
    yield histograms(
        "etcd_server_range_duration_seconds",
        "Time to read a range, also within a transaction.",
        {
            (("success", success),): durations_s
            for success, durations_s in (("true", operations.range_s), ("false", operations.range_failed_s))
            if any(durations_s.counts)
        },
    )
    yield counter(
        "etcd_server_slow_apply_total", "Batches of entries that took too long to apply.", stats.slow_applies
    )
    yield counter(
        "kvnode_commands_skipped_total",
        "Commands of the log that this member skipped, because a bug made them fail. Kept across restarts,"
        " until you delete the file skipped-commands in the data directory.",
        stats.commands_skipped,
    )
    yield histogram("kvnode_apply_batch_duration_seconds", "Time to apply a batch of entries.", stats.apply_s)
    yield counter(
        "etcd_server_read_indexes_failed_total", "Linearizable reads that failed.", stats.read_indexes_failed
    )
    yield counter(
        "etcd_server_slow_read_indexes_total",
        "ReadIndex rounds that were not confirmed in time.",
        stats.slow_read_indexes,
    )
    yield counter(
        "kvnode_quota_compactions_total",
        "Compactions that this member began because the data neared the quota.",
        stats.quota_compactions,
    )
    quota_bytes = member.stats.file_quota_bytes or member.config.quota_backend_bytes
    yield gauge(
        "etcd_server_quota_backend_bytes",
        "Storage quota; 0 means none.",
        0 if quota_bytes is None else quota_bytes,
    )


#: Commands that have a different name in etcd.
_OPS = {
    CommandKind.COMPACT: "Compaction",
    CommandKind.MEMBER_ATTRIBUTES: "ClusterMemberAttrSet",
    CommandKind.DOWNGRADE: "DowngradeInfoSet",
    CommandKind.CLUSTER_VERSION: "ClusterVersionSet",
}


_KINDS = frozenset(CommandKind)


def _op(kind: int) -> str:
    """Return etcd's name for a kind of command."""
    if kind not in _KINDS:
        return str(kind)  # from a command that was refused as malformed
    known = CommandKind(kind)
    name = _OPS.get(known) or "".join(word.capitalize() for word in known.name.split("_"))
    return f"Auth{name}" if name.startswith(("User", "Role")) else name


def _health(member: Member, probes: Probes) -> Iterator[Family]:
    yield counter(
        "etcd_server_health_success", "Times that /health reported a healthy member.", probes.health_successes
    )
    yield counter(
        "etcd_server_health_failures",
        "Times that /health reported an unhealthy member.",
        probes.health_failures,
    )
    checks = sorted(probes.check_counts.items())
    yield labelled(
        "gauge",
        "etcd_server_healthcheck",
        "Whether a check of /livez or /readyz passed when it last ran.",
        [
            ((("name", name), ("type", kind)), counts.is_passing)
            for (kind, name), counts in checks
            if counts.passed or counts.failed
        ],
    )
    yield labelled(
        "counter",
        "etcd_server_healthchecks_total",
        "Checks that were run for /livez and /readyz.",
        [
            ((("name", name), ("status", status), ("type", kind)), count)
            for (kind, name), counts in checks
            for status, count in (("success", counts.passed), ("error", counts.failed))
            if count
        ],
    )
    yield labelled(
        "gauge",
        "etcd_debugging_server_alarms",
        "Raised alarms.",
        [
            ((("alarm_type", AlarmType.Name(AlarmType.ValueType(alarm))), ("server_id", f"{member_id:x}")), 1)
            for member_id, alarm in member.applier.alarms
        ],
    )


def _info_metrics(member: Member, probes: Probes) -> Iterator[Family]:
    def info(name: str, text: str, label: str, value: str) -> Family:
        return labelled("gauge", name, text, [(((label, value),), 1)])

    # As in etcd, only the major and minor version.
    cluster_version = ".".join(probes.cluster_version.split(".")[:2])
    yield info("etcd_server_version", "Version of etcd whose API is served.", "server_version", ETCD_VERSION)
    yield info("etcd_cluster_version", "API version of the cluster.", "cluster_version", cluster_version)
    yield info("etcd_server_id", "This member's ID in hex.", "server_id", f"{member.member_id:x}")
    yield info("kvnode_version", "This program's version.", "version", __version__)
    yield gauge("kvnode_feature_level", "Highest feature level that this program understands.", FEATURE_LEVEL)
    yield gauge(
        "kvnode_cluster_feature_level",
        "Feature level that the cluster uses. Only versions that understand it can be members.",
        member.applier.features.level,
    )
    gates = member.config.feature_gates
    yield labelled(
        "gauge",
        "etcd_server_feature_enabled",
        "Whether a feature gate is on.",
        [
            ((("name", name), ("stage", str(feature.stage))), gates[name])
            for name, feature in FEATURES.items()
        ],
    )
