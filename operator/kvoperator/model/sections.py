"""The sections of the status, with the fields that later passes read back. The CRD describes them all."""

from typing import Any, TypedDict

__all__ = [
    "BackupStatus",
    "FollowStatus",
    "QuotasStatus",
    "ReadersStatus",
    "RestartStatus",
    "RestoreStatus",
    "Sections",
    "StorageStatus",
    "TenantsStatus",
]


class BackupStatus(TypedDict, total=False):
    location: str
    latestTime: str
    latestRevision: int
    lastProofTime: str
    lastRequest: str


class FollowStatus(TypedDict, total=False):
    phase: str
    message: str
    revision: int
    sourceRevision: int
    lagSeconds: int
    """Missing until the standby's initial copy is complete; see `follow.awaits_fill`."""
    syncTime: str
    checkTime: str
    switchGeneration: int


class QuotasStatus(TypedDict, total=False):
    users: list[dict[str, Any]]


class ReadersStatus(TypedDict, total=False):
    """Later passes check only whether this section exists: if so, there may be readers to remove."""


class RestartStatus(TypedDict):
    cause: str
    count: int
    podUID: str
    time: str


class RestoreStatus(TypedDict, total=False):
    phase: str
    request: str


class StorageStatus(TypedDict, total=False):
    """See `cluster.plan.modes.storage.goal`."""

    size: str
    storageClassName: str
    outgrownSizes: list[str]
    edit: dict[str, str]


class TenantsStatus(TypedDict, total=False):
    """Its keys are namespaces. Only `kubectl kv` reads it."""


class Sections(TypedDict, total=False):
    backup: BackupStatus
    follow: FollowStatus
    quotas: QuotasStatus
    readers: ReadersStatus
    restarts: dict[str, RestartStatus]
    restore: RestoreStatus
    storage: StorageStatus
    tenants: TenantsStatus
