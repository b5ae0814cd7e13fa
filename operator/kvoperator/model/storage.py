"""What the operator records about storage in `status.storage`, what it observes, and what it aims for."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple, Self

from kvoperator.model.conditions import Reason
from kvoperator.model.quantity import parse_quantity, quantity_text
from kvoperator.model.sections import StorageStatus

__all__ = [
    "Method",
    "ObservedTrial",
    "StorageEdit",
    "StorageGoal",
    "StorageRecord",
    "VolumeAction",
    "VolumeChange",
    "claim_usage",
]


class Method(StrEnum):
    """How volumes are replaced. Each edit begins with the first method."""

    SPARE = "Spare"
    """The spare keeps up the number of voters."""
    TRIAL = "Trial"
    """There is no room for a spare. A Job has to show that a new volume works."""
    IN_PLACE = "InPlace"
    """The trial has passed. The members are replaced without a spare."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageEdit:
    """Which fields were edited since the volumes were last as specified."""

    former_bytes: int | None = None
    """If the size was edited: the largest size that the spec had before the latest edit."""
    settled_bytes: int | None = None
    """The spec's size when the volumes last matched the spec."""
    tried_bytes: int | None = None
    """The size with which a trial Job has passed."""
    storage_class: str | None = None
    """If the class was edited: the one that the volumes must have. Empty for volumes without a class."""
    workload_uid: str = ""
    """The StatefulSet from before the edit."""
    method: Method = Method.SPARE


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageRecord:
    """The parsed `status.storage`."""

    size: str
    storage_class: str | None
    outgrown_bytes: tuple[int, ...] = ()
    """Earlier values of `spec.storage.size` that a volume already exceeded.

    Reverting to one of them shrinks no volume.
    """
    edit: StorageEdit | None = None

    @property
    def size_bytes(self) -> int:
        return int(parse_quantity(self.size))

    @classmethod
    def from_json(cls, section: StorageStatus) -> Self:
        storage_class = section.get("storageClassName")
        return cls(
            size=section.get("size", "0"),
            storage_class=storage_class,
            outgrown_bytes=tuple(int(parse_quantity(size)) for size in section.get("outgrownSizes", ())),
            edit=_parse_edit(section["edit"]) if "edit" in section else None,
        )

    def to_json(self) -> StorageStatus:
        section: StorageStatus = {"size": self.size}
        if self.storage_class is not None:
            section["storageClassName"] = self.storage_class
        if self.outgrown_bytes:
            section["outgrownSizes"] = list(map(quantity_text, self.outgrown_bytes))
        if (edit := self.edit) is not None:
            section["edit"] = {"statefulSetUID": edit.workload_uid, "method": edit.method.value}
            sizes = {
                "formerSize": edit.former_bytes,
                "settledSize": edit.settled_bytes,
                "triedSize": edit.tried_bytes,
            }
            section["edit"] |= {name: quantity_text(size) for name, size in sizes.items() if size is not None}
            if edit.storage_class is not None:
                section["edit"]["storageClassName"] = edit.storage_class
        return section


def _parse_edit(fields: Mapping[str, str]) -> StorageEdit:
    def size(name: str) -> int | None:
        return int(parse_quantity(fields[name])) if name in fields else None

    return StorageEdit(
        former_bytes=size("formerSize"),
        settled_bytes=size("settledSize"),
        tried_bytes=size("triedSize"),
        storage_class=fields.get("storageClassName"),
        workload_uid=fields.get("statefulSetUID", ""),
        method=next((method for method in Method if method == fields.get("method")), Method.SPARE),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedTrial:
    """The Job that tries a new volume."""

    name: str
    uid: str
    created_s: float
    manifest_hash: str
    storage_class: str | None
    size_bytes: int
    has_passed: bool
    may_choose_zone: bool
    """The class isn't known to make volumes for the pod's node, or volumes that every node can use."""
    cause: Reason | None = None
    obstacle: str = ""
    """Why it hasn't passed, according to Kubernetes."""


class VolumeAction(StrEnum):
    KEEP = "keep"
    GROW = "grow"
    REPLACE = "replace"


class VolumeChange(NamedTuple):
    treatment: VolumeAction
    size_bytes: int
    """What the claim or its replacement should request."""
    why: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageGoal:
    record: StorageRecord
    size: str
    """The size of new volumes. It exceeds the spec's size while an existing volume stays larger."""
    quota_bytes: int | None
    """None if the quota doesn't come from the volumes."""
    changes: Mapping[int, VolumeChange]
    """By ordinal."""
    has_spare: bool
    needs_trial: bool
    lacks_room: bool
    """The data isn't known to fit into the smaller volumes that an edit asks for."""
    awaits_rollout: bool
    is_template_outdated: bool
    """The StatefulSet would make other volumes than the wanted ones."""

    @property
    def method(self) -> Method | None:
        """None unless an edit is under way."""
        return self.record.edit.method if self.record.edit else None

    @property
    def outdated(self) -> Mapping[int, str]:
        """Why a volume must be replaced, by ordinal."""
        return {
            n: change.why for n, change in self.changes.items() if change.treatment is VolumeAction.REPLACE
        }


def claim_usage(storage_class: str | None, size_bytes: int) -> dict[str, int]:
    """What a claim counts for in ResourceQuotas."""
    usage = {"requests.storage": size_bytes, "persistentvolumeclaims": 1}
    return usage | {f"{storage_class}.storageclass.storage.k8s.io/{name}": n for name, n in usage.items()}
