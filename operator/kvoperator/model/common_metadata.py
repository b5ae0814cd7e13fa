"""`spec.commonMetadata`: the user's labels and annotations for every object of a cluster.

One annotation on each object records which keys the operator has added. So the operator can later remove a
key that was dropped from the spec, without touching the keys of other programs. The keys are never part of a
selector or of a pod's hash.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from kvoperator.model.names import ANNOTATION_COMMON_METADATA, GROUP
from kvoperator.model.reading import Reader, SpecError

__all__ = ["CommonMetadata", "read_common_metadata", "recorded_in"]

_RESERVED: Final = {
    # Argo CD and `kubectl apply --prune` would delete a volume claim that has their labels and isn't in Git.
    "labels": (
        f"{GROUP}/",
        "app.kubernetes.io/",
        "apps.kubernetes.io/",
        "statefulset.kubernetes.io/",
        "applyset.kubernetes.io/",
        "argocd.argoproj.io/",
    ),
    "annotations": (f"{GROUP}/", "kubectl.kubernetes.io/"),
}

_Json = Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class CommonMetadata:
    labels: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.labels or self.annotations)

    def added_to(self, metadata: _Json) -> dict[str, Any]:
        """Merge the common labels and annotations into ``metadata``, whose own keys take precedence."""
        added = {
            part: {**entries, **metadata.get(part, {})} for part, entries in self._parts().items() if entries
        }
        return {**metadata, **added}

    def patch_for(self, live: _Json, own: _Json | None = None) -> dict[str, dict[str, str | None]]:
        """The merge patch that brings the ``live`` metadata up to date; empty if none is needed.

        ``own`` holds the labels and annotations that the operator sets on this object for its own purposes.
        The patch never changes those keys.
        """
        patch = {}
        before = recorded_in(live)._parts()
        for part, entries in self._parts().items():
            current = live.get(part) or {}
            own_keys = (own or {}).get(part, {})
            wanted: dict[str, str | None] = {**dict.fromkeys(before[part]), **entries}
            if changed := {
                key: value
                for key, value in wanted.items()
                if current.get(key) != value and key not in own_keys
            }:
                patch[part] = changed
        return patch

    def _parts(self) -> dict[str, dict[str, str]]:
        parts = {"labels": dict(self.labels), "annotations": dict(self.annotations)}
        if self:
            record = json.dumps({part: entries for part, entries in parts.items() if entries}, sort_keys=True)
            parts["annotations"][ANNOTATION_COMMON_METADATA] = record
        return parts


def read_common_metadata(reader: Reader) -> CommonMetadata:
    parts = {part: reader.text_map(part) for part in _RESERVED}
    reader.reject_unknown_fields()
    for part, prefixes in _RESERVED.items():
        for key in parts[part]:
            if key.startswith(prefixes):
                raise SpecError(reader.path(part), key, f"a key outside {', '.join(prefixes)}")
    return CommonMetadata(**parts)


def recorded_in(metadata: _Json) -> CommonMetadata:
    """The common metadata last applied to an object, from its annotation. Empty if that is malformed."""
    text = (metadata.get("annotations") or {}).get(ANNOTATION_COMMON_METADATA)
    try:
        record = json.loads(text) if text else None
        return read_common_metadata(Reader(record, "")) if isinstance(record, dict) else CommonMetadata()
    except (ValueError, SpecError):
        return CommonMetadata()
