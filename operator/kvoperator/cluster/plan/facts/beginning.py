"""What a cluster without members begins with: its former volumes, an archive, or nothing."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace

from kvoperator.cluster.plan.facts.claims import Content, Owner, classify
from kvoperator.manifests.metadata import short_hash
from kvoperator.manifests.restore import flags_of, ignore_flags
from kvoperator.manifests.workload import STATE_NEW
from kvoperator.model import names
from kvoperator.model.bucket_access import backup_identity, continued_archive, restore_identity
from kvoperator.model.identity import Identity
from kvoperator.model.observed import Observed, ObservedClaim, hex_id
from kvoperator.model.places import S3Object, VolumeFile, below
from kvoperator.model.restore import json_object
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.survey import Finding, Survey, findings_in

__all__ = [
    "finding_of",
    "former_volumes",
    "is_restoring",
    "is_undecided",
    "recorded_findings",
    "surveyed_state",
    "surveys_for_new_data",
    "volume_survey",
]


def is_undecided(observed: Observed) -> bool:
    """Whether no member of this KVCluster has run yet. The pods of a deleted namesake don't count."""
    workload = observed.workload
    if observed.status.cluster_id is not None:
        return False
    if workload is None or not workload.is_owned:
        return True
    has_run = any(pod.is_running or pod.last_exit for pod in observed.pods)
    return workload.initial_state == STATE_NEW and not has_run


def former_volumes(spec: ClusterSpec, observed: Observed) -> str | None:
    """The ID of the deleted namesake whose volumes the cluster may take without asking, or None.

    They must be the very PVCs on which it ran. Restored ones may be old, and their original may still run.
    """
    claims = [claim for claim in observed.claims if classify(claim, observed).content is not Content.NOTHING]
    cluster_ids = {claim.cluster_id for claim in claims} - {None}
    if len(cluster_ids) != 1 or observed.workload or spec.restore or spec.follow:
        return None
    is_replaced = any(takeover.source_id in cluster_ids for takeover in observed.takeovers)
    return hex_id(cluster_ids.pop() or 0) if _are_as_left(claims, observed) and not is_replaced else None


def _are_as_left(claims: Sequence[ObservedClaim], observed: Observed) -> bool:
    volumes = (classify(claim, observed) for claim in claims)
    former_uids = {claim.cluster_uid for claim in claims} - {observed.uid}
    return (
        any(claim.is_original for claim in claims)
        and len(former_uids) == 1
        and not any(volume.is_copied or volume.owner is Owner.UNKNOWN for volume in volumes)
        and not any(claim.is_terminating or claim.is_original is False for claim in claims)
    )


def volume_survey(spec: ClusterSpec, observed: Observed, former_id: str) -> Survey | None:
    """Asks whether the archive has anything newer than the volumes of that cluster."""
    return _target_survey(spec, observed, flags_of(adopts=former_id), restores=False)


def surveys_for_new_data(spec: ClusterSpec, observed: Observed) -> Iterator[Survey]:
    """The surveys that a cluster needs before it begins on empty volumes."""
    if spec.follow is not None:  # a standby may well have its source's name and target
        return
    own_folder = f"{observed.namespace}/{observed.name}"
    flags = flags_of(newest=spec.backup and spec.backup.has_auto_restore)
    if spec.restore is not None and (archive := spec.restore.archive) is not None:
        name = continued_archive(spec, own_folder)
        point = flags_of(archive=True, time=archive.time, revision=archive.revision)
        path = f"{archive.folder or own_folder}/"
        if name is not None:
            flags = [*point, *flags_of(history=name)]
        elif path.startswith(f"{own_folder}/") and spec.left_out:  # any other archive makes a copy
            point += flags_of(history=path.removeprefix(f"{own_folder}/").strip("/"))
            identity = restore_identity(spec, archive.target, spec.restore.identity)
            identity = identity.over(Identity(observed.account_name or observed.name))
            folder = below(archive.target, own_folder)
            yield _survey(observed, folder, point, identity, is_target=False, restores=True)
    if survey := _target_survey(spec, observed, [*flags, "--watch"], restores=bool(flags)):
        yield survey


def _target_survey(
    spec: ClusterSpec, observed: Observed, flags: Sequence[str], *, restores: bool
) -> Survey | None:
    if spec.backup is None:
        return None
    folder = below(spec.backup.target, f"{observed.namespace}/{observed.name}")
    flags = [*flags, *ignore_flags(spec.backup)]
    return _survey(observed, folder, flags, backup_identity(spec), is_target=True, restores=restores)


def _survey(
    observed: Observed, folder: S3Object | VolumeFile, flags: Sequence[str], identity: Identity, **kind: bool
) -> Survey:
    key = short_hash([observed.uid, repr(replace(folder, key_secret=None)), flags])
    return Survey(key=key, folder=folder, flags=tuple(flags), identity=identity, **kind)


def finding_of(survey: Survey, observed: Observed) -> Finding | None:
    return findings_in(observed.annotations.get(names.ANNOTATION_SURVEY, "")).get(survey.key)


def recorded_findings(observed: Observed) -> str | None:
    """The annotation, with the answer of the Job that has just succeeded. A cluster with an ID needs none."""
    text, job = observed.annotations.get(names.ANNOTATION_SURVEY), observed.survey
    if job is None:
        return text if observed.status.cluster_id is None else None
    if job.answer is None or not job.key:
        return text
    # A cluster needs two findings at most.
    earlier = [pair for pair in json_object(text or "").items() if pair[0] != job.key][-1:]
    return json.dumps({**dict(earlier), job.key: job.answer})


def surveyed_state(spec: ClusterSpec, observed: Observed) -> str:
    """The state that the backup target must have for a restore. While it is in the way, no state fits."""
    for survey in surveys_for_new_data(spec, observed):
        if survey.is_target and (finding := finding_of(survey, observed)):
            return "none" if finding.is_in_the_way else finding.state
    return ""


def is_restoring(spec: ClusterSpec, observed: Observed) -> bool:
    """Whether a new cluster is known to begin with a backup."""
    if observed.status.cluster_id is not None:
        return "restore" in observed.status.sections
    findings = (finding_of(survey, observed) for survey in surveys_for_new_data(spec, observed))
    return spec.restore is not None or any(finding and finding.chosen for finding in findings)
