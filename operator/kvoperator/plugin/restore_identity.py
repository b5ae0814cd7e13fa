"""Gives a restore into a new cluster the identity that wrote the backup, which can probably read it too."""

from contextlib import suppress

from kvoperator.model.bucket_access import members_identity, restore_identity, snapshot_identity
from kvoperator.model.identity import Identity
from kvoperator.model.places import read_folder
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.spec import parse_cluster_spec
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import SNAPSHOTS, Json, Kubectl, at

__all__ = ["identity_fields"]


def identity_fields(kubectl: Kubectl, source: Cluster | None, restore_spec: Json) -> Json:
    """The fields to add to `spec.bootstrap.restore`. ``source`` is the cluster that the backup is of."""
    if name := at(restore_spec, "snapshotRef", "name"):
        identity = _of_snapshot(at(kubectl.find(SNAPSHOTS, name) or {}, "spec") or {}, source)
    else:
        identity = _of_archive(restore_spec["archive"], source) if source else Identity()
    metadata = _without_empty(labels=dict(identity.labels), annotations=dict(identity.annotations))
    return _without_empty(serviceAccountName=identity.service_account, podMetadata=metadata)


def _of_snapshot(snapshot: Json, source: Cluster | None) -> Identity:
    own = _pod_identity(snapshot)
    if source is not None:
        with suppress(SpecError):  # a disaster may have left the spec invalid
            target = read_folder(Reader(snapshot, "spec").section("target"))
            spec = parse_cluster_spec(source.spec, source.name)
            return snapshot_identity(spec, target, own).over(members_identity(spec))
    return own


def _of_archive(archive: Json, source: Cluster) -> Identity:
    backup = source.spec.get("backup") or {}
    own = _pod_identity(backup)
    with suppress(SpecError):
        spec = parse_cluster_spec(source.spec, source.name)
        place = read_folder(Reader(archive, "archive"))
        is_own_archive = spec.backup is not None and place == spec.backup.target
        return restore_identity(spec, place, own if is_own_archive else Identity())
    return own


def _pod_identity(spec: Json) -> Identity:
    metadata = at(spec, "podTemplate", "metadata") or {}
    account = at(spec, "podTemplate", "spec", "serviceAccountName")
    return Identity(account, metadata.get("labels") or {}, metadata.get("annotations") or {})


def _without_empty(**fields: object) -> Json:
    return {name: value for name, value in fields.items() if value}
