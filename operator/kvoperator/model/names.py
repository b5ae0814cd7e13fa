"""Names, labels, ports and URLs of everything that one cluster owns.

All names are computed from the cluster's name and a member's ordinal, so none has to be stored.
"""

from typing import Final
from urllib.parse import urlsplit

__all__ = [
    "ANNOTATION_ADOPT_VOLUMES",
    "ANNOTATION_CLUSTER_ID",
    "ANNOTATION_DEFAULT_IMAGE",
    "ANNOTATION_DETACH_FROM",
    "ANNOTATION_FORCED_MEMBER",
    "ANNOTATION_HOME",
    "ANNOTATION_IDENTITY",
    "ANNOTATION_INITIAL_CLUSTER",
    "ANNOTATION_INITIAL_STATE",
    "ANNOTATION_KUBECTL_RESTART",
    "ANNOTATION_MEMBER_ID",
    "ANNOTATION_QUOTA",
    "ANNOTATION_RECOVER_FROM",
    "ANNOTATION_REPLACE_MEMBER",
    "ANNOTATION_RESTARTED_AT",
    "ANNOTATION_SPEC_HASH",
    "API_VERSION",
    "AUTH_PASSWORD",
    "AUTH_USER",
    "BACKUP_VOLUME",
    "CLIENT_PORT",
    "CLUSTER_PLURAL",
    "CONTAINER",
    "DETACH_CONTAINER",
    "FIELD_MANAGER",
    "FINALIZER",
    "GROUP",
    "INITIAL_STATE",
    "LABEL_CLUSTER",
    "LABEL_CLUSTER_UID",
    "LABEL_ROLE",
    "LABEL_SNAPSHOT",
    "MAX_MEMBERS",
    "METRICS_PORT",
    "OPERATED_LABELS",
    "PEER_PORT",
    "RECOVERY_TIME_VARIABLE",
    "SNAPSHOT_PLURAL",
    "VERSION",
    "claim_name",
    "client_url",
    "common_labels",
    "headless_name",
    "ordinal_of",
    "ordinal_of_url",
    "peer_url",
    "pod_name",
    "selector_labels",
    "selector_text",
    "service_url",
    "snapshot_job_name",
]

GROUP: Final = "kvcluster.dev"
VERSION: Final = "v1beta1"
API_VERSION: Final = f"{GROUP}/{VERSION}"
CLUSTER_PLURAL: Final = "kvclusters"
SNAPSHOT_PLURAL: Final = "kvsnapshots"

FIELD_MANAGER: Final = "kvoperator"
FINALIZER: Final = f"{GROUP}/finalizer"

LABEL_CLUSTER: Final = f"{GROUP}/cluster"
LABEL_CLUSTER_UID: Final = f"{GROUP}/cluster-uid"
LABEL_ROLE: Final = f"{GROUP}/role"
LABEL_SNAPSHOT: Final = f"{GROUP}/snapshot"

SNAPSHOT_APP: Final = "kvcluster-snapshot"
"""The label app.kubernetes.io/name of a snapshot's Job and its pods."""
READER_APP: Final = "kvcluster-reader"
"""The same label of the readers' StatefulSet and pods."""
OPERATED_LABELS: Final = {"app.kubernetes.io/name": ("kvcluster", SNAPSHOT_APP, READER_APP)}
"""Every object that the operator creates has this label with one of these values, and so do their pods."""

ANNOTATION_SPEC_HASH: Final = f"{GROUP}/spec-hash"
ANNOTATION_INITIAL_CLUSTER: Final = f"{GROUP}/initial-cluster"
ANNOTATION_INITIAL_STATE: Final = f"{GROUP}/initial-cluster-state"
ANNOTATION_QUOTA: Final = f"{GROUP}/quota"
"""On a pod: the quota in bytes. The running member follows it."""
ANNOTATION_ADOPT_VOLUMES: Final = f"{GROUP}/adopt-volumes"
ANNOTATION_CLUSTER_ID: Final = f"{GROUP}/cluster-id"
"""On a volume claim: the ID of the cluster to which the data belongs."""
ANNOTATION_DEFAULT_IMAGE: Final = f"{GROUP}/default-image"
"""On a KVCluster: the operator's default image when the cluster was created."""
ANNOTATION_DETACH_FROM: Final = f"{GROUP}/detach-from"
ANNOTATION_HOME: Final = f"{GROUP}/home"
"""On a volume claim: stands for the namespace and the cluster name in the addresses in its data."""
ANNOTATION_IDENTITY: Final = f"{GROUP}/identity"
"""On a KVCluster: its namespace and cluster ID. A backup contains annotations, but no status."""
ANNOTATION_FORCED_MEMBER: Final = f"{GROUP}/forced-member"
"""During a recovery, on the StatefulSet and on the volume claims that are given up: the chosen member."""
RECOVERY_TIME_VARIABLE: Final = "ETCD_FORCE_NEW_CLUSTER_TIME"
"""During a recovery, in the members' environment: when it began."""
ANNOTATION_KUBECTL_RESTART: Final = "kubectl.kubernetes.io/restartedAt"
ANNOTATION_MEMBER_ID: Final = f"{GROUP}/member-id"
"""On a volume claim: the ID of the member whose data it holds, as reported by that member."""
ANNOTATION_RECOVER_FROM: Final = f"{GROUP}/recover-from"
ANNOTATION_REPLACE_MEMBER: Final = f"{GROUP}/replace-member"
ANNOTATION_RESTARTED_AT: Final = f"{GROUP}/restartedAt"

