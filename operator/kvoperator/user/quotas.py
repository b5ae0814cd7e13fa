"""Reads the state of a KVUser's quotas from the KVCluster's status.

`cluster.lanes.quotas` sets all quotas in one place, because their rules can conflict.
"""

from typing import Final

from kvoperator.clients.kube import Manifest
from kvoperator.model.conditions import Reason
from kvoperator.user.cluster import UserCluster

__all__ = ["quota_problem"]

_REASONS: Final = {
    Reason.PENDING: Reason.QUOTA_PENDING,
    Reason.QUOTA_NOT_SET: Reason.QUOTA_NOT_SET,
    Reason.PREFIX_FULL: Reason.PREFIX_FULL,
}


def quota_problem(user: Manifest, cluster: UserCluster) -> tuple[Reason, str] | None:
    current = user["metadata"]["uid"], user["metadata"].get("generation", 0)
    for entry in cluster.user_quotas:
        if (entry["uid"], entry["generation"]) == current:
            return (_REASONS[entry["reason"]], entry["message"]) if entry["reason"] in _REASONS else None
    if not user["spec"].get("quotas"):
        return None
    return Reason.QUOTA_PENDING, f"KVCluster {cluster.name} has not set the quotas yet"
