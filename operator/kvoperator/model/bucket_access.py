"""Which identity a pod gets for the place that it reads or writes.

A pod that uses the backup's bucket or volume gets the archiver's identity. Whatever the user has set for that
pod itself comes first.
"""

from kvoperator.model.identity import Identity
from kvoperator.model.places import S3Object, VolumeFile, below, read_folder
from kvoperator.model.reading import Reader, SpecError
from kvoperator.model.spec import ClusterSpec

__all__ = [
    "backup_identity",
    "borrows_backup_identity",
    "continued_archive",
    "members_identity",
    "restore_identity",
    "snapshot_identity",
]

_Place = S3Object | VolumeFile


def members_identity(spec: ClusterSpec) -> Identity:
    """The account that the user has given the members, if any."""
    return Identity(spec.pod.extras.service_account if spec.pod.extras else None)


def backup_identity(spec: ClusterSpec) -> Identity:
    """The archiver's."""
    return _archiver_identity(spec, spec.backup.target) if spec.backup else Identity()


def continued_archive(spec: ClusterSpec, own_folder: str) -> str | None:
    """If `bootstrap.restore` reads from where the cluster's own backups go: the path below that folder."""
    if spec.backup is None or spec.restore is None or (archive := spec.restore.archive) is None:
        return None
    folder, source = (
        below(spec.backup.target, own_folder),
        below(archive.target, archive.folder or own_folder),
    )
    return _path(source).removeprefix(_path(folder)).strip("/") if _contains(folder, source) else None


def restore_identity(spec: ClusterSpec, source: _Place, own: Identity) -> Identity:
    """The identity that the first member borrows while it restores from ``source``."""
    return own.over(members_identity(spec)).over(_archiver_identity(spec, source))


def snapshot_identity(spec: ClusterSpec, target: _Place, own: Identity) -> Identity:
    """The identity of a Job that writes a snapshot to ``target``."""
    archiver = _archiver_identity(spec, target)
    agents = Identity(spec.agents.service_account)
    if spec.backup is not None and _contains(spec.backup.target, target):
        return own.over(archiver).over(agents)
    # The archiver's role may cover only the backup's folder. But the snapshot before an upgrade has no
    # `podTemplate`, so that role is its last resort.
    return own.over(agents).over(archiver if _is_for_upgrade(spec, target) else Identity())


def borrows_backup_identity(spec: ClusterSpec, target: _Place, own: Identity) -> bool:
    """Whether a snapshot's Job gets anything from `backup.podTemplate`."""
    return snapshot_identity(spec, target, own) != own.over(Identity(spec.agents.service_account))


def _is_for_upgrade(spec: ClusterSpec, target: _Place) -> bool:
    try:
        return _contains(read_folder(Reader(spec.upgrade.snapshot_target or {}, "target")), target)
    except SpecError:  # there is none, or the upgrade's own snapshot will report the mistake
        return False


def _archiver_identity(spec: ClusterSpec, place: _Place) -> Identity:
    """Empty if the place is not in the backup's bucket or on its volume."""
    if (backup := spec.backup) is None or _store(place) != _store(backup.target):
        return Identity()
    return Identity(backup.service_account or spec.agents.service_account, backup.labels, backup.annotations)


def _store(place: _Place) -> tuple[str | None, ...]:
    if isinstance(place, VolumeFile):
        return (place.claim_name,)
    bucket = place.bucket
    return bucket.scheme, (bucket.endpoint or "").rstrip("/"), bucket.account, bucket.name


def _path(place: _Place) -> str:
    return (place.path if isinstance(place, VolumeFile) else place.key).strip("/")


def _contains(folder: _Place, place: _Place) -> bool:
    return _store(folder) == _store(place) and f"{_path(place)}/".startswith(f"{_path(folder)}/".lstrip("/"))
