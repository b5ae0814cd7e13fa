"""Status conditions, which people and programs can wait for."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Flag, StrEnum, auto
from typing import Final, Self

from kvoperator.model.advice import Remedy
from kvoperator.model.messages import shortened
from kvoperator.model.reasons import Reason, Severity, severity_of

__all__ = [
    "MAX_MESSAGE_LENGTH",
    "Condition",
    "ConditionStatus",
    "ConditionType",
    "Reason",
    "Trait",
    "condition",
    "merge_conditions",
    "overall_severity",
    "parse_conditions",
]

MAX_MESSAGE_LENGTH: Final = 8192
"""Room for several causes with their commands and the longest names. The CRDs allow more."""


class Trait(Flag):
    """How a condition type affects Ready and Events."""

    REQUIRED = auto()
    """While the condition is False, so is Ready."""
    WARNS = auto()
    """While the condition reports a problem, Ready stays True, but takes its reason."""
    INVERTED = auto()
    """False is the good status."""
    EXPIRES = auto()
    """True becomes Unknown while the operator can't check it."""
    QUIET = auto()
    """Its problems cause no Event, because other conditions report them."""
    ANNOUNCED = auto()
    """Each change of its status causes an Event, and not only a problem."""


_REQUIRED, _WARNS, _INVERTED, _EXPIRES, _QUIET, _ANNOUNCED = tuple(Trait)
_NO_TRAITS: Final = Trait(0)


class ConditionType(StrEnum):
    """All conditions: name, traits, and what True means. Ready reports the first problem in this order."""

    traits: Trait
    meaning: str

    def __new__(cls, word: str, traits: Trait = _NO_TRAITS, meaning: str = "") -> Self:
        kind = str.__new__(cls, word)
        kind._value_ = word
        kind.traits = traits
        kind.meaning = meaning
        return kind

    READY = "Ready", _QUIET, "The cluster is as specified, and serves. Wait for this one."
    AVAILABLE = "Available", _ANNOUNCED, "A quorum answers."
    DEGRADED = "Degraded", _INVERTED, "A voter doesn't serve, or the operator needs help."
    PROGRESSING = "Progressing", _QUIET, "The operator is changing something."
    SPEC_INVALID = "SpecInvalid", _INVERTED, "The operator repairs nothing until the spec is valid."
    PAUSED = "Paused", _INVERTED | _QUIET, "spec.paused is set."
    HIBERNATED = "Hibernated", _ANNOUNCED, "All pods have stopped for spec.hibernated."
    UPGRADED = "Upgraded", _ANNOUNCED, "All members run the wanted version. Shown only while False."
    STORAGE_READY = "StorageReady", _REQUIRED, "All volumes are bound and have the right size."
    SOLE_WRITER = "SoleWriter", _WARNS, "No other cluster has replaced this one."
    MEMORY_SUFFICIENT = "MemorySufficient", _WARNS, "All members have memory for more keys."
    CERTIFICATES_VALID = "CertificatesValid", _WARNS, "The certificates are valid."
    CERTIFICATES_FRESH = "CertificatesFresh", _WARNS, "No certificate expires soon."
    CERTIFICATES_ISSUED = "CertificatesIssued", _REQUIRED, "The operator has issued the certificates."
    ISSUER_READY = "IssuerReady", _REQUIRED, "cert-manager has issued the certificates."
    FOLLOWING = "Following", _ANNOUNCED | _REQUIRED | _EXPIRES, "The standby keeps up with its source."
    AUTHENTICATION_READY = "AuthenticationReady", _REQUIRED, "Managed authentication is on."
    BACKUP_READY = "BackupReady", _WARNS | _EXPIRES, "Backups work."
    ARCHIVE_CONTINUED = "ArchiveContinued", _WARNS, "No other archive has data that the cluster lacks."
    READERS_READY = "ReadersReady", _REQUIRED | _EXPIRES, "All readers serve."
    USERS_MATCH = "UsersMatch", _WARNS | _EXPIRES, "No deleted KVUser has access."
    QUOTAS_READY = "QuotasReady", _WARNS | _EXPIRES, "The quotas are set, and have room."
    UNITS_VALID = "UnitsValid", _WARNS, "The sizes in the spec have plausible units."
    ISSUER_ALLOWED = "IssuerAllowed", _WARNS, "The namespace has consent to use its issuer."
    PEERS_PROTECTED = "PeersProtected", _WARNS | _QUIET, "Only members can use the peer port."
    POLICIES_RESPECTED = "PoliciesRespected", _WARNS, "The cluster's NetworkPolicy overrides no other."
    REDUNDANT = "Redundant", _WARNS | _EXPIRES | _QUIET, "The cluster survives the loss of any node."
    ZONE_REDUNDANT = "ZoneRedundant", _WARNS | _EXPIRES | _QUIET, "It survives the loss of any zone."


