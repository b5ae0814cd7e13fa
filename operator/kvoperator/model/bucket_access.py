"""Which identity a pod gets for the place that it reads or writes.

A pod that uses the backup's bucket or volume gets the archiver's identity. Whatever the user has set for that
pod itself comes first.
"""

from kvoperator.model.identity import Identity
from kvoperator.model.places import S3Object, VolumeFile
from kvoperator.model.spec import ClusterSpec

__all__ = ["restore_identity", "snapshot_identity"]

_Place = S3Object | VolumeFile


def restore_identity(spec: ClusterSpec, source: _Place, own: Identity) -> Identity:
    """The identity that the first member borrows while it restores from ``source``."""
    members_account = spec.pod.extras.service_account if spec.pod.extras else None
    return own.over(Identity(members_account)).over(_archiver_identity(spec, source))


def snapshot_identity(spec: ClusterSpec, target: _Place, own: Identity) -> Identity:
    """The identity of a Job that writes a snapshot to ``target``."""
    archiver = _archiver_identity(spec, target)
    agents = Identity(spec.agents.service_account)
    # The archiver's role may cover only the backup's folder.
    is_in_folder = spec.backup is not None and f"{_path(target)}/".startswith(_folder(spec.backup.target))
    return own.over(archiver.over(agents) if is_in_folder else agents.over(archiver))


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


def _folder(place: _Place) -> str:
    return f"{_path(place)}/".lstrip("/")
