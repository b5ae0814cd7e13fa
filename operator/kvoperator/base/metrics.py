"""The operator's Prometheus metrics, about itself and about its clusters."""

from collections.abc import Mapping

from kvnode import __version__
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

from kvoperator.base.backup_metrics import BackupMetrics
from kvoperator.model.conditions import ConditionStatus, overall_severity
from kvoperator.model.reasons import Severity
from kvoperator.model.status import ClusterStatus

__all__ = ["Metrics"]


class Metrics:
    """The metrics have their own registry, so that only those defined here are exported."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        labels = ["namespace", "name"]
        version = Gauge("kvoperator_version", "This program's version.", ["version"], registry=self.registry)
        version.labels(__version__).set(1)
        self.passes = Counter(
            "kvoperator_reconcile_passes",
            "Reconciliations of KVClusters and KVSnapshots, by outcome.",
            ["outcome"],
            registry=self.registry,
        )
        self.pass_seconds = Histogram(
            "kvoperator_reconcile_duration_seconds",
            "Duration of a KVCluster's reconciliation.",
            buckets=(0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30),
            registry=self.registry,
        )
        self.actions = Counter(
            "kvoperator_actions",
            "Attempted actions, by kind and outcome.",
            ["action", "outcome"],
            registry=self.registry,
        )
        self.snapshots = Counter(
            "kvoperator_snapshots",
            "Finished snapshots, by phase: Succeeded or Failed.",
            ["phase"],
            registry=self.registry,
        )
        self.is_leader = Gauge(
            "kvoperator_is_leader",
            "1 while this operator holds the Lease, otherwise 0.",
            registry=self.registry,
        )
        self._voters = Gauge("kvoperator_cluster_voters", "Voting members.", labels, registry=self.registry)
        self._learners = Gauge("kvoperator_cluster_learners", "Learners.", labels, registry=self.registry)
        self._wanted_replicas = Gauge(
            "kvoperator_cluster_wanted_replicas",
            "Members that the spec asks for.",
            labels,
            registry=self.registry,
        )
        self._ready_replicas = Gauge(
            "kvoperator_cluster_ready_replicas", "Pods that are ready.", labels, registry=self.registry
        )
        self._condition = Gauge(
            "kvoperator_cluster_condition",
            "1 for the current status of a condition (True, False or Unknown), 0 for the other two.",
            [*labels, "condition", "status"],
            registry=self.registry,
        )
        self._severity = Gauge(
            "kvoperator_cluster_severity",
            "1 for the cluster's severity (fine, in progress, needs a person or broken), 0 for the others.",
            [*labels, "level"],
            registry=self.registry,
        )
        self._exported_conditions: dict[tuple[str, str], dict[str, str]] = {}
        self._exported_expiries: dict[tuple[str, str], Mapping[str, float]] = {}
        self._operation = Gauge(
            "kvoperator_cluster_operation_started_seconds",
            "When the current change began, in seconds since the epoch; 0 if there is none.",
            labels,
            registry=self.registry,
        )
        self._zones = Gauge(
            "kvoperator_cluster_zones",
            "Zones with a healthy voter; 0 if unknown.",
            labels,
            registry=self.registry,
        )
        self._check_time = Gauge(
            "kvoperator_cluster_checked_seconds",
            "When the operator last checked the cluster, in seconds since the epoch.",
            labels,
            registry=self.registry,
        )
        self._expiry = Gauge(
            "kvoperator_cluster_certificate_expiry_seconds",
            "When a Secret's certificate, or a CA above it, expires, in seconds since the epoch.",
            [*labels, "secret"],
            registry=self.registry,
        )
        self._tenant_usage = Gauge(
            "kvoperator_tenant_quota_used_ratio",
            "Used share of the fullest quota of a granted namespace, which is in the label tenant.",
            [*labels, "tenant"],
            registry=self.registry,
        )
        self._exported_usage: dict[tuple[str, str], Mapping[str, float]] = {}
        self.backups = BackupMetrics(self.registry)

    def show_tenants(self, namespace: str, name: str, used: Mapping[str, float]) -> None:
        exported = self._exported_usage.pop((namespace, name), {})
        for tenant in exported.keys() - used.keys():
            self._tenant_usage.remove(namespace, name, tenant)
        for tenant, ratio in used.items() - exported.items():
            self._tenant_usage.labels(namespace, name, tenant).set(ratio)
        if used:
            self._exported_usage[namespace, name] = used

    def show_expiries(self, namespace: str, name: str, expiries_s: Mapping[str, float]) -> None:
        if self._exported_expiries.get((namespace, name)) == expiries_s:
            return  # `remove_by_labels` is slow: it scans the series of all clusters
        self._exported_expiries[namespace, name] = dict(expiries_s)
        self._expiry.remove_by_labels({"namespace": namespace, "name": name})
        for secret, expiry_s in expiries_s.items():
            self._expiry.labels(namespace, name, secret).set(expiry_s)

    def show(self, namespace: str, name: str, status: ClusterStatus, wanted: int | None) -> None:
        """Update the metrics of a cluster after a pass."""
        for gauge, value in (
            (self._voters, status.voters),
            (self._learners, status.learners),
            (self._wanted_replicas, wanted),
            (self._ready_replicas, status.ready_replicas),
        ):
            # Remove the series while the value is unknown.
            if value is None:
                gauge.remove_by_labels({"namespace": namespace, "name": name})
            else:
                gauge.labels(namespace, name).set(value)
        self._zones.labels(namespace, name).set(status.voter_zones or 0)
        if status.checked_s is not None:
            self._check_time.labels(namespace, name).set(status.checked_s)
        operation = status.operation
        self._operation.labels(namespace, name).set(operation.started_s if operation is not None else 0)
        severity = overall_severity(status.conditions)
        for possible in Severity:
            self._severity.labels(namespace, name, possible.value).set(possible is severity)
        self._export_conditions(
            namespace, name, {condition.type: condition.status for condition in status.conditions}
        )

    def _export_conditions(self, namespace: str, name: str, statuses: dict[str, str]) -> None:
        exported = self._exported_conditions.get((namespace, name), {})
        for kind in exported.keys() - statuses.keys():
            self._condition.remove_by_labels({"namespace": namespace, "name": name, "condition": kind})
        self._exported_conditions[namespace, name] = statuses
        for kind, status in sorted(statuses.items() - exported.items()):
            for possible in ConditionStatus:
                self._condition.labels(namespace, name, kind, possible.value).set(status == possible.value)

    def stand_by(self) -> None:
        """Only the Lease's holder reports on clusters."""
        self.is_leader.set(0)
        for key in {*self._exported_conditions, *self._exported_expiries}:
            self.forget(*key)

    def forget(self, namespace: str, name: str) -> None:
        """Remove the series of a deleted cluster."""
        self._exported_conditions.pop((namespace, name), None)
        self._exported_expiries.pop((namespace, name), None)
        self.backups.show(namespace, name, {})
        self.show_tenants(namespace, name, {})
        for gauge in (
            self._voters,
            self._learners,
            self._wanted_replicas,
            self._ready_replicas,
            self._zones,
            self._check_time,
            self._operation,
            self._condition,
            self._severity,
            self._expiry,
        ):
            gauge.remove_by_labels({"namespace": namespace, "name": name})
