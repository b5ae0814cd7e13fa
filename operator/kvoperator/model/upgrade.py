"""A change of the members' image: `spec.upgrade`, `status.upgrade`, and which versions may follow which."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from kvoperator.model.reading import Reader, SpecError

__all__ = [
    "FLOOR",
    "Release",
    "Upgrade",
    "UpgradeFacts",
    "UpgradePhase",
    "UpgradeSpec",
    "is_below_floor",
    "may_be_downgrade",
    "may_get_too_old",
    "parse_upgrade",
    "read_upgrade_spec",
    "why_too_old",
]


class Release(NamedTuple):
    version: str
    feature_level: int


FLOOR: Final = Release("0.10.0", 2)
"""The oldest members that this operator manages, and the oldest to which it rolls back."""
_HIGHEST_LEVEL: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeSpec:
    snapshot_target: Mapping[str, object] | None = None
    """Becomes `spec.target` of a KVSnapshot."""
    forced_version: str | None = None
    """An upgrade to this version skips the checks and is never rolled back."""


class UpgradePhase(StrEnum):
    CHECKING = "Checking"
    SNAPSHOTTING = "Snapshotting"
    ROLLING_OUT = "RollingOut"
    """Only in this phase do new pods get the new image."""
    REFUSED = "Refused"
    ROLLED_BACK = "RolledBack"


@dataclass(frozen=True, slots=True, kw_only=True)
class Upgrade:
    """`status.upgrade`. It exists from the change of the spec until all members serve with the new image."""

    old_image: str
    new_image: str
    phase: UpgradePhase = UpgradePhase.CHECKING
    attempt: str = ""
    """The value of ANNOTATION_RETRY when this attempt began."""
    snapshot: str = ""
    message: str = ""

    @property
    def has_failed(self) -> bool:
        return self.phase in (UpgradePhase.REFUSED, UpgradePhase.ROLLED_BACK)

    def to_json(self) -> dict[str, object]:
        fields = {
            "fromImage": self.old_image,
            "toImage": self.new_image,
            "phase": self.phase.value,
            "attempt": self.attempt,
            "snapshot": self.snapshot,
            "message": self.message,
        }
        return {name: value for name, value in fields.items() if value}


@dataclass(frozen=True, slots=True, kw_only=True)
class UpgradeFacts:
    """What a pass observes only for an upgrade."""

    feature_level: int | None = None
    snapshot_phase: str | None = None
    """None if the upgrade's KVSnapshot doesn't exist."""
    snapshot_message: str = ""


def read_upgrade_spec(reader: Reader) -> UpgradeSpec:
    target = reader.value("snapshotTarget")
    if target is not None and not isinstance(target, Mapping):
        raise SpecError(reader.path("snapshotTarget"), target, "an object")
    spec = UpgradeSpec(snapshot_target=target, forced_version=reader.text("forceVersion"))
    reader.reject_unknown_fields()
    return spec


def parse_upgrade(reader: Reader) -> Upgrade | None:
    old_image, new_image, phase = (reader.text(name) for name in ("fromImage", "toImage", "phase"))
    if old_image is None or new_image is None or phase is None or phase not in tuple(UpgradePhase):
        return None
    return Upgrade(
        old_image=old_image,
        new_image=new_image,
        phase=UpgradePhase(phase),
        attempt=reader.text("attempt") or "",
        snapshot=reader.text("snapshot") or "",
        message=reader.text("message") or "",
    )


def may_be_downgrade(old_tag: str, new_tag: str) -> bool:
    """Whether the new version may be older, so that the cluster's feature level must be checked.

    False if the new tag isn't a version, because nothing can be checked then.
    """
    old, new = _minor_version(old_tag), _minor_version(new_tag)
    return new is not None and (old is None or new < old)


def is_below_floor(tag: str) -> bool:
    """False if the tag isn't a version."""
    return _minor_version(tag) is not None and may_be_downgrade(FLOOR.version, tag)


def may_get_too_old(tag: str) -> bool:
    """Whether a running cluster can reach a feature level that this version refuses."""
    return bool(why_too_old(tag, _HIGHEST_LEVEL))


def why_too_old(new_tag: str, feature_level: int) -> str:
    """Why the members of a cluster with this level can't go back to this version; empty if they can."""
    if is_below_floor(new_tag):
        return f"this operator needs members of {FLOOR.version} or later"
    if feature_level > _HIGHEST_LEVEL:
        return f"the cluster has feature level {feature_level}, which this operator doesn't know"
    if feature_level > FLOOR.feature_level and _minor_version(new_tag) == _minor_version(FLOOR.version):
        return f"the cluster has feature level {feature_level} since a recovery or a forced switch"
    return ""


def _minor_version(tag: str) -> tuple[int, int] | None:
    match = re.fullmatch(r"v?(\d+)\.(\d+)\.\d+(-.+)?", tag)
    return None if match is None else (int(match[1]), int(match[2]))
