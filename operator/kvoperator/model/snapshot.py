"""KVSnapshot: its spec, and the location of its file."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from kvoperator.model.identity import Identity
from kvoperator.model.places import (
    SCHEMES,
    S3Bucket,
    S3Object,
    VolumeFile,
    key_secret_of,
    kind_of,
    read_s3_bucket,
)
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.spec import read_pod, read_resources
from kvoperator.model.units import refuse_tiny_limits

__all__ = [
    "WRITE_ONLY",
    "Artifact",
    "SnapshotPhase",
    "SnapshotSpec",
    "file_of_uri",
    "parse_snapshot_spec",
]

WRITE_ONLY: Final = "writeOnly"
"""A field of the agent's result: it may not read the file that it has written."""


class SnapshotPhase(StrEnum):
    PENDING = "Pending"
    RUNNING = "Running"
    SUCCEEDED = "Succeeded"
    FAILED = "Failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotSpec:
    """Exactly one of ``pvc_claim`` and ``s3`` is set."""

    cluster_name: str
    active_deadline_s: int
    pvc_claim: str | None = None
    folder: str = ""
    """Folder on the volume, or prefix of the object's key."""
    s3: S3Bucket | None = None
    is_compressed: bool = False
    key_secret: str | None = None
    identity: Identity = field(default_factory=Identity)
    resources: Mapping[str, Mapping[str, str]] = field(default_factory=dict)

    def file(self, namespace: str, name: str, uid: str) -> VolumeFile | S3Object:
        """The location of this snapshot's file.

        Several namespaces may share a bucket, so the path names the namespace. The file name contains the
        KVSnapshot's uid. A second KVSnapshot of the same name thus can't overwrite the first one's file.
        """
        parts = (self.folder.strip("/"), namespace, self.cluster_name, f"{name}-{uid[:8]}.snapshot")
        path = "/".join(part for part in parts if part)
        path += (".zst" if self.is_compressed else "") + (".age" if self.key_secret else "")
        if self.s3 is not None:
            return S3Object(bucket=self.s3, key=path, key_secret=self.key_secret)
        return VolumeFile(claim_name=self.pvc_claim or "", path=path, key_secret=self.key_secret)


@dataclass(frozen=True, slots=True, kw_only=True)
class Artifact:
    """What the agent reports about a finished snapshot."""

    uri: str
    bytes: int
    sha256: str
    revision: int
    cluster_id: str = ""
    key_secret: str = ""

    def to_json(self) -> dict[str, object]:
        return {
            "uri": self.uri,
            "bytes": self.bytes,
            "sha256": self.sha256,
            "revision": self.revision,
            "clusterID": self.cluster_id,
            **({"keySecretName": self.key_secret} if self.key_secret else {}),
        }


def file_of_uri(uri: str, target: Mapping[str, object]) -> VolumeFile | S3Object:
    """The location of an existing snapshot, from a KVSnapshot's ``status.artifact.uri`` and ``spec.target``.

    Raises:
        SpecError: the two don't match.
    """
    reader = Reader(target, "spec.target")
    scheme, _, rest = uri.partition("://")
    place, _, path = rest.partition("/")
    kind = kind_of(reader)
    key_secret = key_secret_of(reader)
    if scheme == "pvc" and place and path:
        return VolumeFile(claim_name=place, path=path, key_secret=key_secret)
    if scheme == SCHEMES[kind] and place and path:
        return S3Object(bucket=read_s3_bucket(reader.section(kind), kind), key=path, key_secret=key_secret)
    raise SpecError("status.artifact.uri", uri, "a location that fits spec.target")


def parse_snapshot_spec(spec: Mapping[str, object]) -> SnapshotSpec:
    """Parse and check a KVSnapshot's spec.

    Raises:
        SpecError: a field has an invalid value.
    """
    reader = Reader(spec, "spec")
    target = reader.section("target")
    kind = kind_of(target)
    place = target.section(kind)
    folder = place.text("path" if kind == "pvc" else "prefix") or ""
    if ".." in folder.split("/"):
        raise SpecError(place.path("path" if kind == "pvc" else "prefix"), folder, "a path without '..'")
    template = reader.section("podTemplate")
    pod = read_pod(template)
    return SnapshotSpec(
        cluster_name=reader.section("clusterRef").required_reference("name"),
        active_deadline_s=reader.integer("activeDeadlineSeconds", 3600),
        pvc_claim=place.required_reference("claimName") if kind == "pvc" else None,
        s3=None if kind == "pvc" else read_s3_bucket(place, kind),
        folder=folder,
        is_compressed=target.choice("compression", ("None", "Zstd"), "None") == "Zstd",
        key_secret=key_secret_of(target),
        identity=Identity(template.section("spec").text("serviceAccountName"), pod.labels, pod.annotations),
        resources=refuse_tiny_limits(read_resources(reader.section("resources"))),
    )