BACKUP_KEY: Final = "KV_BACKUP_KEY"
AUTH_USER: Final = "KVOPERATOR_AUTH_USER"
AUTH_PASSWORD: Final = "KVOPERATOR_AUTH_PASSWORD"
"""Environment variables that give the agent its user name and password."""

INITIAL_STATE: Final = "INITIAL_CLUSTER_STATE"
"""Environment variable that tells containers whether the cluster is ``new`` or ``existing``."""

BACKUP_VOLUME: Final = "backup"
"""The volume of a pod that holds snapshots. Version 0.1.0 called it ``snapshots``."""
CONTAINER: Final = "kvnode"
DETACH_CONTAINER: Final = "detach"
CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
METRICS_PORT: Final = 2381

MAX_MEMBERS: Final = 7
"""Largest `spec.replicas`. New members get the addresses of this many pods, to find the others."""


def pod_name(cluster: str, ordinal: int) -> str:
    return f"{cluster}-{ordinal}"


def claim_name(cluster: str, ordinal: int) -> str:
    """The name that the StatefulSet controller gives to a pod's volume claim."""
    return f"data-{cluster}-{ordinal}"


def pod_stem(cluster: str) -> str:
    """The pods' names without their numbers."""
    return pod_name(cluster, 0).removesuffix("-0")


def claim_stem(cluster: str) -> str:
    return claim_name(cluster, 0).removesuffix("-0")


def headless_name(cluster: str) -> str:
    return f"{cluster}-peers"


def ordinal_of(cluster: str, name: str) -> int | None:
    """The ordinal in the name of a pod or claim; None if the name has another form."""
    for prefix in (f"data-{cluster}-", f"{cluster}-"):
        if name.startswith(prefix):
            digits = name[len(prefix) :]
            if digits.isdecimal() and (digits == "0" or not digits.startswith("0")):
                return int(digits)
    return None


def _host(cluster: str, namespace: str, ordinal: int) -> str:
    return f"{pod_name(cluster, ordinal)}.{headless_name(cluster)}.{namespace}.svc"


def peer_url(cluster: str, namespace: str, ordinal: int, *, has_tls: bool) -> str:
    """The URL at which the other members reach this one."""
    return f"{'https' if has_tls else 'http'}://{_host(cluster, namespace, ordinal)}:{PEER_PORT}"


def ordinal_of_url(cluster: str, namespace: str, url: str) -> int | None:
    """The ordinal of the pod at a URL. The URL may shorten the pod's DNS name."""
    try:
        host = urlsplit(url).hostname or ""
    except ValueError:
        return None
    pod, *domain = host.split(".")
    ordinal = ordinal_of(cluster, pod)
    if ordinal is None or pod != pod_name(cluster, ordinal):
        return None
    full = [headless_name(cluster), namespace, "svc"]
    return ordinal if domain[:3] == full[: len(domain)] else None


def client_url(cluster: str, namespace: str, ordinal: int, *, has_tls: bool) -> str:
    return f"{'https' if has_tls else 'http'}://{_host(cluster, namespace, ordinal)}:{CLIENT_PORT}"


def service_url(cluster: str, namespace: str, *, has_tls: bool) -> str:
    """URL of the client Service."""
    return f"{'https' if has_tls else 'http'}://{cluster}.{namespace}.svc:{CLIENT_PORT}"


def selector_labels(cluster: str) -> dict[str, str]:
    """Labels that select the member pods. They can't be changed in a StatefulSet, so never add one."""
    return {"app.kubernetes.io/name": "kvcluster", LABEL_CLUSTER: cluster}


def selector_text(cluster: str) -> str:
    return ",".join(f"{key}={value}" for key, value in selector_labels(cluster).items())


def common_labels(cluster: str, component: str) -> dict[str, str]:
    return {
        **selector_labels(cluster),
        "app.kubernetes.io/instance": cluster,
        "app.kubernetes.io/component": component,
        "app.kubernetes.io/part-of": "kvcluster",
        "app.kubernetes.io/managed-by": FIELD_MANAGER,
    }


def snapshot_job_name(snapshot: str) -> str:
    return f"kvs-{snapshot}"
