"""The Job that takes one snapshot."""

from collections.abc import Collection
from dataclasses import replace

from kvoperator.manifests.agent import (
    agent_container,
    agent_labels,
    agent_pod,
    agent_resources,
    member_access,
    member_urls,
    storage_of,
    with_archiver_affinity,
)
from kvoperator.manifests.metadata import Manifest, owner_reference, with_common
from kvoperator.model import names
from kvoperator.model.bucket_access import snapshot_identity
from kvoperator.model.snapshot import SnapshotSpec
from kvoperator.model.spec import EffectiveSpec

__all__ = ["snapshot_job"]


def snapshot_job(
    *,
    name: str,
    namespace: str,
    uid: str,
    snapshot: SnapshotSpec,
    cluster: EffectiveSpec,
    cluster_id: int,
    image: str,
    bounded: Collection[str] = (),
    is_service_closed: bool = False,
) -> Manifest:
    """Runs the agent, whose termination message is the result.

    Args:
        bounded: The resources for which a LimitRange sets a minimum or a ratio.
    """
    if cluster.backup is not None and snapshot.key_secret is None:
        snapshot = replace(snapshot, key_secret=cluster.backup.target.key_secret)
    file = snapshot.file(namespace, name, uid)
    storage = storage_of(file, is_read_only=False)
    identity = snapshot_identity(cluster, file, snapshot.identity)
    *members, service = member_urls(snapshot.cluster_name, namespace, cluster)
    args = [
        f"--endpoint={','.join(members) if is_service_closed else service}",
        f"--cluster-id={cluster_id:x}",
        f"--target={storage.location}",
        "--keep-existing",  # tools such as Reloader run finished Jobs again
        *storage.args,
    ]
    if snapshot.is_compressed:
        args.append("--compress")
    access_args, env, mounts, access_volumes = member_access(cluster)
    volumes = [*storage.volumes, *access_volumes]
    labels = {**agent_labels("snapshot"), names.LABEL_SNAPSHOT: name}
    container = agent_container(
        name="snapshot",
        image=image,
        command="snapshot",
        args=args + access_args,
        env=[*storage.env, *env],
        mounts=[*storage.mounts, *mounts],
        pull_policy=cluster.image.pull_policy,
        resources=dict(snapshot.resources) or agent_resources(cluster.resources, bounded),
    )
    pod = {"restartPolicy": "Never", **agent_pod(cluster, container, volumes, identity.service_account)}
    metadata: Manifest = {"labels": {**identity.labels, **labels} if identity.labels else labels}
    if identity.annotations:
        metadata["annotations"] = dict(identity.annotations)
    job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": names.snapshot_job_name(name),
            "namespace": namespace,
            "labels": labels,
            "ownerReferences": [owner_reference("KVSnapshot", name, uid)],
        },
        "spec": {
            # One retry covers a leader change or a lost node. If the second try fails too, more won't help.
            "backoffLimit": 1,
            "activeDeadlineSeconds": snapshot.active_deadline_s,
            "template": {"metadata": metadata, "spec": with_archiver_affinity(pod)},
        },
    }
    return with_common(job, cluster.common_metadata)
