"""Opens a snapshot of either kind: kvcluster's or etcd's."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvnode.etcd_files.pages import START_BYTES, has_magic
from kvnode.storage.engine import Engine
from kvnode.storage.errors import SnapshotError, error_for
from kvnode.storage.snapshots import (
    MAGIC,
    SnapshotHeader,
    SnapshotReader,
    SnapshotSource,
    SnapshotSummary,
    load,
    verify,
)

if TYPE_CHECKING:
    from kvnode.etcd_files.importing import EtcdSnapshot

__all__ = ["COMPRESSION_MAGICS", "OwnSnapshot", "open_snapshot"]

_READ_BYTES: Final = 1 << 20
#: The magic numbers of formats in which backup scripts and Kubernetes distributions compress snapshots.
COMPRESSION_MAGICS: Final = {
    b"\x1f\x8b": "gzip",
    b"PK\3\4": "zip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\xfd7zXZ": "xz",
}


class OwnSnapshot:
    """A snapshot in kvcluster's format, with the methods of ``EtcdSnapshot``.  It is checked as it is read.

    Args:
        start: Its first bytes.
        rest: The pieces after them.  The first pass uses both, so that a download doesn't begin again.
    """

    def __init__(self, source: Path | SnapshotSource, start: bytes, rest: Iterator[bytes]) -> None:
        self._source = source
        self._first_pass: Iterator[bytes] | None = chain([start], rest)
        reader = SnapshotReader(str(source), allows_digest=True)
        reader.feed(start[:START_BYTES])
        self.header: SnapshotHeader = reader.header or self.summary.header
        self.warnings: list[str] = []

    def __str__(self) -> str:
        return str(self._source)

    def pieces(self) -> Iterator[bytes]:
        first_pass, self._first_pass = self._first_pass, None
        return first_pass or _pieces(self._source)

    @cached_property
    def summary(self) -> SnapshotSummary:
        """The result of verifying the whole snapshot."""
        return verify(self)

    def sha256(self) -> str:
        return self.summary.sha256

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        reader = SnapshotReader(str(self), allows_digest=True)
        for piece in self.pieces():
            yield from reader.feed(piece)
        reader.finish()

    def load(self, engine: Engine) -> None:
        # Verify before loading, because verifying needs little memory even if the file is corrupt.
        if self.sha256() != load(self, engine).sha256:
            raise SnapshotError(str(self), "it changed while it was read")


@contextmanager
def open_snapshot(
    source: str | Path | SnapshotSource, *, scratch: Path | None = None, checks_hash: bool = True
) -> "Iterator[OwnSnapshot | EtcdSnapshot]":
    """Open a snapshot.  Damage may show only at the end of its records, so use none of them before that.

    Args:
        scratch: etcd's format can't be read from front to back.  If it isn't in a local file, it is copied
            to an anonymous temporary file in this directory.
        checks_hash: See ``EtcdSnapshot``.

    Raises:
        SnapshotError: This is not a snapshot, or it is damaged.
        StorageError: The copy can't be written.
    """
    source = Path(source) if isinstance(source, str) else source
    name = str(source)
    start = b""
    rest = _pieces(source)
    for piece in rest:
        start += piece
        if len(start) >= START_BYTES:
            break
    if MAGIC.startswith(start[: len(MAGIC)]):
        yield OwnSnapshot(source, start, rest)
        return
    if not has_magic(start):
        compressions = [kind for magic, kind in COMPRESSION_MAGICS.items() if start.startswith(magic)]
        hint = f"; it is packed with {compressions[0]}, so unpack it first" if compressions else ""
        raise SnapshotError(name, f"this is not a kvcluster snapshot, nor one of etcd{hint}")
    from kvnode.etcd_files.importing import EtcdSnapshot  # late, because it needs protobuf

    with ExitStack() as stack:
        is_local = isinstance(source, Path) and source.is_file()
        try:
            if is_local:
                descriptor = stack.enter_context(open(name, "rb", buffering=0)).fileno()
            else:
                descriptor = stack.enter_context(tempfile.TemporaryFile(dir=scratch, buffering=0)).fileno()
                with open(descriptor, "wb", closefd=False) as copy:
                    copy.writelines(chain([start], rest))
        except OSError as error:
            where = name if is_local else str(scratch or tempfile.gettempdir())
            raise error_for(where, error, "" if is_local else f"can't hold a copy of {name}: ") from error
        yield EtcdSnapshot(name, descriptor, os.fstat(descriptor).st_size, checks_hash=checks_hash)


def _pieces(source: Path | SnapshotSource) -> Iterator[bytes]:
    if not isinstance(source, Path):
        yield from source.pieces()
        return
    try:
        with source.open("rb", buffering=0) as file:
            yield from iter(partial(file.read, _READ_BYTES), b"")
    except OSError as error:
        raise SnapshotError(str(source), f"can't be read: {error.strerror}") from error
