"""Recognizes what a deleted object has left to the garbage collector, when a new one has its name."""

from collections.abc import Collection, Mapping
from typing import Any, Final

__all__ = ["COLLECTION_POLL_S", "awaits_collection", "is_left_by_namesake"]

COLLECTION_POLL_S: Final = 2.0
"""How often to look for the deletion of an object that no watch reports."""


def is_left_by_namesake(
    obj: Mapping[str, Any] | None, kind: str, name: str, living_uids: Collection[str]
) -> bool:
    """Whether ``obj`` is owned by an object of this kind and name, or by its volumes, and all are gone.

    Kubernetes is about to delete it, so nothing may be taken from it. A backup tool restores objects without
    their owners, and those stay.
    """
    owners = (obj["metadata"].get("ownerReferences") or ()) if obj else ()
    is_namesakes = any(
        (owner.get("kind"), owner.get("name")) == (kind, name)
        or (kind == "KVCluster" and owner.get("kind") == "PersistentVolumeClaim")
        for owner in owners
    )
    return is_namesakes and all(owner.get("uid") not in living_uids for owner in owners)


def awaits_collection(what: str, kind: str) -> str:
    return f"waiting for Kubernetes to delete {what}, which belongs to a deleted {kind} of this name"
