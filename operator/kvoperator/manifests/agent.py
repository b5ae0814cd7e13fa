"""Shared parts of the agents' pods: storage location, credentials and certificates.

Agents are the helper containers that take snapshots, archive, restore, or replicate into a standby.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvoperator.manifests.metadata import Manifest, short_hash
from kvoperator.manifests.security import container_security, pod_security
from kvoperator.model import names
from kvoperator.model.backup import MORE_AUTHORITIES
from kvoperator.model.places import S3Bucket, S3Object, VolumeFile
from kvoperator.model.quantity import parse_quantity
from kvoperator.model.spec import ClusterSpec, EffectiveSpec

__all__ = [
    "CLIENT_TLS_MOUNT",
    "AgentStorage",
    "agent_container",
    "agent_labels",
    "agent_pod",
    "agent_resources",
    "claim_labels",
    "key_secret_of_job",
    "member_access",
    "member_urls",
    "secret_env",
    "single_pod_spec",
    "storage_of",
    "target_of",
    "uri_of",
    "with_archiver_affinity",
]

_SOURCE_MOUNT: Final = "/snapshots"
_CREDENTIALS: Final = {
    "s3": ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    "gs": ("GOOGLE_SERVICE_ACCOUNT_KEY",),
    "az": ("AZURE_STORAGE_ACCOUNT_KEY",),
}
CLIENT_TLS_MOUNT: Final = "/etc/kvcluster/operator-tls"
_MAX_REQUESTS: Final = {"cpu": "100m", "memory": "128Mi"}
"""The agent's requests are the members' requests, capped at these values."""
_MAX_LIMITS: Final = {"cpu": "1", "memory": "1Gi"}
"""The same cap for limits. A ResourceQuota may have no room for another pod of a member's size."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentStorage:
    """Arguments, environment, mounts and volumes that give the agent access to one storage location."""

    location: str
    """``file:///snapshots/...`` or ``s3://bucket/key``."""
    args: tuple[str, ...] = ()
    env: tuple[Manifest, ...] = ()
    mounts: tuple[Manifest, ...] = ()
    volumes: tuple[Manifest, ...] = ()


def storage_of(file: VolumeFile | S3Object, *, is_read_only: bool) -> AgentStorage:
    # For a restore (read-only), the Secrets are optional. Init containers run again when a node restarts, and
    # by then the Secrets are no longer needed and may be gone.
    key: list[Manifest] = []
    if file.key_secret is not None:
        key = secret_env(file.key_secret, {names.BACKUP_KEY: "key"}, is_optional=is_read_only)
    if isinstance(file, VolumeFile):
        return AgentStorage(
            location=f"file://{_SOURCE_MOUNT}/{file.path}",
            env=tuple(key),
            mounts=({"name": names.BACKUP_VOLUME, "mountPath": _SOURCE_MOUNT, "readOnly": is_read_only},),
            volumes=(
                {
                    "name": names.BACKUP_VOLUME,
                    "persistentVolumeClaim": {"claimName": file.claim_name, "readOnly": is_read_only},
                },
            ),
        )
    return AgentStorage(
        location=f"{file.bucket.scheme}://{file.bucket.name}/{file.key}",
        args=_bucket_args(file.bucket),
        env=(*_bucket_env(file.bucket, is_optional=is_read_only), *key),
    )


def key_secret_of_job(job: Manifest) -> str:
    """The Secret with the key that encrypts a snapshot's file, or ""."""
    containers = job.get("spec", {}).get("template", {}).get("spec", {}).get("containers") or ()
    variables = (variable for container in containers for variable in container.get("env") or ())
    key: Manifest = next((variable for variable in variables if variable["name"] == names.BACKUP_KEY), {})
    return str(key.get("valueFrom", {}).get("secretKeyRef", {}).get("name", ""))


def member_urls(cluster: str, namespace: str, spec: EffectiveSpec) -> list[str]:
    """The URLs of the first three members and of the Service, which may be closed.

    Three members always include a Raft follower, which the archiver picks to keep load off the leader.
    """
    ordinals = range(3 if spec.replicas >= 3 else 1)
    members = [names.client_url(cluster, namespace, ordinal, has_tls=spec.has_tls) for ordinal in ordinals]
    return [*members, names.service_url(cluster, namespace, has_tls=spec.has_tls)]


