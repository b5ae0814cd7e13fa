"""Tells a member's own ``member/snap/db`` from one that somebody has put there, hoping to restore it.

A member takes no data from that file.  So it neither starts as if it had, nor overwrites the file.
"""

import os
import struct
import zlib
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from kvnode.etcd_files.bbolt_reader import BboltReader
from kvnode.etcd_files.bbolt_writer import PAGE_BYTES
from kvnode.etcd_files.schema import OWN_BUCKET
from kvnode.etcd_scripts.run_count import Run, refuse_other_run
from kvnode.mvcc.compaction import NEVER_COMPACTED
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.member_folder import DATABASE, has_content
from kvnode.storage.errors import DataDirectoryForeignError, SnapshotError
from kvnode.storage.seal import FIRST_REVISION

__all__ = ["SIGNATURE", "Position", "read_position", "refuse_put_in"]

#: Ends both meta pages, so that even a damaged file is recognized.  Other programs drop it.
SIGNATURE: Final = b"kvnode can write this file again"
_KEY: Final = b"position"
_POSITION: Final = struct.Struct(">QQ10q")


class Position(NamedTuple):
    """Whose data a database has, and up to where."""

    cluster_id: int
    member_id: int
    #: These two are a ``Run``.
    directory_id: int = 0
    run_number: int = 0
    #: These three are from the state's seal.
    revision: int = 0
    hashed_since: int = 0
    rolling_hash: int = 0
    #: That of the last pair.
    last_revision: int = FIRST_REVISION
    #: The compact revision whose deletions were done when the file was begun.
    compacted_revision: int = NEVER_COMPACTED
    #: By how much the new file was larger than its revisions.
    overhead_bytes: int = 0
    #: If these two differ from the file's, another program has changed it.
    transaction: int = 1
    key_root: int = 0

    def pair(self) -> tuple[bytes, bytes]:
        return _KEY, _with_checksum(_POSITION.pack(*self))


def read_position(reader: BboltReader) -> Position | None:
    """Return None unless a member has written the file, and etcd has neither restored nor used it."""
    buckets = reader.buckets()
    own, meta = (
        dict(chain.from_iterable(reader.leaves(buckets[name]))) if name in buckets else {}
        for name in (OWN_BUCKET, b"meta")
    )
    stored = own.get(_KEY, b"")
    if stored != _with_checksum(stored[: _POSITION.size]) or b"consistent_index" in meta:
        return None
    return Position(*_POSITION.unpack_from(stored))


def _with_checksum(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(4, "big")


def refuse_put_in(data_dir: Path, identity: Identity) -> None:
    """Raise ``DataDirectoryForeignError`` unless the member may overwrite the database."""
    if not has_content(database := data_dir / DATABASE):
        return
    found = None
    with database.open("rb") as file, suppress(SnapshotError):
        start = file.read(2 * PAGE_BYTES)
        found = read_position(BboltReader(str(database), file.fileno(), os.fstat(file.fileno()).st_size))
    if found is None and (SIGNATURE in start or not any(start[:512])):
        return  # It is damaged.
    if found is None or Identity(cluster_id=found.cluster_id, member_id=found.member_id) != identity:
        raise DataDirectoryForeignError(
            str(database),
            "is not this member's database. To use its data, restore it into an empty directory, with `kvctl"
            " snapshot restore`. To go on with the member's data, replace it with a file that holds one word",
        )
    refuse_other_run(data_dir, DATABASE, Run(found.directory_id, found.run_number))
