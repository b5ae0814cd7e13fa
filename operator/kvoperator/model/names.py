"""Names, labels, ports and URLs of everything that one cluster owns.

All names are computed from the cluster's name and a member's ordinal, so none has to be stored.
This is also the table of all labels and annotations, and the source of docs/reference/labels.md.
"""

from typing import Final
from urllib.parse import urlsplit

GROUP: Final = "kvcluster.dev"
VERSION: Final = "v1beta1"
API_VERSION: Final = f"{GROUP}/{VERSION}"

FIELD_MANAGER: Final = "kvoperator"
PLUGIN_FIELD_MANAGER: Final = "kvcluster-plugin"
"""Flux removes the fields of every manager whose name begins with "kubectl"."""
FINALIZER: Final = f"{GROUP}/finalizer"


SNAPSHOT_APP: Final = "kvcluster-snapshot"
"""The label app.kubernetes.io/name of a snapshot's Job and its pods."""
READER_APP: Final = "kvcluster-reader"
"""The value of that label on the readers' StatefulSet and pods."""
OPERATED_LABELS: Final = {"app.kubernetes.io/name": ("kvcluster", SNAPSHOT_APP, READER_APP)}
"""Every object that the operator creates has this label with one of these values, and so do their pods."""

FOUNDER_VARIABLE: Final = "ETCD_FOUNDER"
"""Environment variable of a new cluster's members: the member that bootstraps it while the others wait."""
RECOVERY_TIME_VARIABLE: Final = "ETCD_FORCE_NEW_CLUSTER_TIME"
"""Environment variable of the members during a recovery: when the recovery began."""
ANNOTATION_KUBECTL_RESTART: Final = "kubectl.kubernetes.io/restartedAt"

BACKUP_KEY: Final = "KV_BACKUP_KEY"
AUTH_USER: Final = "KVOPERATOR_AUTH_USER"
AUTH_PASSWORD: Final = "KVOPERATOR_AUTH_PASSWORD"
"""Environment variables that give the agent its user name and password."""

INITIAL_STATE: Final = "INITIAL_CLUSTER_STATE"
"""Environment variable that tells containers whether the cluster is ``new`` or ``existing``."""

BACKUP_VOLUME: Final = "backup"
"""The name of the pod volume that holds snapshots."""
CONTAINER: Final = "kvnode"
DETACH_CONTAINER: Final = "detach"
CLIENT_PORT: Final = 2379
PEER_PORT: Final = 2380
METRICS_PORT: Final = 2381

MAX_MEMBERS: Final = 7
"""Largest `spec.replicas`. New members get the addresses of this many pods, to find the others."""


# Requests that you put on a KVCluster
ANNOTATION_ADOPT_VOLUMES: Final = f"{GROUP}/adopt-volumes"
"""The earlier cluster whose volumes to take over. Removed when answered."""
ANNOTATION_DETACH_FROM: Final = f"{GROUP}/detach-from"
"""The member whose data a copy continues with. Removed when done or refused."""
ANNOTATION_RECOVER_FROM: Final = f"{GROUP}/recover-from"
"""The member to continue with after the loss of the quorum. Removed when answered."""
ANNOTATION_REPLACE_MEMBER: Final = f"{GROUP}/replace-member"
"""The member to replace. Removed when answered."""
ANNOTATION_RESTORE: Final = f"{GROUP}/restore"
"""A restore in place, as JSON. Not removed afterwards. Its copy on the first PVC records the progress."""
ANNOTATION_RESTARTED_AT: Final = f"{GROUP}/restartedAt"
"""Each new value restarts the members. Removing it restarts nothing."""
ANNOTATION_RETRY: Final = f"{GROUP}/retry-upgrade"
"""Each new value tries a failed upgrade again."""
ANNOTATION_BACKUP_NOW: Final = f"{GROUP}/backup-now"
"""Each new value asks for a snapshot. The operator forwards it to the archiver's pod."""

