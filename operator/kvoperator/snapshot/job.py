"""The Job that takes one snapshot."""

from collections.abc import Collection, Mapping
from typing import Final

from kvoperator.manifests.agent import (
    CLIENT_TLS_MOUNT,
    agent_container,
    client_tls_volume,
    secret_env,
    storage_of,
)
from kvoperator.manifests.metadata import Manifest, owner_reference
from kvoperator.manifests.security import pod_security
from kvoperator.model import names
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.snapshot import SnapshotSpec
from kvoperator.model.spec import ClusterSpec

__all__ = ["snapshot_job"]

_NEEDED: Final = {"cpu": "100m", "memory": "128Mi"}
"""What the agent asks a node for, if members ask for more."""
_ENOUGH: Final = {"cpu": "1", "memory": "1Gi"}
"""The agent's limits, if members have higher ones. A quota may have no room for another member."""


def snapshot_job(
    *,
    name: str,
    namespace: str,
    uid: str,
    snapshot: SnapshotSpec,
    cluster: ClusterSpec,
    cluster_id: int,
    image: str,
    bounded: Collection[str] = (),
) -> Manifest:
    """Runs the agent against the client Service. The agent's termination message is the result.

    Args:
        bounded: The resources for which a LimitRange sets a minimum or a ratio.
    """
    storage = storage_of(snapshot.file(namespace, name, uid), is_read_only=False)
    cluster_name = snapshot.cluster_name
    args = [
        f"--endpoint={names.service_url(cluster_name, namespace, has_tls=cluster.has_tls)}",
        f"--cluster-id={cluster_id:x}",
        f"--target={storage.location}",
        *storage.args,
    ]
    if snapshot.is_compressed:
        args.append("--compress")
    mounts, volumes = list(storage.mounts), [{"name": "tmp", "emptyDir": {}}, *storage.volumes]
    if cluster.tls is not None:
        args.append(f"--tls-dir={CLIENT_TLS_MOUNT}")
        mounts.append({"name": "operator-tls", "mountPath": CLIENT_TLS_MOUNT, "readOnly": True})
        volumes.append(client_tls_volume(cluster.tls))
    env = list(storage.env)
    if cluster.auth_secret is not None:
        env.extend(
            secret_env(cluster.auth_secret, {names.AUTH_USER: "username", names.AUTH_PASSWORD: "password"})
        )
    labels = {
        "app.kubernetes.io/name": names.SNAPSHOT_APP,
        "app.kubernetes.io/component": "snapshot",
        "app.kubernetes.io/part-of": "kvcluster",
        "app.kubernetes.io/managed-by": names.FIELD_MANAGER,
        names.LABEL_SNAPSHOT: name,
    }
    pod: Manifest = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": pod_security(cluster.pod),
        "containers": [
            agent_container(
                name="snapshot",
                image=image,
                command="snapshot",
                args=args,
                env=env,
                mounts=mounts,
                pull_policy=cluster.image.pull_policy,
                resources=dict(snapshot.resources) or _resources(cluster.resources, bounded),
            )
        ],
        "volumes": volumes,
    }
    metadata: Manifest = {"labels": {**snapshot.pod.labels, **labels} if snapshot.pod.labels else labels}
    if snapshot.pod.annotations:
        metadata["annotations"] = dict(snapshot.pod.annotations)
    if snapshot.service_account:
        pod["serviceAccountName"] = snapshot.service_account
    if cluster.image.pull_secrets:
        pod["imagePullSecrets"] = [{"name": secret} for secret in cluster.image.pull_secrets]
    if cluster.pod.tolerations:
        pod["tolerations"] = list(cluster.pod.tolerations)
    if cluster.pod.node_selector:
        pod["nodeSelector"] = dict(cluster.pod.node_selector)
    return {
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
            "template": {"metadata": metadata, "spec": pod},
        },
    }


def _resources(members: Mapping[str, Mapping[str, str]], bounded: Collection[str]) -> Manifest:
    """Requests and limits for the same resources as those of members, because a quota may demand them.

    Where a LimitRange might refuse less, the agent takes what members have: it has admitted those.
    """
    limits = members.get("limits", {})
    requests = _at_most(_NEEDED, {**limits, **members.get("requests", {})}, bounded)
    limits = _at_most(_ENOUGH, limits, bounded)
    return {key: dict(value) for key, value in (("requests", requests), ("limits", limits)) if value}


def _at_most(most: Mapping[str, str], resources: Mapping[str, str], bounded: Collection[str]) -> Manifest:
    most = {name: value for name, value in most.items() if name not in bounded}
    return {name: min(value, most.get(name, value), key=parse_quantity) for name, value in resources.items()}
