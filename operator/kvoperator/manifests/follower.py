"""The StatefulSet of the follower: the pod that replicates a source into a standby with `kvctl migrate`.

A Deployment could run two followers at once. Each would take over from the other, and both would restart.
This follower is unrelated to the Raft role.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from kvoperator.manifests.agent import (
    CLIENT_TLS_MOUNT,
    agent_labels,
    agent_pod,
    agent_resources,
    secret_env,
    single_pod_spec,
)
from kvoperator.manifests.metadata import (
    Manifest,
    annotation_ref,
    field_env,
    owned,
    short_hash,
    with_applied_hash,
    with_common,
)
from kvoperator.manifests.security import container_security
from kvoperator.model import names
from kvoperator.model.follow import FOLLOWER_CONTAINER, FollowSpec, follower_name
from kvoperator.model.names import LABEL_FOLLOWER_OF
from kvoperator.model.spec import EffectiveSpec

__all__ = ["TLS_OPTIONS", "Follower", "selector_labels"]

TLS_OPTIONS: Final = {"ca.crt": "cacert", "tls.crt": "cert", "tls.key": "key"}
"""kvctl's option for each key of a TLS Secret.

kvctl rereads the files for each connection, so it picks up renewed certificates.
"""

_SOURCE_TLS_MOUNT: Final = "/etc/kvcluster/source-tls"
_AUTHORITIES_MOUNT: Final = "/etc/kvcluster/authorities"


def selector_labels(cluster: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": names.SNAPSHOT_APP, LABEL_FOLLOWER_OF: cluster}


@dataclass(frozen=True, slots=True, kw_only=True)
class Follower:
    cluster: str
    namespace: str
    uid: str
    spec: EffectiveSpec
    follow: FollowSpec
    image: str
    """The members' image, so that an operator upgrade doesn't interrupt requests forwarded to the source."""
    source_tls_keys: Collection[str] = ()
    limited_resources: Collection[str] = ()

    def stateful_set(self, *, replicas: int, secrets_hash: str) -> Manifest:
        """The StatefulSet.

        The operator replaces the pod when its spec hash changes. `follow.promote` is not part of that hash.
        """
        name = follower_name(self.cluster)
        pod = self._pod()
        operator_labels = agent_labels("follower") | selector_labels(self.cluster)
        labels = {**self.follow.labels, **operator_labels}
        annotations = {"kubectl.kubernetes.io/default-container": FOLLOWER_CONTAINER}
        annotations |= self.follow.annotations
        if self.spec.has_tls and (authorities := self.spec.transport.client.authorities):
            annotations[names.ANNOTATION_CLIENT_AUTHORITIES] = authorities
        annotations[names.ANNOTATION_SPEC_HASH] = short_hash([labels, annotations, pod, secrets_hash])
        if self.follow.auth_secret is not None and (login := self.spec.auth_secret) is not None:
            # Add this variable after computing the hash, so that it never causes a restart by itself. The
            # follower needs the old password only after the source's password has changed, and that change
            # replaces the pod anyway.
            old_password = secret_env(login, {"KVCTL_OLD_PASSWORD": "password"}, is_optional=True)
            pod["containers"][0]["env"] += old_password
        operator_labels |= {names.LABEL_CLUSTER: self.cluster}
        metadata = owned(self.cluster, self.namespace, self.uid, name=name, labels=operator_labels)
        template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
        spec = single_pod_spec(name, replicas, selector_labels(self.cluster), template)
        manifest = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec}
        return with_common(with_applied_hash(manifest), self.spec.common_metadata)

    def _pod(self) -> Manifest:
        spec, follow = self.spec, self.follow
        args = [f"--from={','.join(follow.endpoints)}", *self._standby_flags()]
        volumes = list[Manifest]()
        mounts: list[Manifest] = [{"name": "tmp", "mountPath": "/tmp"}]

        def mount(folder: str, **volume: Manifest) -> None:
            name = folder.rpartition("/")[2]
            volumes.append({"name": name, **volume})
            mounts.append({"name": name, "mountPath": folder, "readOnly": True})

        if follow.tls_secret is not None:
            # Mount only these entries: a CA's Secret also holds the CA's private key.
            items = [{"key": key, "path": key} for key in self.source_tls_keys]
            secret = {"secretName": follow.tls_secret, "defaultMode": 0o440, "items": items}
            mount(_SOURCE_TLS_MOUNT, secret=secret)
            args += (f"--from-{TLS_OPTIONS[key]}={_SOURCE_TLS_MOUNT}/{key}" for key in self.source_tls_keys)
        client_tls = spec.transport.client
        if spec.has_tls and client_tls.operator_secret is not None:
            mount(CLIENT_TLS_MOUNT, secret={"secretName": client_tls.operator_secret, "defaultMode": 0o440})
            folders = dict.fromkeys(TLS_OPTIONS, CLIENT_TLS_MOUNT)
            if client_tls.authorities:
                file = {"path": "ca.crt", **annotation_ref(names.ANNOTATION_CLIENT_AUTHORITIES)}
                mount(_AUTHORITIES_MOUNT, downwardAPI={"items": [file]})
                folders["ca.crt"] = _AUTHORITIES_MOUNT
            args += (f"--{TLS_OPTIONS[key]}={folder}/{key}" for key, folder in folders.items())
        container: Manifest = {
            "name": FOLLOWER_CONTAINER,
            "image": self.image,
            "command": ["kvctl", "migrate"],
            "args": args,
            "env": self._env(),
            "securityContext": container_security(),
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "volumeMounts": mounts,
        }
        if resources := self._resources():
            container["resources"] = resources
        if spec.image.pull_policy:
            container["imagePullPolicy"] = spec.image.pull_policy
        pod = agent_pod(spec, container, volumes, None)
        if spec.pod.priority_class_name:  # without the follower, the members can't serve
            pod["priorityClassName"] = spec.pod.priority_class_name
        return pod

    def _standby_flags(self) -> list[str]:
        # Resolve the namespace at run time. If a backup tool copies this pod into another namespace, a fixed
        # URL would make the copy connect to the original standby and displace its follower.
        cluster = self.cluster
        namespace = "$(POD_NAMESPACE)"
        has_tls = self.spec.has_tls
        # Also list the first member, because with managed authentication the Service is created later. kvctl
        # learns the other members from it.
        service = names.service_url(cluster, namespace, has_tls=has_tls)
        args = [f"--endpoints={service},{names.client_url(cluster, namespace, 0, has_tls=has_tls)}"]
        if not self.follow.passes_on:
            args.append("--no-pass-on")
        if self.follow.max_pause_s is not None:
            args.append(f"--max-pause={self.follow.max_pause_s}s")
        return args

    def _env(self) -> list[Manifest]:
        env = [field_env("POD_NAMESPACE", "metadata.namespace")]
        if (secret := self.follow.auth_secret) is not None:
            # The source's users are replicated, so these credentials work on both clusters.
            env += secret_env(secret, {"KVCTL_FROM_USER": "username", "KVCTL_FROM_PASSWORD": "password"})
        elif self.spec.auth_secret is not None:
            env += secret_env(self.spec.auth_secret, {"KVCTL_USER": "username", "KVCTL_PASSWORD": "password"})
        if self.follow.replace_copy_at is not None:
            env.append({"name": "KVCTL_REPLACE_COPY_AT", "value": str(self.follow.replace_copy_at)})
        return env

    def _resources(self) -> Manifest:
        configured = {key: dict(quantities) for key, quantities in self.follow.resources.items()}
        return configured or agent_resources(
            self.spec.resources, self.limited_resources, cpu="100m", memory="128Mi"
        )
