"""Tells a member's own ``member/snap/db`` from a backup that somebody has put there to restore it.

A member never reads data from that file.  If the file is foreign, the member refuses to start, so that nobody
believes it was restored, and it never overwrites the file.
"""

import os
import struct
import zlib
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple

from kvnode.etcd_files.bbolt_reader import BboltReader
from kvnode.etcd_files.bbolt_writer import PAGE_BYTES
from kvnode.etcd_files.opening import COMPRESSION_MAGICS
from kvnode.etcd_files.pages import START_BYTES, newest_meta
from kvnode.etcd_files.schema import OWN_BUCKET
from kvnode.etcd_scripts.folder import is_own_folder
from kvnode.etcd_scripts.run_count import Run, refuse_stale_copy, refuse_stale_folder
from kvnode.mvcc.compaction import NEVER_COMPACTED
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.layout import DataPaths
from kvnode.storage.directory.member_folder import DATABASE, has_content, has_etcd_log
from kvnode.storage.errors import DAMAGE_ERRORS, DataDirectoryForeignError, SnapshotError
from kvnode.storage.seal import FIRST_REVISION
from kvnode.storage.snapshots import MAGIC

__all__ = ["SIGNATURE", "Position", "check_database", "check_folder", "read_position"]

#: Written at the end of both meta pages, so that even a damaged file is recognized as ours.  Other programs
#: drop it when they write these pages.
SIGNATURE: Final = b"kvnode can write this file again"
_KEY: Final = b"position"
_POSITION: Final = struct.Struct(">QQ10q")


class Position(NamedTuple):
    """Which member's data a database has, and up to which revision."""

    cluster_id: int
    member_id: int
    #: These two identify the member's last start or stop; see ``run_count``.
    directory_id: int = 0
    run_number: int = 0
    #: These three are from the commit record of the state's last write batch; see ``storage.seal``.
    revision: int = 0
    hashed_since: int = 0
    rolling_hash: int = 0
    #: The revision of the last pair in the bucket ``key``.
    last_revision: int = FIRST_REVISION
    #: The latest revision that was physically compacted when the file was created.
    compacted_revision: int = NEVER_COMPACTED
    #: The file's size minus the size of its revisions, when it was first written.
    overhead_bytes: int = 0
    #: The bbolt transaction ID and the root page of the bucket ``key`` after the member's last write.  If the
    #: file's actual values differ, another program has written to it.
    transaction: int = 1
    key_root: int = 0

    @property
    def run(self) -> Run:
        return Run(self.directory_id, self.run_number)

    def pair(self) -> tuple[bytes, bytes]:
        return _KEY, _with_checksum(_POSITION.pack(*self))


def read_position(reader: BboltReader) -> Position | None:
    """Return the ``Position`` that a member has stored in the database.

    Return None if it is missing or corrupt, or if etcd has restored or run on the file since.  etcd leaves
    the key ``consistent_index`` behind in both cases.
    """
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


def check_folder(paths: DataPaths, identity: Identity) -> None:
    """Raise ``DataDirectoryForeignError`` if the folder ``member`` has foreign or outdated files."""
    is_own = is_own_folder(paths)
    if is_own and has_etcd_log(paths.root):
        raise DataDirectoryForeignError(
            str(paths.root / "member/wal"),
            "has a log of etcd beside this member's data. Restore a snapshot into an empty directory."
            " To go on with the member's data, empty the files *.wal in it",
        )
    refuse_stale_folder(paths)
    if is_own:
        check_database(paths, identity)


def check_database(paths: DataPaths, identity: Identity) -> bool:
    """Return True for the member's own database, and False if it is missing or visibly damaged.

    Raises:
        DataDirectoryForeignError: It is another database or a snapshot, and must not be overwritten.
    """
    if not has_content(database := paths.root / DATABASE):
        return False
    position = None
    try:
        with database.open("rb") as file, suppress(SnapshotError):
            start = file.read(START_BYTES)
            position = read_position(
                BboltReader(str(database), file.fileno(), os.fstat(file.fileno()).st_size)
            )
    except OSError as error:
        if error.errno in DAMAGE_ERRORS:
            return False
        raise
    if position is None and not _is_backup(start):
        return False
    if position is None or Identity(cluster_id=position.cluster_id, member_id=position.member_id) != identity:
        raise DataDirectoryForeignError(
            str(database),
            "is not this member's database. To use its data, restore it into an empty directory, with `kvctl"
            " snapshot restore`. To go on with the member's data, move it away, and put a file that holds one"
            " word in its place",
        )
    refuse_stale_copy(paths, DATABASE, position.run)
    return True


def _is_backup(start: bytes) -> bool:
    """Whether a file begins like a snapshot, an archive, or a database that no member has written."""
    is_database = len(start) > 2 * PAGE_BYTES and newest_meta(start) is not None
    return start.startswith((MAGIC, *COMPRESSION_MAGICS)) or (
        is_database and SIGNATURE not in start[: 2 * PAGE_BYTES]
    )