def target_of(job: Manifest) -> str:
    """The location to which a snapshot's Job writes; empty for a Job of another kind."""
    containers = job.get("spec", {}).get("template", {}).get("spec", {}).get("containers") or ()
    for arg in (
        arg
        for container in containers
        if container.get("name") == "snapshot"
        for arg in container.get("args") or ()
    ):
        if arg.startswith("--target="):
            return str(arg.removeprefix("--target=").replace("$$", "$"))
    return ""


def uri_of(location: str, claim: str | None) -> str:
    """The location in the form that a KVSnapshot's status shows. The agent only knows its mount path."""
    return location.replace(f"file://{_SOURCE_MOUNT}/", f"pvc://{claim}/", 1)


def _bucket_args(bucket: S3Bucket) -> tuple[str, ...]:
    if bucket.scheme != "s3":
        return (f"--store-endpoint={bucket.endpoint}",) if bucket.endpoint else ()
    args = [f"--s3-addressing-style={bucket.addressing_style.lower()}"]
    if bucket.endpoint:
        args.append(f"--s3-endpoint={bucket.endpoint}")
    if bucket.region:
        args.append(f"--s3-region={bucket.region}")
    return tuple(args)


def _bucket_env(bucket: S3Bucket, *, is_optional: bool) -> list[Manifest]:
    env: list[Manifest] = []
    if (secret := bucket.credentials_secret) is not None:
        env += secret_env(secret, {key: key for key in _CREDENTIALS[bucket.scheme]}, is_optional=is_optional)
        if bucket.scheme == "s3":
            env += secret_env(secret, {"AWS_SESSION_TOKEN": "AWS_SESSION_TOKEN"}, is_optional=True)
    if bucket.account is not None:
        env.append({"name": "AZURE_STORAGE_ACCOUNT_NAME", "value": bucket.account.replace("$", "$$")})
    if bucket.ca_secret is not None:
        env += secret_env(bucket.ca_secret, {"KV_STORE_CA": "ca.crt"}, is_optional=is_optional)
    if bucket.proxy_secret is not None:
        env += secret_env(bucket.proxy_secret, {"HTTPS_PROXY": "HTTPS_PROXY"}, is_optional=is_optional)
        env += secret_env(
            bucket.proxy_secret, {key: key for key in ("HTTP_PROXY", "NO_PROXY")}, is_optional=True
        )
    return env


