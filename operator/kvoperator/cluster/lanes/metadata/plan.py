"""Plans patches for existing pods and claims: `spec.commonMetadata`, and the label of a pod's revision.

A StatefulSet's templates affect only new pods and claims.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from kvoperator.cluster.plan.changes import PATCH_RETRY_S, Change
from kvoperator.manifests.metadata import Manifest, is_owned_by
from kvoperator.model import names
from kvoperator.model.common_metadata import CommonMetadata

__all__ = ["Relabel", "common_changes", "revision_changes"]

_REVISION_LABEL: Final = "controller-revision-hash"
_RESTART_ANNOTATIONS: Final = (names.ANNOTATION_SPEC_HASH, names.ANNOTATION_KUBECTL_RESTART)


@dataclass(frozen=True, slots=True, kw_only=True)
class Relabel:
    kind: str
    name: str
    uid: str
    patch: Mapping[str, Any]


def common_changes(
    common: CommonMetadata, objects: Iterable[Manifest], template_metadata: Mapping[str, Any]
) -> Iterator[Change[Relabel]]:
    """``template_metadata`` is that of the objects' `podTemplate`, which overrides ``common``."""
    for obj in objects:
        metadata = obj["metadata"]
        if "deletionTimestamp" not in metadata and (patch := common.patch_for(metadata, template_metadata)):
            yield _relabel(obj, patch, "the keys of spec.commonMetadata")


def revision_changes(workload: Manifest, pods: Iterable[Manifest]) -> Iterator[Change[Relabel]]:
    """Let Kubernetes count the pods that need no restart as updated.

    The operator changes templates without replacing pods, for example after the bootstrap. Kubernetes would
    report such a StatefulSet as half rolled out, and the usual alerts would fire.
    """
    status = workload.get("status") or {}
    revision = status.get("updateRevision")
    if not revision or status.get("observedGeneration") != workload["metadata"].get("generation"):
        return
    wanted = workload["spec"]["template"]["metadata"].get("annotations") or {}
    for pod in pods:
        metadata = pod["metadata"]
        annotations = metadata.get("annotations") or {}
        is_current = all(wanted.get(key) in (None, annotations.get(key)) for key in _RESTART_ANNOTATIONS)
        stays = "deletionTimestamp" not in metadata and is_owned_by(pod, workload["metadata"]["uid"])
        if is_current and stays and metadata["labels"].get(_REVISION_LABEL) != revision:
            change = _relabel(pod, {"labels": {_REVISION_LABEL: revision}}, "its StatefulSet's revision")
            subject = f"revision of {change.subject}"
            yield replace(change, subject=subject, is_brief=True, is_routine=True, is_best_effort=True)


def _relabel(obj: Manifest, patch: Mapping[str, Any], what: str) -> Change[Relabel]:
    metadata = obj["metadata"]
    subject = f"{obj['kind']} {metadata['name']}"
    return Change(
        action=Relabel(kind=obj["kind"], name=metadata["name"], uid=metadata["uid"], patch=patch),
        subject=subject,
        description=f"giving {subject} {what}",
        needs_recheck=False,
        is_optional=True,
        repeat_after_s=PATCH_RETRY_S,
    )
