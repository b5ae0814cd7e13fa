"""Finds LevelDB's write-ahead logs and its manifest, and reads their records.

Format: https://github.com/google/leveldb/blob/main/doc/log_format.md
"""

import os
import re
import struct
from collections.abc import Iterator
from enum import Enum, auto
from pathlib import Path
from typing import Final

import google_crc32c

from kvnode.storage.errors import StorageCorruptError

__all__ = ["Ending", "RecordFile", "file_with", "logs_of", "manifest_of"]

_BLOCK_BYTES: Final = 32768
_SECTOR_BYTES: Final = 512
_HEADER: Final = struct.Struct("<IHB")  # masked CRC-32C of type and payload, payload length, type
_FULL, _FIRST, _MIDDLE, _LAST = range(1, 5)
_LOG_NAME: Final = re.compile(r"[0-9]+\.log")
_CRC_MASK_DELTA: Final = 0xA282EAD8


def logs_of(path: Path) -> list[Path]:
    """Return the logs of a database, oldest first; each belongs to a memtable."""
    names = filter(_LOG_NAME.fullmatch, os.listdir(path))
    return [path / name for name in sorted(names, key=lambda name: (len(name), name))]


def manifest_of(path: Path) -> Path | None:
    try:
        name = (path / "CURRENT").read_text("ascii").strip()
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return None
    manifest = path / name
    return manifest if name.startswith("MANIFEST-") and manifest.is_file() else None


class Ending(Enum):
    """What follows the last valid record of a file."""

    #: Nothing.
    WHOLE = auto()
    #: The beginning of a record.
    SHORT = auto()
    #: A record with a sector that was never written.
    ZEROS = auto()
    #: An invalid record that neither truncation nor an unwritten sector explains.
    GARBLED = auto()


class RecordFile:
    """Yields the records of a file in log format, up to the first invalid one."""

    def __init__(self, path: Path) -> None:
        self.path = path
        #: The end of the last record that was read.
        self.end = 0
        #: Known once all records are read.
        self.ending = Ending.WHOLE

    def __iter__(self) -> Iterator[bytes]:
        parts: list[bytes] = []
        offset = 0
        with self.path.open("rb") as file:
            while self.ending is Ending.WHOLE and (block := file.read(_BLOCK_BYTES)):
                yield from self._records_in(block, offset, parts)
                offset += len(block)
        if self.ending is Ending.WHOLE and self.end < offset:
            self.ending = Ending.SHORT

    def _records_in(self, block: bytes, offset: int, parts: list[bytes]) -> Iterator[bytes]:
        """Yield the records that end in a block.  ``parts`` carries an unfinished one to the next block."""
        at = 0
        while at + _HEADER.size <= len(block):  # a shorter rest is filled with zeros
            checksum, length, kind = _HEADER.unpack_from(block, at)
            end = at + _HEADER.size + length
            checksummed = block[at + _HEADER.size - 1 : end]
            fits = end <= _BLOCK_BYTES and kind in ((_MIDDLE, _LAST) if parts else (_FULL, _FIRST))
            if fits and end > len(block):
                self.ending = Ending.GARBLED if _ends_earlier(checksummed, checksum) else Ending.SHORT
                return
            if not fits or _masked(google_crc32c.value(checksummed)) != checksum:
                has_zeros = _has_zeros(block, at, end if fits else at + _HEADER.size)
                self.ending = Ending.ZEROS if has_zeros else Ending.GARBLED
                return
            parts.append(checksummed[1:])
            at = end
            if kind in (_FULL, _LAST):
                yield b"".join(parts)
                parts.clear()
                self.end = offset + end

    def damage(self) -> StorageCorruptError:
        return StorageCorruptError(str(self.path), f"the record at byte {self.end} fails its checksum")


def file_with(record: bytes) -> bytes:
    """Return a file in log format that has only this record."""
    room = _BLOCK_BYTES - _HEADER.size
    parts = [record[at : at + room] for at in range(0, len(record), room)]
    kinds = [_FULL] if len(parts) == 1 else [_FIRST, *[_MIDDLE] * (len(parts) - 2), _LAST]
    return b"".join(
        _HEADER.pack(_masked(google_crc32c.value(bytes([kind]) + part)), len(part), kind) + part
        for kind, part in zip(kinds, parts, strict=True)
    )


def _masked(crc: int) -> int:
    return ((crc >> 15 | crc << 17) + _CRC_MASK_DELTA) & 0xFFFFFFFF


def _ends_earlier(checksummed: bytes, checksum: int) -> bool:
    """Whether a prefix of a seemingly truncated record matches its CRC, so only its length is damaged."""
    crc = 0
    for at in range(len(checksummed)):
        crc = google_crc32c.extend(crc, checksummed[at : at + 1])
        if _masked(crc) == checksum:
            return True
    return False


def _has_zeros(data: bytes, start: int, stop: int) -> bool:
    """Whether a sector that overlaps this range has only zeros from ``start`` on."""
    sectors = range(start - start % _SECTOR_BYTES, stop, _SECTOR_BYTES)
    return any(not data[max(at, start) : at + _SECTOR_BYTES].strip(b"\0") for at in sectors)