def secret_env(secret: str, keys: Mapping[str, str], *, is_optional: bool = False) -> list[Manifest]:
    """Environment variables with values from a Secret. ``keys`` maps variable names to the Secret's keys."""
    rest = {"optional": True} if is_optional else {}
    return [
        {"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key, **rest}}}
        for name, key in keys.items()
    ]


def member_access(spec: EffectiveSpec) -> tuple[list[str], list[Manifest], list[Manifest], list[Manifest]]:
    """The arguments, variables, mounts and volumes with which an agent connects to the members."""
    login = {names.AUTH_USER: "username", names.AUTH_PASSWORD: "password"}
    env = secret_env(spec.auth_secret, login) if spec.auth_secret is not None else []
    tls = spec.transport.client
    if not spec.has_tls or tls.operator_secret is None:
        return [], env, [], []
    if tls.authorities:
        env.insert(0, {"name": MORE_AUTHORITIES, "value": tls.authorities})
    mount = {"name": "operator-tls", "mountPath": CLIENT_TLS_MOUNT, "readOnly": True}
    volume = {"name": "operator-tls", "secret": {"secretName": tls.operator_secret, "defaultMode": 0o440}}
    return [f"--tls-dir={CLIENT_TLS_MOUNT}"], env, [mount], [volume]


def agent_container(
    *,
    name: str,
    image: str,
    command: str,
    args: Sequence[str],
    env: Sequence[Manifest] = (),
    mounts: Sequence[Manifest] = (),
    pull_policy: str | None = None,
    resources: Manifest | None = None,
) -> Manifest:
    container: Manifest = {
        "name": name,
        "image": image,
        "command": ["kvoperator", "agent", command],
        # The kubelet would replace $(NAME) with an environment variable, and credentials are among them.
        "args": [arg.replace("$", "$$") for arg in args],
        "securityContext": container_security(),
        "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
        "volumeMounts": [*mounts, {"name": "tmp", "mountPath": "/tmp"}],
    }
    if env:
        container["env"] = list(env)
    if pull_policy:
        container["imagePullPolicy"] = pull_policy
    if resources:
        container["resources"] = resources
    return container


def agent_pod(
    cluster: ClusterSpec, container: Manifest, volumes: Sequence[Manifest], service_account: str | None
) -> Manifest:
    """The PodSpec of an agent. It may run on the same nodes as the members."""
    pod: Manifest = {
        **cluster.agents.pod,
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": pod_security(cluster.pod),
        "containers": [{**cluster.agents.container, **container}],
        "volumes": [{"name": "tmp", "emptyDir": {}}, *volumes],
    }
    if service_account:
        pod["serviceAccountName"] = service_account
    if cluster.image.pull_secrets:
        pod["imagePullSecrets"] = [{"name": secret} for secret in cluster.image.pull_secrets]
    if cluster.pod.tolerations:
        pod["tolerations"] = list(cluster.pod.tolerations)
    if cluster.pod.node_selector:
        pod["nodeSelector"] = dict(cluster.pod.node_selector)
    return pod


def agent_labels(component: str) -> dict[str, str]:
    """An agent's labels. All agents share one app name, so that one NetworkPolicy rule admits them."""
    return {
        "app.kubernetes.io/name": names.SNAPSHOT_APP,
        "app.kubernetes.io/component": component,
        "app.kubernetes.io/part-of": "kvcluster",
        "app.kubernetes.io/managed-by": names.FIELD_MANAGER,
    }


def single_pod_spec(name: str, replicas: int, selector: Mapping[str, str], template: Manifest) -> Manifest:
    """The spec of the archiver's or the follower's StatefulSet. The operator replaces the pod itself."""
    return {
        "replicas": replicas,
        "serviceName": name,
        "podManagementPolicy": "Parallel",
        "updateStrategy": {"type": "OnDelete"},
        "revisionHistoryLimit": 1,
        "selector": {"matchLabels": selector},
        "template": template,
    }


def claim_labels(pod: Manifest) -> dict[str, str]:
    """The label that identifies the backup volume claim which this PodSpec mounts; empty if it has none."""
    volume = next(
        (candidate for candidate in pod["volumes"] if candidate["name"] == names.BACKUP_VOLUME), None
    )
    # A claim's name may be too long for a label.
    return (
        {names.LABEL_BACKUP_CLAIM: short_hash(volume["persistentVolumeClaim"]["claimName"])} if volume else {}
    )


def with_archiver_affinity(pod: Manifest) -> Manifest:
    """Add an affinity for the archiver that mounts the same claim. Most disks attach to one node only.

    This is only a preference, because there may be no archiver, and some volumes attach to many nodes.
    """
    if not (labels := claim_labels(pod)):
        return pod
    affinity = pod.get("affinity") or {}
    kind = "preferredDuringSchedulingIgnoredDuringExecution"
    pod_affinity = dict(affinity.get("podAffinity") or {})
    term = {"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"}
    pod_affinity[kind] = [*pod_affinity.get(kind, ()), {"weight": 100, "podAffinityTerm": term}]
    return {**pod, "affinity": {**affinity, "podAffinity": pod_affinity}}


def agent_resources(
    members: Mapping[str, Mapping[str, str]], bounded: Collection[str], **defaults: str
) -> Manifest:
    """An agent's requests and limits: the members' values, capped at `_MAX_REQUESTS` and `_MAX_LIMITS`.

    A ResourceQuota may reject pods that omit a request or limit, so the agent sets every resource that the
    members set. ``defaults`` adds requests for resources that the members don't set.

    ``bounded`` lists the resources that a LimitRange constrains. These keep the members' values, which are
    known to be accepted, because a capped value might be below the minimum.
    """
    limits = members.get("limits", {})
    requests = {name: value for name, value in defaults.items() if name not in bounded}
    requests |= _capped(_MAX_REQUESTS, {**limits, **members.get("requests", {})}, bounded)
    limits = _capped(_MAX_LIMITS, limits, bounded)
    return {key: dict(value) for key, value in (("requests", requests), ("limits", limits)) if value}


def _capped(caps: Mapping[str, str], resources: Mapping[str, str], bounded: Collection[str]) -> Manifest:
    caps = {name: value for name, value in caps.items() if name not in bounded}
    return {name: min(value, caps.get(name, value), key=parse_quantity) for name, value in resources.items()}