# Lasting settings that you make
ANNOTATION_IGNORED_STANDBYS: Final = f"{GROUP}/ignored-standbys"
"""On a source: NAMESPACE/NAME@CLUSTERID of standbys that don't replace it, separated by commas."""
ANNOTATION_BACKUP_OUTLIVES: Final = f"{GROUP}/backup-outlives-namespace"
"""On a KVCluster: `true` says that the volume with its backups outlives the namespace."""
ALLOW_SNAPSHOTS: Final = f"{GROUP}/allow-snapshots"
"""On a KVCluster: what its KVSnapshots may use."""
ALLOW_USERS: Final = f"{GROUP}/allow-users"
"""On a Secret: the KVUsers that may use it."""

# What the chart kvstore sets
ANNOTATION_LISTED_USERS: Final = f"{GROUP}/listed-users"
"""On a KVCluster: the KVUsers in the chart's values and the release's revision, separated by commas."""
ANNOTATION_LISTED_BY: Final = f"{GROUP}/listed-by"
"""On a KVUser that Helm keeps: CLUSTER/KVUSER. It is deleted once that cluster's list lacks it."""

# What the operator keeps on a KVCluster, because a backup has no status
ANNOTATION_IDENTITY: Final = f"{GROUP}/identity"
"""Its namespace and cluster ID, once the cluster is bootstrapped."""
ANNOTATION_DEFAULT_IMAGE: Final = f"{GROUP}/default-image"
"""The operator's default image when the cluster was created."""
ANNOTATION_ANSWERED: Final = f"{GROUP}/answered"
"""The requests that it has answered, so that each acts once. PVCs have it too."""
ANNOTATION_SURVEY: Final = f"{GROUP}/survey"
"""Until it is bootstrapped: what a Job has found in its backups' folder. Remove it to look again."""

# What the operator keeps on every object
ANNOTATION_COMMON_METADATA: Final = f"{GROUP}/common-metadata"
"""The labels and annotations that it has from `spec.commonMetadata`, if any."""

# What the operator keeps on PVCs
LABEL_CLUSTER_UID: Final = f"{GROUP}/cluster-uid"
"""The KVCluster that has made or adopted the PVC."""
ANNOTATION_CLUSTER_ID: Final = f"{GROUP}/cluster-id"
"""The cluster to which the data belongs, once its member has answered."""
ANNOTATION_MEMBER_ID: Final = f"{GROUP}/member-id"
"""The member whose data it holds, as reported by that member."""
ANNOTATION_HOME: Final = f"{GROUP}/home"
"""A hash of the namespace and cluster name in its data's addresses. A copied KVCluster may have it too."""
ANNOTATION_CLAIM_UID: Final = f"{GROUP}/claim-uid"
"""The PVC's own uid. A PVC that a backup tool has restored has another."""
ANNOTATION_FORCED_MEMBER: Final = f"{GROUP}/forced-member"
"""During a recovery, on the abandoned PVCs and on the StatefulSet: the chosen member."""
ANNOTATION_PROTECTION: Final = f"{GROUP}/protection"
"""Which of `auth`, `managed` (for `auth.managed`) and `tls` its cluster uses, with commas between them."""
ANNOTATION_HAS_FOLLOWED: Final = f"{GROUP}/has-followed"
"""Its cluster is or was a standby. Only the members know which."""

PROTECTIONS: Final = ("auth", "managed", "tls")

