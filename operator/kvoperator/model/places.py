"""Where a snapshot's file is: on a volume or in a bucket. And the restore that reads one."""

from dataclasses import dataclass
from typing import Final

from kvoperator.model.reading import Reader, SpecError

__all__ = [
    "SCHEMES",
    "RestoreSpec",
    "S3Bucket",
    "S3Object",
    "VolumeFile",
    "key_secret_of",
    "kind_of",
    "read_restore",
    "read_s3_bucket",
]

SCHEMES: Final = {"pvc": "pvc", "s3": "s3", "gcs": "gs", "azure": "az"}
"""The fields that name a place, and how a location in each begins."""


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Bucket:
    """A bucket of S3, or what another cloud has instead."""

    name: str
    scheme: str = "s3"
    endpoint: str | None = None
    region: str | None = None
    account: str | None = None
    """Azure's storage account."""
    credentials_secret: str | None = None
    ca_secret: str | None = None
    addressing_style: str = "Auto"


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Object:
    bucket: S3Bucket
    key: str
    key_secret: str | None = None
    """Secret with the key of an encrypted file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeFile:
    claim_name: str
    path: str
    key_secret: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreSpec:
    """Exactly one of ``snapshot_name`` and ``source`` is set."""

    snapshot_name: str | None = None
    source: S3Object | VolumeFile | None = None
    sha256: str | None = None
    bump_revision: int = 0
    service_account: str | None = None


def kind_of(place: Reader) -> str:
    """Which of the fields in `SCHEMES` is set."""
    kinds = [kind for kind in SCHEMES if place.has(kind)]
    if len(kinds) != 1:
        raise SpecError(place.path(""), None, "set to exactly one of pvc, s3, gcs and azure")
    return kinds[0]


def key_secret_of(place: Reader) -> str | None:
    return place.section("encryption").required_text("secretName") if place.has("encryption") else None


def read_s3_bucket(reader: Reader, kind: str = "s3") -> S3Bucket:
    return S3Bucket(
        name=reader.required_text("container" if kind == "azure" else "bucket"),
        scheme=SCHEMES[kind],
        endpoint=reader.text("endpoint"),
        region=reader.text("region"),
        account=reader.required_text("account") if kind == "azure" else None,
        credentials_secret=reader.text("credentialsSecretName"),
        ca_secret=reader.text("caSecretName"),
        addressing_style=reader.text("addressingStyle") or "Auto",
    )


def read_restore(bootstrap: Reader) -> RestoreSpec | None:
    if not bootstrap.has("restore"):
        return None
    reader = bootstrap.section("restore")
    if reader.has("snapshotRef") == reader.has("source"):
        raise SpecError("spec.bootstrap.restore", None, "set to exactly one of snapshotRef and source")
    bump = reader.integer("bumpRevision", 0)
    if bump < 0:
        raise SpecError(reader.path("bumpRevision"), bump, "at least 0")
    has_source, source = reader.has("source"), reader.section("source")
    return RestoreSpec(
        snapshot_name=None if has_source else reader.section("snapshotRef").required_text("name"),
        source=_read_file(source) if has_source else None,
        sha256=source.text("sha256"),
        bump_revision=bump,
        service_account=reader.text("serviceAccountName"),
    )


def _read_file(source: Reader) -> S3Object | VolumeFile:
    kind, key_secret = kind_of(source), key_secret_of(source)
    place = source.section(kind)
    if kind == "pvc":
        claim = place.required_text("claimName")
        return VolumeFile(claim_name=claim, path=place.required_text("path"), key_secret=key_secret)
    return S3Object(bucket=read_s3_bucket(place, kind), key=place.required_text("key"), key_secret=key_secret)
