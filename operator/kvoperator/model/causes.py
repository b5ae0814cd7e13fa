"""Why a member doesn't run, and the texts by which Kubernetes says so. Its Events have no codes for this."""

import re
from enum import StrEnum
from typing import Final

__all__ = ["Cause", "is_about_missing_class", "is_about_quota", "pod_cause_in"]


class Cause(StrEnum):
    """Why a member doesn't run, or doesn't answer."""

    CONTAINER_FAILED = "ContainerFailed"
    CRASH_LOOP = "CrashLoop"
    IMAGE_PULL_FAILED = "ImagePullFailed"
    INIT_FAILED = "InitFailed"
    MOUNT_FAILED = "MountFailed"
    NODE_LOST = "NodeLost"
    OUT_OF_MEMORY = "OutOfMemory"
    QUOTA_EXCEEDED = "QuotaExceeded"
    RESTORE_FAILED = "RestoreFailed"
    SECRET_MISSING = "SecretMissing"
    SNAPSHOT_MISSING = "SnapshotMissing"
    STORAGE_CLASS_MISSING = "StorageClassMissing"
    UNSCHEDULABLE = "Unschedulable"
    VOLUME_PENDING = "VolumePending"


_POD_TEXTS: Final = {
    Cause.IMAGE_PULL_FAILED: "ErrImage|ImagePull|InvalidImageName",
    Cause.CONTAINER_FAILED: "(Create|Run)Container(Config)?Error",
    Cause.SECRET_MISSING: 'secrets? "[^"]+" not found',
    Cause.MOUNT_FAILED: "[Mm]ount|[Aa]ttach",
}


def pod_cause_in(text: str) -> Cause | None:
    """The cause in a kubelet's warning, or in its reason for a waiting container."""
    return next((cause for cause, pattern in _POD_TEXTS.items() if re.search(pattern, text)), None)


def is_about_quota(warning: str) -> bool:
    """Whether a ResourceQuota has refused an object. The word alone may be part of the object's name."""
    return re.search("(exceeded|failed|insufficient|status unknown for) quota", warning) is not None


def is_about_missing_class(warning: str) -> bool:
    return re.search(r'storageclass\S* "[^"]*" not found', warning) is not None
