"""Status conditions, which people and programs can wait for."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from kvoperator.model.messages import shortened

__all__ = [
    "MAX_MESSAGE_LENGTH",
    "Condition",
    "ConditionStatus",
    "ConditionType",
    "Reason",
    "condition",
    "merge_conditions",
    "parse_conditions",
]

MAX_MESSAGE_LENGTH: Final = 8192
"""Room for several causes with their commands and the longest names. The CRDs allow more."""


class ConditionType(StrEnum):
    READY = "Ready"
    AVAILABLE = "Available"
    PROGRESSING = "Progressing"
    DEGRADED = "Degraded"
    STORAGE_READY = "StorageReady"
    SPEC_INVALID = "SpecInvalid"
    HIBERNATED = "Hibernated"
    UPGRADED = "Upgraded"
    PAUSED = "Paused"
    PEERS_PROTECTED = "PeersProtected"
    POLICIES_RESPECTED = "PoliciesRespected"


class Reason(StrEnum):
    """Why a condition of a KVCluster has its status. Users' scripts and alerts match these words."""

    ALL_GOOD = "AllGood"
    ALL_HEALTHY = "AllHealthy"
    ALLOW_LIST = "AllowList"
    BOOTSTRAPPING = "Bootstrapping"
    BOUND = "Bound"
    CERTIFICATES = "Certificates"
    CLUSTER_ID_MISMATCH = "ClusterIDMismatch"
    COPY = "Copy"
    DATA_LOST = "DataLost"
    DEADLINE_EXCEEDED = "DeadlineExceeded"
    DETACHING = "Detaching"
    FOREIGN_MEMBER = "ForeignMember"
    FOREIGN_VOLUME = "ForeignVolume"
    HIBERNATED = "Hibernated"
    HIBERNATING = "Hibernating"
    LOST = "Lost"
    MEMBERS_UNHEALTHY = "MembersUnhealthy"
    NAME_TAKEN = "NameTaken"
    NAMESPACE_POLICIES = "NamespacePolicies"
    NETWORK_POLICY = "NetworkPolicy"
    NO_POLICIES = "NoPolicies"
    NOT_REQUESTED = "NotRequested"
    OPEN = "Open"
    OPEN_TO_ALL = "OpenToAll"
    OUT_OF_SPACE = "OutOfSpace"
    SWITCHED = "Switched"
    PAUSED = "Paused"
    PENDING = "Pending"
    PODS_NOT_READY = "PodsNotReady"
    PROVISIONING_FAILED = "ProvisioningFailed"
    QUORUM_HEALTHY = "QuorumHealthy"
    QUORUM_LOST = "QuorumLost"
    RECONCILED = "Reconciled"
    RECONCILING = "Reconciling"
    RECOVERING = "Recovering"
    REFUSED = "Refused"
    REPAIRING = "Repairing"
    REQUESTED = "Requested"
    RESIZE_FAILED = "ResizeFailed"
    RESIZING = "Resizing"
    RESTORING = "Restoring"
    RETAINED_VOLUME = "RetainedVolume"
    ROLLING_OUT = "RollingOut"
    SCALING_IN = "ScalingIn"
    SCALING_OUT = "ScalingOut"
    SHARED_AUTHORITY = "SharedAuthority"
    SPEC_INVALID = "SpecInvalid"
    TERMINATING = "Terminating"
    UNEXPLAINED = "Unexplained"
    UNREACHABLE = "Unreachable"
    UNREADABLE = "Unreadable"
    UPGRADE_REFUSED = "UpgradeRefused"
    UPGRADE_ROLLED_BACK = "UpgradeRolledBack"
    UPGRADING = "Upgrading"
    VALID = "Valid"
    VOLUMES_MISSING = "VolumesMissing"
    WAKING = "Waking"


class ConditionStatus(StrEnum):
    TRUE = "True"
    FALSE = "False"
    UNKNOWN = "Unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """One condition. ``last_transition`` changes only when ``status`` does."""

    type: str
    status: str
    reason: str
    message: str
    observed_generation: int
    last_transition: str = ""

    def to_json(self) -> dict[str, object]:
        return {
            "type": self.type,
            "status": self.status,
            "reason": self.reason,
            "message": self.message,
            "observedGeneration": self.observed_generation,
            "lastTransitionTime": self.last_transition,
        }


def condition(
    kind: StrEnum, status: ConditionStatus | bool, reason: StrEnum, message: str = "", *, generation: int
) -> Condition:
    """Make a condition. Other kinds and lanes bring their own enums of types and reasons."""
    if isinstance(status, bool):
        status = ConditionStatus.TRUE if status else ConditionStatus.FALSE
    return Condition(
        type=kind.value,
        status=status.value,
        reason=reason.value,
        message=shortened(message, MAX_MESSAGE_LENGTH),
        observed_generation=generation,
    )


def merge_conditions(
    before: Iterable[Condition], now: Iterable[Condition], *, now_text: str
) -> tuple[Condition, ...]:
    """The conditions ``now``, sorted by type, each with the time at which its status last changed.

    For Available, only changes from and to True count. While a lost member starts and crashes in turns, the
    status alternates between False and Unknown, and the time still tells how long the quorum has been lost.
    """
    known = {one.type: one for one in before}
    merged = []
    for one in sorted(now, key=lambda one: one.type):
        old = known.get(one.type)
        since = old.last_transition if old is not None and _is_same(old, one) else ""
        merged.append(replace(one, last_transition=since or now_text))
    return tuple(merged)


def _is_same(old: Condition, new: Condition) -> bool:
    if new.type == ConditionType.AVAILABLE:
        return (old.status == ConditionStatus.TRUE) == (new.status == ConditionStatus.TRUE)
    return old.status == new.status


def parse_conditions(values: Iterable[object]) -> tuple[Condition, ...]:
    found = []
    for value in values:
        if isinstance(value, Mapping):
            generation = value.get("observedGeneration")
            found.append(
                Condition(
                    type=str(value.get("type", "")),
                    status=str(value.get("status", "")),
                    reason=str(value.get("reason", "")),
                    message=str(value.get("message", "")),
                    observed_generation=generation if isinstance(generation, int) else 0,
                    last_transition=str(value.get("lastTransitionTime", "")),
                )
            )
    return tuple(found)
