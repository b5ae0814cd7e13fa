"""etcd's snapshot files: the pages of bbolt, and the records in them."""

import os
import tempfile
from collections.abc import Iterable

from kvnode.apply.applier import Applier
from kvnode.etcd_files.bbolt_writer import BboltWriter
from kvnode.etcd_files.exporting import export
from kvnode.etcd_files.importing import EtcdSnapshot
from kvnode.etcd_files.pages import Meta
from kvnode.etcd_files.schema import BUCKETS
from kvnode.mvcc.hashing import RevisionHash
from kvnode.storage.errors import SnapshotError
from kvnode.storage.snapshots import SnapshotHeader
from kvtest.fuzz import formats
from kvtest.members.memory_engine import MemoryEngine

__all__ = ["check_pages", "check_records", "database_of", "pages_of"]

PAGE_BYTES = 4096
Pair = tuple[bytes, bytes]


def database_of(buckets: Iterable[tuple[bytes, Iterable[Pair]]]) -> bytes:
    """Return a bbolt file with these buckets."""
    writer = BboltWriter(1 << 20)
    pages = b"".join(writer.pieces(buckets))
    return writer.meta_pages() + pages


def pages_of(database: bytes) -> bytes:
    """Return a file whose root is its last page as an input for ``check_pages``."""
    starts = range(2 * PAGE_BYTES, len(database), PAGE_BYTES)
    pages = (database[at : at + PAGE_BYTES].rstrip(b"\0") for at in starts)
    return b"".join(len(page).to_bytes(2, "big") + page for page in pages)


def check_pages(data: bytes) -> None:
    """Pages without their trailing zeros, each after its length. The last one is the root."""
    pages = [piece[2:].ljust(PAGE_BYTES, b"\0") for piece in formats.HEADER_BLOCKS.split(data)[:50]]
    meta = Meta(1, PAGE_BYTES, len(pages) + 1, len(pages) + 2)
    _check(meta.encode(0) + meta.encode(1) + b"".join(pages))


def check_records(data: bytes) -> None:
    """Records in a sound database. The first byte of a key chooses the bucket."""
    records = sorted(formats.records(data).items())
    _check(
        database_of(
            (name, [(key[1:], value) for key, value in records if key[:1] == bytes([number])])
            for number, name in enumerate(BUCKETS)
        )
    )


def _check(database: bytes) -> None:
    """A file must be refused, or give a state on which a member starts, and which survives an export."""
    try:
        header, records = _read(database)
    except SnapshotError:
        return
    assert records == sorted(dict(records).items())
    engine = MemoryEngine()
    engine.load(records)
    store = Applier(engine, is_local=lambda _: False, member_id=1).store
    assert store.current_revision == header.revision
    before = RevisionHash(store, 0).finish()
    header_again, again = _read(b"".join(export(header, lambda: records, lambda: records, 1 << 20)))
    assert header_again == header
    assert {pair for pair in set(again) ^ set(records) if pair[0] != b"mcompacted_revision"} == set()
    while store.compact_step(100):
        pass
    assert RevisionHash(store, 0).finish() == before


def _read(database: bytes) -> tuple[SnapshotHeader, list[Pair]]:
    with tempfile.TemporaryFile(dir="/dev/shm" if os.path.isdir("/dev/shm") else None, buffering=0) as file:
        file.write(database)
        snapshot = EtcdSnapshot("fuzz", file.fileno(), len(database))
        snapshot.checksum()
        return snapshot.header, list(snapshot.records())
