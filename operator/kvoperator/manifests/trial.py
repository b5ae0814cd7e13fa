"""The Job that writes to a volume of a new class or size, before any member depends on such a volume."""

from collections.abc import Mapping
from typing import Final

from kvoperator.manifests.agent import agent_labels, agent_pod, agent_resources
from kvoperator.manifests.metadata import Manifest, owned, with_applied_hash, with_common
from kvoperator.manifests.security import container_security
from kvoperator.model import names
from kvoperator.model.images import node_image
from kvoperator.model.observed import Observed
from kvoperator.model.spec import ClusterSpec
from kvoperator.model.status import Images

__all__ = ["TRIAL", "trial_job", "trial_labels", "trial_name"]

TRIAL: Final = "trial"
"""The name of the container and of its volume."""


def trial_name(cluster: str) -> str:
    return f"{cluster}-volume-trial"


def trial_labels(cluster: str) -> dict[str, str]:
    """The Job's labels.

    They differ from the members' labels, so that the members' Services and anti-affinity don't select its
    pod.
    """
    return {**agent_labels("volume-trial"), names.LABEL_CLUSTER: cluster}


def trial_job(cluster: Observed, spec: ClusterSpec, images: Images, size: str) -> Manifest:
    claim: Manifest = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}
    if spec.storage_class is not None:
        claim["storageClassName"] = spec.storage_class
    container: Manifest = {
        "name": TRIAL,
        "image": node_image(spec.image, images.node),
        "command": ["touch", "/trial/written"],
        "resources": agent_resources(spec.resources, cluster.limited_resources),
        "securityContext": container_security(),
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [{"name": TRIAL, "mountPath": "/trial"}],
    }
    if spec.image.pull_policy:
        container["imagePullPolicy"] = spec.image.pull_policy
    volume = {"name": TRIAL, "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}
    # Use the members' service account: it may have their pull secrets, or be allowed by an admission policy.
    given_account = spec.pod.extras.service_account if spec.pod.extras else None
    pod = agent_pod(spec, container, [], given_account or cluster.account_name or cluster.name)
    pod |= {"restartPolicy": "OnFailure", "volumes": [volume]}
    if isinstance(spec.pod.affinity, Mapping) and (nodes := spec.pod.affinity.get("nodeAffinity")):
        pod["affinity"] = {"nodeAffinity": nodes}
    name = trial_name(cluster.name)
    labels = trial_labels(cluster.name)
    # The user's own anti-affinity rules may select the members by their custom labels. With those labels,
    # this pod would count as a member for scheduling, so omit them if the user has set an affinity.
    inherited = spec.pod.labels if spec.pod.affinity is None else {}
    metadata = {"labels": {**inherited, **labels}, "annotations": dict(spec.pod.annotations)}
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": owned(cluster.name, cluster.namespace, cluster.uid, name=name, labels=labels),
        # Retry forever, because the failure may be temporary. A Job that gave up would also leave no pod from
        # which the operator could read the cause.
        "spec": {"backoffLimit": 2**31 - 1, "template": {"metadata": metadata, "spec": pod}},
    }
    return with_common(with_applied_hash(job), spec.common_metadata)
