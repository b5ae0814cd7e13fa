"""Finds out why a pod or volume doesn't start by matching Kubernetes' messages: Events have no codes."""

import re
from typing import Final

from kvoperator.model.conditions import Reason

__all__ = [
    "NO_CLASS",
    "is_about_other_pods",
    "is_about_timeout",
    "is_transient",
    "means_missing_class",
    "means_not_expandable",
    "means_quota_exceeded",
    "pod_cause_in",
]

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


def means_quota_exceeded(warning: str) -> bool:
    """Whether a ResourceQuota has refused an object. The word "quota" alone could be part of a name."""
    return re.search("(exceeded|failed|insufficient|status unknown for) quota", warning) is not None


def is_about_timeout(text: str) -> bool:
    """Whether a busy node has given up on one attempt to start a container."""
    return re.search(r"failed to sync \w+ cache|context deadline exceeded|QPS exceeded", text) is not None


def is_transient(warning: str) -> bool:
    """Whether a pod that waits with this warning, or with none, may start without anybody's help.

    On a cloud, nodes, volumes and addresses take minutes, and Kubernetes warns about each meanwhile.
    """
    cause = pod_cause_in(warning)
    is_missing = warning.endswith(NO_CLASS) or re.search('" not found', warning) is not None
    return not is_missing and (cause is None or not cause.severity.is_problem)


def means_missing_class(warning: str) -> bool:
    return warning == NO_CLASS or re.search(r'storageclass\S* "[^"]*" not found', warning) is not None


def means_not_expandable(refusal: str) -> bool:
    """Whether the API server says that the volume is static, or that its class allows no growth."""
    return "must support resize" in refusal


def is_about_other_pods(message: str) -> bool:
    """Whether the scheduler has rejected a node because of the pods that already run."""
    return re.search("anti-affinity|topology spread|Insufficient|Too many pods", message) is not None
