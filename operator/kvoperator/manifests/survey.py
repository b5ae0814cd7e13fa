"""The Job that surveys a folder of archives; see `kvoperator.model.survey`."""

from dataclasses import replace

from kvoperator.manifests.agent import (
    agent_container,
    agent_labels,
    agent_pod,
    agent_resources,
    storage_of,
    with_archiver_affinity,
)
from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash, with_common
from kvoperator.model import names
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.survey import SURVEY, Survey, survey_name

__all__ = ["survey_job", "survey_labels"]


def survey_labels(cluster: str) -> dict[str, str]:
    return {**agent_labels(SURVEY), names.LABEL_CLUSTER: cluster}


def survey_job(cluster: Observed, spec: ClusterSpec, survey: Survey) -> Manifest:
    # It reads no file, so it gets no key. Its Secrets aren't optional, so Kubernetes names a missing one.
    folder = replace(survey.folder, key_secret=None)
    # A new disk for the backups is formatted only if it is mounted writable.
    storage = storage_of(folder, is_read_only=not survey.is_target)
    container = agent_container(
        name=SURVEY,
        image=cluster.default_images.agent,
        command=SURVEY,
        args=[f"--source={storage.location}", *storage.args, *survey.flags],
        env=storage_of(folder, is_read_only=False).env,
        mounts=storage.mounts,
        pull_policy=spec.image.pull_policy,
        resources=agent_resources(spec.resources, cluster.limited_resources),
    )
    identity = survey.identity
    pod = with_archiver_affinity(agent_pod(spec, container, storage.volumes, identity.service_account))
    labels = survey_labels(cluster.name)
    template = {
        "metadata": {"labels": {**identity.labels, **labels}, "annotations": dict(identity.annotations)},
        "spec": {**pod, "restartPolicy": "OnFailure"},
    }
    metadata = owned(
        cluster.name,
        cluster.namespace,
        cluster.uid,
        name=survey_name(cluster.name),
        labels=labels,
        annotations={names.ANNOTATION_SURVEY: survey.key},
    )
    # Retry forever: a missing file or permission may still arrive.
    job = {"backoffLimit": 2**31 - 1, "template": template}
    manifest = {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": job}
    return with_common(with_applied_hash(manifest), spec.common_metadata)