_TRAITS: Final = {str(kind): kind.traits for kind in ConditionType}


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
    remedies: tuple[Remedy, ...] = field(default=(), compare=False)
    """The commands in the message. Ready's remedies go into `status.advice`."""

    def has(self, trait: Trait) -> bool:
        return trait in _TRAITS.get(self.type, Trait.REQUIRED)

    @property
    def is_good(self) -> bool:
        return self.status == (ConditionStatus.FALSE if self.has(Trait.INVERTED) else ConditionStatus.TRUE)

    @property
    def severity(self) -> Severity:
        return severity_of(self.reason, Severity.FINE if self.is_good else Severity.BROKEN)

    @property
    def is_problem(self) -> bool:
        return self.severity.is_problem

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
    kind: StrEnum,
    status: ConditionStatus | bool,
    reason: str,
    message: str = "",
    remedies: tuple[Remedy, ...] = (),
    *,
    generation: int,
) -> Condition:
    if isinstance(status, bool):
        status = ConditionStatus.TRUE if status else ConditionStatus.FALSE
    return Condition(
        type=kind.value,
        status=status.value,
        reason=str(reason),
        message=shortened(message, MAX_MESSAGE_LENGTH),
        observed_generation=generation,
        remedies=remedies,
    )


def overall_severity(conditions: Iterable[Condition]) -> Severity:
    """The severity of Ready's reason. While Degraded is True, the worse of the two conditions' severities.

    Ready alone can understate a problem. For example, its reason Unschedulable is only "in progress". If the
    pending pod leaves the cluster short of a voter, Degraded reports that with a higher severity.
    """
    counted = (
        current.severity
        for current in conditions
        if current.type == ConditionType.READY
        or (current.type == ConditionType.DEGRADED and current.status == ConditionStatus.TRUE)
    )
    return max(counted, key=list(Severity).index, default=Severity.IN_PROGRESS)


def merge_conditions(
    before: Iterable[Condition], now: Iterable[Condition], *, now_text: str
) -> tuple[Condition, ...]:
    """The conditions ``now``, sorted by type, each with the time at which its status last changed.

    For Available, False and Unknown count as the same status. A crash-looping member makes the condition flap
    between the two. Resetting the time on each flap would hide how long the quorum has been lost.
    """
    previous_by_type = {previous.type: previous for previous in before}
    merged = []
    for new in sorted(now, key=lambda new: new.type):
        old = previous_by_type.get(new.type)
        since = old.last_transition if old is not None and _has_same_status(old, new) else ""
        merged.append(replace(new, last_transition=since or now_text))
    return tuple(merged)


def _has_same_status(old: Condition, new: Condition) -> bool:
    if new.type == ConditionType.AVAILABLE:
        return (old.status == ConditionStatus.TRUE) == (new.status == ConditionStatus.TRUE)
    return old.status == new.status


def parse_conditions(values: Iterable[object]) -> tuple[Condition, ...]:
    conditions = []
    for value in values:
        if isinstance(value, Mapping):
            generation = value.get("observedGeneration")
            conditions.append(
                Condition(
                    type=str(value.get("type", "")),
                    status=str(value.get("status", "")),
                    reason=str(value.get("reason", "")),
                    message=str(value.get("message", "")),
                    observed_generation=generation if isinstance(generation, int) else 0,
                    last_transition=str(value.get("lastTransitionTime", "")),
                )
            )
    return tuple(conditions)
