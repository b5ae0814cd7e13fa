"""What became of a KVUser's quotas. The cluster's lane `quotas` sets them, because rules can conflict."""

from typing import Final

from kvoperator.clients.kube import Manifest
from kvoperator.model.quotas import QuotasReason
from kvoperator.user.cluster import UserCluster
from kvoperator.user.status import UserReason

__all__ = ["quota_problem"]

_REASONS: Final = {
    QuotasReason.PENDING: UserReason.QUOTA_PENDING,
    QuotasReason.NOT_SET: UserReason.QUOTA_NOT_SET,
    QuotasReason.FULL: UserReason.PREFIX_FULL,
}


def quota_problem(user: Manifest, cluster: UserCluster) -> tuple[UserReason, str] | None:
    if not user["spec"].get("quotas"):
        return None
    current = user["metadata"]["uid"], user["metadata"].get("generation", 0)
    for entry in cluster.user_quotas:
        if (entry["uid"], entry["generation"]) == current:
            return (_REASONS[entry["reason"]], entry["message"]) if entry["reason"] in _REASONS else None
    return UserReason.QUOTA_PENDING, f"KVCluster {cluster.name} has not set the quotas yet"