# What the operator keeps on pods
LABEL_CLUSTER: Final = f"{GROUP}/cluster"
"""The name of the cluster. Its other objects have this label too."""
LABEL_ROLE: Final = f"{GROUP}/role"
"""Whether the member is a voter, a learner or a reader."""
LABEL_SERVING: Final = f"{GROUP}/serving"
"""Whether the client Service may select the pod. While the pod is drained, the time when that began."""
LABEL_BACKUP_OF: Final = f"{GROUP}/backup-of"
"""The archiver's cluster. Its pod lacks the members' label, which users' affinities select."""
LABEL_FOLLOWER_OF: Final = f"{GROUP}/follower-of"
"""The replicator's cluster."""
LABEL_SNAPSHOT: Final = f"{GROUP}/snapshot"
"""The KVSnapshot of a Job and its pods."""
ANNOTATION_SPEC_HASH: Final = f"{GROUP}/spec-hash"
"""A hash of the settings that the pod was made with. If they change, it is restarted."""
ANNOTATION_INITIAL_CLUSTER: Final = f"{GROUP}/initial-cluster"
"""Where a member with an empty volume looks for the others."""
ANNOTATION_INITIAL_STATE: Final = f"{GROUP}/initial-cluster-state"
"""`new` while the member may bootstrap the cluster, then `existing`."""
ANNOTATION_QUOTA: Final = f"{GROUP}/quota"
"""The quota in bytes. The running member follows it."""
ANNOTATION_RESTORE_STEP: Final = f"{GROUP}/restore-step"
"""The phase of a restore in place for which the pod was made."""
ANNOTATION_BORROWS_IDENTITY: Final = f"{GROUP}/borrows-identity"
"""A hash of the service account, labels and annotations that the pod has only while it restores."""
ANNOTATION_LAST_PROOF: Final = f"{GROUP}/last-proof"
"""On the archiver's pod: when its predecessor last verified a backup."""
ANNOTATION_REFUSAL: Final = f"{GROUP}/refusal"
"""On a reader's pod: why the members refuse to add it."""
ANNOTATION_ADDED_AT: Final = f"{GROUP}/added-at"
"""On a reader's pod that had to wait for its member: when its time to catch up began."""
ANNOTATION_OPERATOR_SECRET: Final = f"{GROUP}/operator-secret"
"""The Secret with a client certificate that the member accepts from the operator."""
ANNOTATION_CLIENT_AUTHORITIES: Final = f"{GROUP}/client-authorities"
"""During a change of TLS: the old and the new CAs for clients."""
ANNOTATION_PEER_AUTHORITIES: Final = f"{GROUP}/peer-authorities"
"""During a change of TLS: the old and the new CAs for peers."""
LABEL_BACKUP_CLAIM: Final = f"{GROUP}/backup-claim"
"""A hash of the name of the backups' PVC, which the pod mounts."""
ANNOTATION_SECRET_VERSION: Final = f"{GROUP}/secret-version"
"""On a pod that mounts a KVUser's Secret. A new value makes the kubelet update the files at once."""

# What the operator keeps on other objects
ANNOTATION_APPLIED_HASH: Final = f"{GROUP}/applied-hash"
"""A hash of the manifest that the operator last applied."""
LABEL_USER: Final = f"{GROUP}/user"
"""On a Secret: the KVUser for which the operator has made it."""
ANNOTATION_CREDENTIALS_CHANGED: Final = f"{GROUP}/credentials-changed"
"""On a KVUser's Secret: when it last got values that an application must read again."""
ANNOTATION_NOTES: Final = f"{GROUP}/notes"
"""On a KVUser's Secret: the state of its password and of a rotation."""
ANNOTATION_AUTHORITY_GENERATION: Final = f"{GROUP}/authority-generation"
"""On a CA's Secret: the generation that the spec asked for."""
ANNOTATION_REPLACED_EARLY: Final = f"{GROUP}/replaced-early"
"""On a CA's Secret: it is being replaced before it is due."""
ANNOTATION_AUTHORITIES_CHANGED: Final = f"{GROUP}/authorities-changed"
"""On a managed Secret: when its CAs last changed."""
ANNOTATION_HANDOVERS: Final = f"{GROUP}/handovers"
"""On the operator's Lease: how often in a row its holders gave it up because they reached no cluster."""

# What tells a cluster from one that 0.1.0 created
ANNOTATION_DEFAULTS: Final = f"{GROUP}/defaults"
"""On a KVCluster, its pods and PVCs. Without it, the spec gets the quota of 0.1.0."""
ANNOTATION_RESPECT_POLICIES: Final = f"{GROUP}/respect-policies"
"""On a KVCluster and its NetworkPolicy. Without it, the spec may get `allowedClients: []`."""

DEFAULTS_MARK: Final = {ANNOTATION_DEFAULTS: "0.2.0"}
POLICIES_MARK: Final = {ANNOTATION_RESPECT_POLICIES: "true"}


def is_name(text: str) -> bool:
    """Whether the text can stand for one object in a URL. With a slash or as dots, it would be a path."""
    return 0 < len(text) <= 253 and text not in (".", "..") and "/" not in text and "%" not in text


def pod_name(cluster: str, ordinal: int) -> str:
    return f"{cluster}-{ordinal}"


def claim_name(cluster: str, ordinal: int) -> str:
    """The name that the StatefulSet controller gives to a pod's volume claim."""
    return f"data-{cluster}-{ordinal}"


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
