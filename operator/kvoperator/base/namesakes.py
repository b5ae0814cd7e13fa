"""Recognizes what a deleted object has left to the garbage collector, when a new one has its name."""

from collections.abc import Collection, Mapping
from typing import Any

__all__ = ["awaits_collection", "is_left_by_namesake"]


def is_left_by_namesake(
    obj: Mapping[str, Any] | None, kind: str, name: str, living_uids: Collection[str]
) -> bool:
    """Whether ``obj`` has an owner of this kind and name, but none that still exists.

    Kubernetes is about to delete it, so nothing may be taken from it. A backup tool restores objects without
    their owners, and those stay.
    """
    owners = (obj["metadata"].get("ownerReferences") or ()) if obj else ()
    is_namesakes = any((owner.get("kind"), owner.get("name")) == (kind, name) for owner in owners)
    return is_namesakes and all(owner.get("uid") not in living_uids for owner in owners)


def awaits_collection(what: str, kind: str) -> str:
    return f"waiting for Kubernetes to delete {what}, which belongs to a deleted {kind} of this name"
