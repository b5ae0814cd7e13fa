"""The StatefulSet, Service and NetworkPolicy of the archiver, the pod that writes a cluster's backups.

Only one archiver should run at a time. A Deployment would start a new pod while the old one is still
terminating. A StatefulSet waits until the old pod is gone, so two archivers overlap only if a node is wrongly
considered lost.

The archiver also verifies the backups with trial restores, which are called proofs.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from kvoperator.manifests.agent import (
    agent_container,
    agent_labels,
    agent_pod,
    agent_resources,
    claim_labels,
    member_access,
    member_urls,
    single_pod_spec,
    storage_of,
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
from kvoperator.manifests.network import mesh_rules, operator_pods
from kvoperator.manifests.restore import ignore_flags
from kvoperator.model import names
from kvoperator.model.backup import (
    ARCHIVER_CONTAINER,
    ARCHIVER_PORT,
    LAST_PROOF,
    BackupSpec,
    archiver_name,
)
from kvoperator.model.names import ANNOTATION_BACKUP_NOW, ANNOTATION_LAST_PROOF, LABEL_BACKUP_OF
from kvoperator.model.places import S3Object, VolumeFile, below
from kvoperator.model.quantity import quantity_text
from kvoperator.model.spec import EffectiveSpec

__all__ = ["Archiver", "selector_labels"]

_REQUEST_MOUNT: Final = "/etc/kvcluster/backup"
_SCRATCH_MOUNT: Final = "/scratch"


def selector_labels(cluster: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": names.SNAPSHOT_APP, LABEL_BACKUP_OF: cluster}


@dataclass(frozen=True, slots=True, kw_only=True)
class Archiver:
    cluster: str
    namespace: str
    uid: str
    cluster_id: int
    spec: EffectiveSpec
    backup: BackupSpec
    image: str
    limited_resources: Collection[str] = ()

    @property
    def folder(self) -> S3Object | VolumeFile:
        """The archive's folder.

        It includes the cluster ID, so a restored cluster, which has a new ID, never writes into the archive
        of its source.
        """
        return below(self.backup.target, f"{self.namespace}/{self.cluster}/{self.cluster_id:x}")

    def secret_keys(self) -> dict[str, list[str]]:
        """The Secrets that the pod reads when it starts, and their keys."""
        pod = self._pod()
        keys = dict[str, list[str]]()
        for variable in pod["containers"][0]["env"]:
            if source := variable.get("valueFrom", {}).get("secretKeyRef"):
                keys.setdefault(source["name"], []).append(source["key"])
        for volume in pod["volumes"]:
            if "secret" in volume:
                keys.setdefault(volume["secret"]["secretName"], []).extend(("ca.crt", "tls.crt", "tls.key"))
        return keys

    def stateful_set(self, *, replicas: int, secrets_hash: str, last_proof: str) -> Manifest:
        """The StatefulSet.

        The operator replaces the pod when its spec hash changes. ``last_proof`` is not part of that hash.
        """
        pod = self._pod()
        labels = {**self.backup.labels, **self._labels(), **claim_labels(pod)}
        annotations = {
            "kubectl.kubernetes.io/default-container": ARCHIVER_CONTAINER,
            **self.backup.annotations,
        }
        annotations[names.ANNOTATION_SPEC_HASH] = short_hash([labels, annotations, pod, secrets_hash])
        if last_proof:
            annotations[ANNOTATION_LAST_PROOF] = last_proof
        template = {"metadata": {"labels": labels, "annotations": annotations}, "spec": pod}
        spec = single_pod_spec(archiver_name(self.cluster), replicas, selector_labels(self.cluster), template)
        return self._object("apps/v1", "StatefulSet", spec)

    def network_policy(self, operator_namespace: str) -> Manifest:
        """Lets the operator read the archiver's report, even where other policies deny everything."""
        operator = operator_pods(operator_namespace)
        spec = {
            "podSelector": {"matchLabels": selector_labels(self.cluster)},
            "policyTypes": ["Ingress"],
            "ingress": [
                {"from": [operator], "ports": [{"port": ARCHIVER_PORT, "protocol": "TCP"}]},
                *mesh_rules([operator], ARCHIVER_PORT),
            ],
        }
        return self._object("networking.k8s.io/v1", "NetworkPolicy", spec)

    def service(self) -> Manifest:
        """A headless Service, needed only with Istio.

        The operator fetches the archiver's report from the pod's IP. With strict mTLS, a sidecar can reach a
        pod IP only on a port that a headless Service declares as TCP.
        """
        port = {"name": "tcp-report", "port": ARCHIVER_PORT, "targetPort": ARCHIVER_PORT, "protocol": "TCP"}
        spec = {
            "clusterIP": "None",
            "publishNotReadyAddresses": True,
            "selector": selector_labels(self.cluster),
            "ports": [port],
        }
        return self._object("v1", "Service", spec)

    def _labels(self) -> dict[str, str]:
        return agent_labels("backup") | selector_labels(self.cluster)

    def _object(self, api_version: str, kind: str, spec: Manifest) -> Manifest:
        labels = {**self._labels(), names.LABEL_CLUSTER: self.cluster}
        metadata = owned(
            self.cluster, self.namespace, self.uid, name=archiver_name(self.cluster), labels=labels
        )
        manifest = with_applied_hash(
            {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}
        )
        return with_common(manifest, self.spec.common_metadata)

    def _pod(self) -> Manifest:
        spec = self.spec
        storage = storage_of(self.folder, is_read_only=False)
        args = [
            f"--endpoint={','.join(member_urls(self.cluster, self.namespace, spec))}",
            f"--cluster-id={self.cluster_id:x}",
            f"--namespace={self.namespace}",
            f"--target={storage.location}",
            *storage.args,
            *_backup_flags(self.backup),
            f"--protection={' '.join(sorted(spec.protection))}",
            f"--request-file={_REQUEST_MOUNT}/request",
            f"--scratch={_SCRATCH_MOUNT}",
        ]
        env = [
            *storage.env,
            field_env("POD_NAMESPACE", "metadata.namespace"),
            {"name": LAST_PROOF, "valueFrom": annotation_ref(ANNOTATION_LAST_PROOF)},
        ]
        if self.backup.proof_storage_class is None:
            # Tell the archiver its ephemeral-storage limit, above which the kubelet evicts it. The cloud
            # provider may have added one.
            limit = {"resourceFieldRef": {"resource": "limits.ephemeral-storage", "divisor": "1"}}
            env.append({"name": "KVOPERATOR_SCRATCH_BYTES", "valueFrom": limit})
        request = {"items": [{"path": "request", **annotation_ref(ANNOTATION_BACKUP_NOW)}]}
        volumes = [*storage.volumes, {"name": "request", "downwardAPI": request}, self._scratch()]
        mounts = [
            *storage.mounts,
            {"name": "request", "mountPath": _REQUEST_MOUNT, "readOnly": True},
            {"name": "scratch", "mountPath": _SCRATCH_MOUNT},
        ]
        access_args, access_env, access_mounts, access_volumes = member_access(spec)
        volumes += access_volumes
        container = agent_container(
            name=ARCHIVER_CONTAINER,
            image=self.image,
            command="archive",
            args=args + access_args,
            env=env + access_env,
            mounts=mounts + access_mounts,
            pull_policy=spec.image.pull_policy,
            resources={key: dict(quantities) for key, quantities in self.backup.resources.items()}
            or agent_resources(spec.resources, self.limited_resources, cpu="50m", memory="128Mi"),
        )
        # When all pods are deleted together, the members accept writes for a few more seconds. Delay the
        # archiver's shutdown, so that it archives those writes too.
        container["lifecycle"] = {"preStop": {"exec": {"command": ["sleep", "4"]}}}
        container["ports"] = [{"name": "report", "containerPort": ARCHIVER_PORT, "protocol": "TCP"}]
        container["livenessProbe"] = {
            "httpGet": {"path": "/", "port": "report", "scheme": "HTTP"},
            "periodSeconds": 30,
            "timeoutSeconds": 10,
            "failureThreshold": 6,
        }
        return agent_pod(spec, container, volumes, self.backup.service_account)

    def _scratch(self) -> Manifest:
        """The scratch volume for trial restores. It must hold both a snapshot file and a data directory."""
        if self.backup.proof_storage_class is None:
            return {"name": "scratch", "emptyDir": {}}
        claim = {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": self.backup.proof_storage_class,
            "resources": {"requests": {"storage": quantity_text(2 * self.spec.storage_bytes)}},
        }
        return {"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}}


def _backup_flags(backup: BackupSpec) -> list[str]:
    values = {
        "schedule": backup.schedule,
        "time-zone": backup.time_zone,
        "keep-count": backup.keep_count,
        "keep-days": backup.keep_days,
        "proof-schedule": backup.proof_schedule,
    }
    switches = {"--continuous": backup.is_continuous, "--prove": backup.proves}
    return [
        *(f"--{name}={value}" for name, value in values.items() if value is not None),
        *(name for name, is_on in switches.items() if is_on),
        *ignore_flags(backup),
    ]
