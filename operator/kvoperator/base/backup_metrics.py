"""The metrics of each cluster's backups."""

from collections.abc import Mapping
from typing import Final

from prometheus_client import CollectorRegistry, Gauge

__all__ = ["BackupMetrics"]

_HELP: Final = {
    "last_success_seconds": "When the newest snapshot was taken, in seconds since the epoch; 0 if never.",
    "last_proof_seconds": "When a backup was last verified, in seconds since the epoch; 0 if never.",
    "next_seconds": "When the next snapshot is due, in seconds since the epoch.",
    "earliest_seconds": "The earliest time that can be restored, in seconds since the epoch.",
    "lag_seconds": "The age of the oldest change that a continuous backup may lack.",
    "at_risk_seconds": "The age of the latest state that can be restored. Missing if there may be none.",
    "gaps": "Periods within the window of a continuous backup that can't be restored.",
}


class BackupMetrics:
    def __init__(self, registry: CollectorRegistry) -> None:
        self._gauges = {
            key: Gauge(f"kvoperator_cluster_backup_{key}", text, ["namespace", "name"], registry=registry)
            for key, text in _HELP.items()
        }

    def show(self, namespace: str, name: str, values: Mapping[str, float]) -> None:
        """Set a cluster's series, and remove those without a value."""
        for key, gauge in self._gauges.items():
            if key in values:
                gauge.labels(namespace, name).set(values[key])
            else:
                gauge.remove(namespace, name)
