"""Plans patches for existing pods and claims: `spec.commonMetadata`, revisions and answered requests.

A StatefulSet's templates affect only new pods and claims.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from kvoperator.cluster.plan.changes import PATCH_RETRY_S, Change
from kvoperator.manifests.metadata import Manifest, is_owned_by
from kvoperator.model import names
from kvoperator.model.common_metadata import CommonMetadata
from kvoperator.model.requests import Answers

__all__ = ["Relabel", "answer_changes", "common_changes", "revision_changes"]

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


def answer_changes(answers: Answers, claims: Iterable[Manifest]) -> Iterator[Change[Relabel]]:
    """Copy the record of answered requests to the claims, which outlive the KVCluster."""
    wanted = {names.ANNOTATION_ANSWERED: answers.encode()}
    for claim in claims if answers.serial else ():
        metadata = claim["metadata"]
        is_current = wanted.items() <= (metadata.get("annotations") or {}).items()
        if not (is_current or "deletionTimestamp" in metadata):
            yield _routine(_relabel(claim, {"annotations": wanted}, "the answered requests"), "answers")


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
            yield replace(_routine(change, "revision"), is_brief=True)


def _routine(change: Change[Relabel], what: str) -> Change[Relabel]:
    subject = f"{what} of {change.subject}"
    return replace(change, subject=subject, is_routine=True, is_best_effort=True)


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
