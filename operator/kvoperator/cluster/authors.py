"""Keeps the spec of a KVCluster in the hands of its author.

Kubernetes records who has written each field. If that is the operator, the plugin or an advised command, a
server-side apply can't change the field without force, and can't remove it at all. So the operator gives up
these fields. They then have no manager: they stay until the author's manifest names them, and follow it from
then on.

Kubernetes makes every writer the manager of what it changes, so this always takes a second request.
"""

import logging
from collections.abc import Iterable, Sequence
from copy import deepcopy
from typing import Any, Final

from kvoperator.base.kind import Tools
from kvoperator.clients.kube import CLUSTERS, Manifest
from kvoperator.cluster.memory import PassHistory
from kvoperator.cluster.plan.changes import PATCH_RETRY_S
from kvoperator.errors import KubeConflictError, KubeNotFoundError, KubeRefusedError
from kvoperator.model.names import FIELD_MANAGER, PLUGIN_FIELD_MANAGER

__all__ = ["LAST_APPLIED", "release_spec", "with_renamed_fields"]

logger = logging.getLogger(__name__)

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
"""Where a client-side `kubectl apply` records its fields."""
_LAST_APPLIED_KEYS: Final = ("f:metadata", "f:annotations", f"f:{LAST_APPLIED}")


async def release_spec(tools: Tools, cluster: Manifest, history: PassHistory) -> bool:
    """Give up our fields of the spec. Return whether the pass must begin again."""
    metadata, entries = cluster["metadata"], _entries(cluster)
    released = [_released(entry) for entry in entries]
    if released == entries or tools.clock() - history.release_failed_s < PATCH_RETRY_S:
        return False
    await tools.guard.confirm(is_harmless=True)
    try:
        # The cache lacks the status's managers, so they go too. Only the operator writes the status.
        written = await tools.cache.patch(
            CLUSTERS,
            metadata["namespace"],
            metadata["name"],
            {"metadata": {"managedFields": released}},
            resource_version=metadata["resourceVersion"],
        )
    except (KubeConflictError, KubeNotFoundError):
        return True
    except KubeRefusedError as error:
        details = {"cluster": f"{metadata['namespace']}/{metadata['name']}", "error": str(error)}
        logger.warning("can't give up the operator's fields in the spec", extra=details)
        history.release_failed_s = tools.clock()
        return False
    if any(_released(entry) != entry for entry in _entries(written)):
        history.release_failed_s = tools.clock()  # an admission webhook has undone it
    return True


def with_renamed_fields(before: Manifest, after: Manifest, renames: Iterable[tuple[str, str]]) -> Manifest:
    """``after``, in which whoever has applied an old field manages the one that the operator has made of it.

    That field then goes when it leaves the manifest, even if the manifest never had the new name.
    """
    entries = deepcopy(_entries(after))
    ours = [entry for entry in entries if entry.get("manager") == FIELD_MANAGER]
    appliers = [entry for entry in _entries(before) if entry.get("operation") == "Apply"]
    for old, new in renames:
        if all(_fields(entry, _keys(new)) is None for entry in ours):
            continue  # the spec had both names
        for applier in appliers:
            if (fields := _fields(applier, _keys(old))) is None:
                continue
            heir = next((entry for entry in entries if _identity(entry) == _identity(applier)), None)
            if heir is None:
                entries.append(heir := {**applier, "fieldsV1": {}})
            _claim(heir, _keys(new)).update(fields)
    _return_last_applied(before, entries)
    return {**after, "metadata": {**after["metadata"], "managedFields": entries}}


def _return_last_applied(before: Manifest, entries: list[Manifest]) -> None:
    """`kubectl apply --server-side` finds the fields of a client-side apply by this annotation's manager."""
    owners = [_identity(one) for one in _entries(before) if _fields(one, _LAST_APPLIED_KEYS) is not None]
    for entry in entries:
        if _identity(entry) in owners:
            _claim(entry, _LAST_APPLIED_KEYS)


def _claim(entry: Manifest, keys: Sequence[str]) -> Manifest:
    place: Manifest = entry["fieldsV1"]
    for key in keys:
        place = place.setdefault(key, {})
    return place


def _entries(cluster: Manifest) -> list[Manifest]:
    return cluster["metadata"].get("managedFields") or []


def _identity(entry: Manifest) -> list[object]:
    return [entry.get(key) for key in ("manager", "operation", "subresource")]


def _keys(path: str) -> list[str]:
    return [f"f:{name}" for name in ("spec", *path.split("."))]


def _fields(entry: Manifest, keys: Sequence[str]) -> Manifest | None:
    found: Any = entry
    for key in ("fieldsV1", *keys):
        found = found.get(key) if isinstance(found, dict) else None
    return found if isinstance(found, dict) else None


def _released(entry: Manifest) -> Manifest:
    if entry.get("manager") not in (FIELD_MANAGER, PLUGIN_FIELD_MANAGER):
        return entry
    entry = deepcopy(entry)
    # The entry keeps the bare `spec`. If no entry were left, Kubernetes would give all fields to the manager
    # `before-first-apply`.
    if fields := _fields(entry, ["f:spec"]):
        fields.clear()
    # `kubectl apply --server-side` would take over all that this annotation's manager has, and remove it.
    if annotations := _fields(entry, ["f:metadata", "f:annotations"]):
        annotations.pop(f"f:{LAST_APPLIED}", None)
    return entry
