"""Whether a cluster is new: created by version 0.2.0 or later. Only new clusters get that version's defaults.

The operator puts a mark on the pod template, on the volume claims and on the KVCluster. Any one of them is
enough, so the answer stays the same if the status or some of the objects are lost.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from kvoperator.model import names
from kvoperator.model.names import ANNOTATION_DEFAULTS

__all__ = ["age_annotations", "has_new_defaults"]

_NEW: Final = "0.2.0"
_OLD: Final = "0.1.0"

_Json = Mapping[str, Any]


def age_annotations(is_new: bool, present: Mapping[str, str] | None = None) -> dict[str, str]:
    """The mark for an object that has the annotations ``present``. An old cluster needs none."""
    if is_new:
        return {ANNOTATION_DEFAULTS: _NEW}
    return {ANNOTATION_DEFAULTS: _OLD} if ANNOTATION_DEFAULTS in (present or {}) else {}


def has_new_defaults(cluster: _Json, stateful_set: _Json | None, pods_and_claims: Iterable[_Json]) -> bool:
    """Decide from the objects as the API server has them."""
    parts = [*pods_and_claims, *([stateful_set["spec"].get("template", {})] if stateful_set else [])]
    of_parts = [_annotations(part) for part in parts]
    if any(annotations.get(ANNOTATION_DEFAULTS) == _NEW for annotations in of_parts):
        return True
    own = _annotations(cluster)
    namespace, _, cluster_id = own.get(names.ANNOTATION_IDENTITY, "").partition("/")
    has_id = bool((cluster.get("status") or {}).get("clusterID"))
    was_founded = has_id or namespace == cluster["metadata"]["namespace"]
    if not parts and not was_founded:
        return True
    # A manifest that was copied from a new cluster may adopt the volumes of an old one.
    is_of_data = all(
        annotations.get(names.ANNOTATION_CLUSTER_ID, cluster_id) == cluster_id for annotations in of_parts
    )
    return is_of_data and own.get(ANNOTATION_DEFAULTS) == _NEW


def _annotations(obj: _Json) -> Mapping[str, str]:
    return (obj.get("metadata") or {}).get("annotations") or {}
