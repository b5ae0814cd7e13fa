"""A KVCluster's spec with most of its fields."""

from typing import Any, Final

__all__ = ["FULL_SPEC"]

FULL_SPEC: Final[dict[str, Any]] = {
    "replicas": 3,
    "version": "0.10.0",
    "image": {"repository": "example.org/node", "pullPolicy": "Always"},
    "imagePullSecrets": [{"name": "pull"}],
    "storage": {"size": "1Gi", "storageClassName": "fast"},
    "resources": {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}},
    "antiAffinity": "Required",
    "podTemplate": {
        "metadata": {"labels": {"team": "storage"}, "annotations": {"note": "kept"}},
        "spec": {
            "nodeSelector": {"disk": "ssd"},
            "tolerations": [{"key": "dedicated", "operator": "Exists"}],
            "topologySpreadConstraints": [
                {"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway"}
            ],
            "priorityClassName": "high",
        },
    },
    "config": {
        "quota": "1Gi",
        "heartbeatIntervalMilliseconds": 200,
        "electionTimeoutMilliseconds": 2000,
        "logCompactionEntries": 50000,
        "autoCompaction": {"retentionSeconds": 3600},
        "maxRequestSize": "2Mi",
        "logLevel": "warn",
    },
    "repair": {"lostNodeTimeoutSeconds": 600},
}
