"""Converts a snapshot between kvcluster's format and etcd's."""

import hashlib
from collections.abc import Iterable, Iterator
from typing import Final

from kvnode.etcd_files.exporting import export
from kvnode.etcd_files.importing import EtcdSnapshot
from kvnode.etcd_files.opening import OwnSnapshot
from kvnode.storage.snapshots import SnapshotWriter

__all__ = ["convert"]

_PIECE_BYTES: Final = 1 << 20


def convert(snapshot: OwnSnapshot | EtcdSnapshot, *, to_etcd: bool) -> Iterator[bytes]:
    """Yield the new file in pieces.  The last one is the SHA-256 of the others.

    Raises:
        SnapshotError: The snapshot is damaged.
    """
    snapshot.sha256()  # verifies the whole snapshot first, which needs little memory
    pieces: Iterable[bytes]
    if to_etcd:
        pieces = export(snapshot.header, snapshot.records, snapshot.records, _PIECE_BYTES)
    else:
        pieces = SnapshotWriter(snapshot.records(), snapshot.header, chunk_bytes=_PIECE_BYTES)
    digest = hashlib.sha256()
    for piece in pieces:
        digest.update(piece)
        yield piece
    yield digest.digest()
