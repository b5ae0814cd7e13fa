"""Plans patches that add `spec.commonMetadata` to existing pods and claims.

A StatefulSet's templates affect only new pods and claims.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from kvoperator.cluster.plan.changes import PATCH_RETRY_S, Change, Proposal
from kvoperator.manifests.metadata import Manifest
from kvoperator.model.common_metadata import CommonMetadata

__all__ = ["Relabel", "plan_metadata"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Relabel:
    kind: str
    name: str
    uid: str
    patch: Mapping[str, Any]


def plan_metadata(
    common: CommonMetadata, objects: Iterable[tuple[Manifest, Mapping[str, Any]]]
) -> Proposal[Relabel]:
    """``objects`` pairs each object with the metadata of its `podTemplate`, which overrides ``common``."""
    changes = []
    for obj, template_metadata in objects:
        metadata = obj["metadata"]
        if "deletionTimestamp" not in metadata and (patch := common.patch_for(metadata, template_metadata)):
            subject = f"{obj['kind']} {metadata['name']}"
            changes.append(
                Change(
                    action=Relabel(kind=obj["kind"], name=metadata["name"], uid=metadata["uid"], patch=patch),
                    subject=subject,
                    description=f"giving {subject} the keys of spec.commonMetadata",
                    needs_recheck=False,
                    is_optional=True,
                    repeat_after_s=PATCH_RETRY_S,
                )
            )
    return Proposal(changes=tuple(changes))
