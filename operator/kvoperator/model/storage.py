"""`status.storage`: the `spec.storage` that the operator has last seen, and the edit that is under way."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Self

from kvoperator.model.conditions import Reason
from kvoperator.model.quantity import parse_quantity, quantity_text
from kvoperator.model.sections import StorageStatus

__all__ = ["Method", "ObservedTrial", "StorageEdit", "StorageRecord"]


class Method(StrEnum):
    """How volumes are replaced. Each edit begins with the first method."""

    SPARE = "Spare"
    """A temporary extra member, the spare, keeps up the number of voters."""
    TRIAL = "Trial"
    """There is no room for a spare. A Job has to show that a new volume works."""
    IN_PLACE = "InPlace"
    """The trial has passed. The members are replaced without a spare."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageEdit:
    """Which fields were edited since the volumes were last as specified."""

    former_bytes: int | None = None
    """If the size was edited: the largest size before the edit."""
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
            edit=_parse_edit(section["edit"], storage_class) if "edit" in section else None,
        )

    def to_json(self) -> StorageStatus:
        section: StorageStatus = {"size": self.size}
        if self.storage_class is not None:
            section["storageClassName"] = self.storage_class
        if self.outgrown_bytes:
            section["outgrownSizes"] = list(map(quantity_text, self.outgrown_bytes))
        if (edit := self.edit) is not None:
            section["edit"] = {"statefulSetUID": edit.workload_uid, "method": edit.method.value}
            if edit.former_bytes is not None:
                section["edit"]["formerSize"] = quantity_text(edit.former_bytes)
            if edit.storage_class is not None:
                section["edit"]["storageClassName"] = edit.storage_class
        return section


def _parse_edit(fields: Mapping[str, str], seen_class: str | None) -> StorageEdit:
    return StorageEdit(
        former_bytes=int(parse_quantity(fields["formerSize"])) if "formerSize" in fields else None,
        # Version 0.5.0 recorded no method, and treated every edit as a change of the storage class.
        storage_class=fields.get("storageClassName") if "method" in fields else seen_class,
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
    cause: Reason | None = None
    obstacle: str = ""
    """Why it hasn't passed, according to Kubernetes."""
