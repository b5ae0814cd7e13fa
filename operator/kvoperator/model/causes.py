"""Why a member doesn't run, and the texts by which Kubernetes says so. Its Events have no codes for this."""

import re
from typing import Final

from kvoperator.model.conditions import Reason

__all__ = ["NO_CLASS", "is_about_missing_class", "is_about_quota", "pod_cause_in"]

NO_CLASS: Final = "no storage class is set, and no existing volume fits"
_POD_TEXTS: Final = {
    Reason.IMAGE_PULL_FAILED: "ErrImage|ImagePull|InvalidImageName",
    Reason.CONTAINER_FAILED: "(Create|Run)Container(Config)?Error",
    Reason.SECRET_MISSING: 'secrets? "[^"]+" not found',
    Reason.MOUNT_FAILED: "[Mm]ount|[Aa]ttach",
}


def pod_cause_in(text: str) -> Reason | None:
    """The cause in a kubelet's warning, or in its reason for a waiting container."""
    return next((cause for cause, pattern in _POD_TEXTS.items() if re.search(pattern, text)), None)


def is_about_quota(warning: str) -> bool:
    """Whether a ResourceQuota has refused an object. The word alone may be part of the object's name."""
    return re.search("(exceeded|failed|insufficient|status unknown for) quota", warning) is not None


def is_about_missing_class(warning: str) -> bool:
    return warning == NO_CLASS or re.search(r'storageclass\S* "[^"]*" not found', warning) is not None
