"""`kvoperator agent restore`: make the first member's data directory from a snapshot.

An init container runs this whenever the first member's pod starts. If the data directory already has content,
it stays unchanged. A new directory appears under its final name only when it is complete. The volume needs no
room for a copy of the snapshot, which is read twice where it is stored.
"""

import hashlib
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from kvclient.stores import Key, unpack

from kvoperator.agent.errors import AgentError
from kvoperator.agent.places import Place

__all__ = ["RestoreArguments", "restore_snapshot"]


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreArguments:
    data_dir: Path
    name: str
    initial_cluster: str
    initial_cluster_token: str
    initial_advertise_peer_urls: str
    sha256: str | None = None
    key: Key | None = None
    bump_revision: int = 0
    """Raise the revision by so much, and mark the new one as compacted."""


class _CheckedSnapshot:
    """A `SnapshotSource`: the snapshot at ``place``, if it has the expected SHA-256."""

    def __init__(self, place: Place, expected: str | None, key: Key | None) -> None:
        self.sha256 = ""
        self._place = place
        self._expected = expected
        self._key = key

    def __str__(self) -> str:
        return "the snapshot"

    def pieces(self) -> Iterator[bytes]:
        return unpack(self._stored(), self._key, name=str(self._place))

    def _stored(self) -> Iterator[bytes]:
        digest = hashlib.sha256()
        for piece in self._place.pieces():
            digest.update(piece)
            yield piece
        self.sha256 = digest.hexdigest()
        if self._expected not in (None, self.sha256):
            raise AgentError(
                f"the snapshot's SHA-256 checksum is {self.sha256}, but {self._expected} was expected"
            )


def _check_former(place: Place, former: Place, sha256: str | None) -> None:
    """Many snapshots had the same former place, so only the checksum tells whether this one is there."""
    problem = f"{place} does not exist. Version 0.1.0 wrote all snapshots with such a name to {former}"
    if sha256 is None:
        raise AgentError(f"{problem}. To restore the last of them, name that file as the source")
    if former.checksum() not in (None, sha256.lower()):
        raise AgentError(f"{problem}, and a later one has overwritten this one")


def restore_snapshot(
    place: Place, arguments: RestoreArguments, former: Place | None = None
) -> dict[str, object]:
    """Restore the snapshot unless the data directory has content; return the result to report.

    Args:
        former: Where to look if the snapshot is not at ``place``.
    Raises:
        AgentError: the snapshot has the wrong checksum, or is damaged.
        StoreError: the snapshot can't be read or unpacked.
    """
    from kvclient import offline

    data_dir = arguments.data_dir
    if data_dir.exists() and any(data_dir.iterdir()):
        return {"skipped": f"{data_dir} already has content"}
    if former is not None and not place.exists() and former.exists():
        _check_former(place, former, arguments.sha256)
        place = former
    staging = data_dir.with_name(data_dir.name + ".restoring")
    try:
        data_dir.parent.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(staging, ignore_errors=True)
        expected = arguments.sha256 or place.checksum()
        snapshot = _CheckedSnapshot(place, expected and expected.lower(), arguments.key)
        restored = offline.restore_snapshot(
            snapshot,
            staging,
            name=arguments.name,
            initial_cluster=arguments.initial_cluster,
            initial_advertise_peer_urls=arguments.initial_advertise_peer_urls,
            initial_cluster_token=arguments.initial_cluster_token,
            bump_revision=arguments.bump_revision,
            is_marked_compacted=arguments.bump_revision > 0,
        )
        if data_dir.exists():
            data_dir.rmdir()
        staging.rename(data_dir)
    except (ValueError, offline.SnapshotFileError) as error:
        raise AgentError(f"can't restore: {error}") from error
    except OSError as error:
        raise AgentError(f"{data_dir} can't be written: {error.strerror or error}") from error
    finally:
        shutil.rmtree(staging, ignore_errors=True)
    return {"revision": restored.revision, "clusterID": f"{restored.cluster_id:x}", "sha256": snapshot.sha256}
