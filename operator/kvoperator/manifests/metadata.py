"""Helpers for all manifests: owner references, the hash of the applied manifest, and drift detection."""

import hashlib
import json
import re
from collections.abc import Mapping
from copy import deepcopy
from typing import Any, Final

from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.names import ANNOTATION_APPLIED_HASH, API_VERSION, LABEL_CLUSTER, common_labels
from kvoperator.model.quantity import same_quantity

__all__ = [
    "Manifest",
    "annotation_ref",
    "drift",
    "field_env",
    "is_owned_by",
    "owned",
    "owner_reference",
    "owning_cluster",
    "short_hash",
    "with_applied_hash",
    "with_common",
]

Manifest = dict[str, Any]

_CANONICAL: Final = json.JSONEncoder(sort_keys=True, separators=(",", ":"), default=str, check_circular=False)

_EXACT_FIELDS: Final = frozenset({"selector", "podSelector"})
"""In these fields, an additional label changes the meaning, so they are compared as a whole."""

_QUANTITY_PATH: Final = re.compile(
    r"\bresources\.(limits|requests)\.|\.(emptyDir\.sizeLimit|resourceFieldRef\.divisor)$"
)
"""Paths of the fields that hold quantities.

The API server normalizes quantities, for example "0.5" to "500m", so these fields are compared as numbers.
All other strings must match exactly: the version "1.10" differs from "1.1".
"""


def annotation_ref(key: str) -> Manifest:
    """The pod's own annotation, as the source of a variable or a file."""
    return {"fieldRef": {"apiVersion": "v1", "fieldPath": f"metadata.annotations['{key}']"}}


def field_env(name: str, path: str) -> Manifest:
    return {"name": name, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": path}}}


def owner_reference(kind: str, name: str, uid: str) -> Manifest:
    """Makes Kubernetes delete the object together with its owner."""
    return {
        "apiVersion": API_VERSION,
        "kind": kind,
        "name": name,
        "uid": uid,
        "controller": True,
        "blockOwnerDeletion": True,
    }


def owned(cluster: str, namespace: str, uid: str, **overrides: object) -> Manifest:
    """Metadata for an object that a KVCluster owns. ``overrides`` replaces fields such as the name."""
    return {
        "name": cluster,
        "namespace": namespace,
        "labels": common_labels(cluster, "member"),
        "ownerReferences": [owner_reference("KVCluster", cluster, uid)],
        **overrides,
    }


def is_owned_by(obj: Mapping[str, Any], uid: str) -> bool:
    return any(owner.get("uid") == uid for owner in obj["metadata"].get("ownerReferences") or ())


def owning_cluster(obj: Mapping[str, Any]) -> str | None:
    """The name of the object's KVCluster.

    Falls back to the label, because a restore from a backup may have dropped the owner reference.
    """
    metadata = obj["metadata"]
    owners = (owner for owner in metadata.get("ownerReferences") or () if owner.get("kind") == "KVCluster")
    return next((owner.get("name") for owner in owners), (metadata.get("labels") or {}).get(LABEL_CLUSTER))


def short_hash(value: object) -> str:
    """Sixteen hex digits that change whenever ``value`` does. The order of dict keys doesn't matter."""
    return hashlib.sha256(_CANONICAL.encode(value).encode()).hexdigest()[:16]


def with_applied_hash(manifest: Manifest) -> Manifest:
    """The manifest with its own hash in an annotation.

    `drift` compares only the manifest's fields. The hash reveals that a field was removed from the manifest.
    """
    metadata = dict(manifest["metadata"])
    annotations = dict(metadata.pop("annotations", {}))
    # Leave out an older hash, so that a manifest gets the same hash no matter how often it is stamped.
    annotations.pop(ANNOTATION_APPLIED_HASH, None)
    if annotations:
        metadata["annotations"] = annotations
    stamp = short_hash({**manifest, "metadata": metadata})
    return {
        **manifest,
        "metadata": {**metadata, "annotations": {**annotations, ANNOTATION_APPLIED_HASH: stamp}},
    }


def with_common(manifest: Manifest, common: CommonMetadata) -> Manifest:
    """Add `spec.commonMetadata` to the manifest, its pod template, and the template's ephemeral claims.

    Call this after computing a pod's hash, so that a new label restarts no pod.
    """
    if not common:
        return manifest
    result = deepcopy(manifest)
    parts = [result]
    if template := result.get("spec", {}).get("template"):
        volumes = template["spec"]["volumes"]
        parts += [
            template,
            *(volume["ephemeral"]["volumeClaimTemplate"] for volume in volumes if "ephemeral" in volume),
        ]
    for part in parts:
        part["metadata"] = common.added_to(part.get("metadata", {}))
    return (
        with_applied_hash(result) if ANNOTATION_APPLIED_HASH in result["metadata"]["annotations"] else result
    )


def drift(desired: object, live: object, path: str = "") -> str | None:
    """Path of the first desired field that is missing or different in the live object, or None.

    These are not drift: fields that the API server adds (defaults, status, other managers' fields),
    quantities written differently, and zero values (false, 0, "", empty) that the server leaves out.
    """
    if desired == live or (not desired and live is None):
        return None
    if isinstance(desired, Mapping):
        if not isinstance(live, Mapping):
            return path
        for key, value in desired.items():
            if key in _EXACT_FIELDS and live.get(key) != value:
                return f"{path}.{key}"
            difference = drift(value, live.get(key), f"{path}.{key}" if path else str(key))
            if difference is not None:
                return difference
        return None
    if isinstance(desired, list | tuple):
        return _list_drift(list(desired), live, path)
    return None if _QUANTITY_PATH.search(path) and same_quantity(desired, live) else path


def _list_drift(desired: list[Any], live: object, path: str) -> str | None:
    if not isinstance(live, list):
        return path
    # Match entries by name if all have distinct names, and otherwise by position. Names repeat in
    # volumeMounts, for example, when a volume is mounted twice.
    if len({entry["name"] for entry in desired if isinstance(entry, Mapping) and "name" in entry}) == len(
        desired
    ):
        by_name = {entry.get("name"): entry for entry in live if isinstance(entry, Mapping)}
        for entry in desired:
            difference = drift(entry, by_name.get(entry["name"]), f"{path}[{entry['name']}]")
            if difference is not None:
                return difference
        return None
    if len(desired) != len(live):
        return path
    for index, (entry, other) in enumerate(zip(desired, live, strict=True)):
        difference = drift(entry, other, f"{path}[{index}]")
        if difference is not None:
            return difference
    return None
