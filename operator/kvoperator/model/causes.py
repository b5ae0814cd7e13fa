"""Names the cause in one of Kubernetes' messages, where it gives no code.

Whether a pod is stuck doesn't depend on such words; see `model.pod_life`.
"""

import re
from typing import Final

from kvoperator.model.conditions import Reason

__all__ = [
    "NO_CLASS",
    "is_about_other_pods",
    "means_missing_class",
    "means_not_expandable",
    "means_pinned_volume",
    "means_quota_exceeded",
    "pod_cause_in",
]

NO_CLASS: Final = "no storage class is set, and no existing volume fits"
_POD_TEXTS: Final = {
    Reason.SECRET_MISSING: 'secrets? "[^"]+" not found',
    Reason.MOUNT_FAILED: "[Mm]ount|[Aa]ttach",
}


def pod_cause_in(text: str) -> Reason | None:
    """The cause in a kubelet's warning. A container's own failures are in the pod's status instead."""
    return next((cause for cause, pattern in _POD_TEXTS.items() if re.search(pattern, text)), None)


def means_quota_exceeded(warning: str) -> bool:
    """Whether a ResourceQuota has refused an object. The word "quota" alone could be part of a name."""
    return re.search("(exceeded|failed|insufficient|status unknown for) quota", warning) is not None


def means_missing_class(warning: str) -> bool:
    return warning == NO_CLASS or re.search(r'storageclass\S* "[^"]*" not found', warning) is not None


def means_not_expandable(refusal: str) -> bool:
    """Whether the API server says that the volume is static, or that its class allows no growth."""
    return "must support resize" in refusal


def means_pinned_volume(message: str) -> bool:
    """Whether the scheduler has rejected nodes because they can't mount the pod's volume."""
    return re.search("[vV]olume('s)? node affinity|VolumeBinding|nodeinfo not found", message) is not None


def is_about_other_pods(message: str) -> bool:
    """Whether the scheduler has rejected a node because of the pods that already run."""
    return re.search("anti-affinity|topology spread|Insufficient|Too many pods", message) is not None
