"""Reads LevelDB's write-ahead logs and its manifest.

Format: https://github.com/google/leveldb/blob/main/doc/log_format.md and impl.md (manifest).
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

__all__ = ["Ending", "Manifest", "RecordFile", "logs_of", "manifest_of"]

_BLOCK_BYTES: Final = 32768
_SECTOR_BYTES: Final = 512
_HEADER: Final = struct.Struct("<IHB")  # masked CRC-32C of type and payload, payload length, type
_FULL, _FIRST, _MIDDLE, _LAST = range(1, 5)
_LOG_NAME: Final = re.compile(r"[0-9]+\.log")
_CRC_MASK_DELTA: Final = 0xA282EAD8
#: A key in a table ends with its sequence number.
_SEQUENCE_BYTES: Final = 7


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
        data = self.path.read_bytes()
        at = 0
        parts: list[bytes] = []
        while at + _HEADER.size <= len(data):
            block_left = _BLOCK_BYTES - at % _BLOCK_BYTES
            if block_left < _HEADER.size:
                at += block_left  # too short for a header, so filled with zeros
                continue
            checksum, length, kind = _HEADER.unpack_from(data, at)
            end = at + _HEADER.size + length
            checksummed = data[at + _HEADER.size - 1 : end]
            fits = end - at <= block_left and kind in ((_MIDDLE, _LAST) if parts else (_FULL, _FIRST))
            if fits and end > len(data):
                self.ending = Ending.GARBLED if _ends_earlier(checksummed, checksum) else Ending.SHORT
                return
            if not fits or _masked(google_crc32c.value(checksummed)) != checksum:
                has_zeros = _has_zeros(data, at, end if fits else at + _HEADER.size)
                self.ending = Ending.ZEROS if has_zeros else Ending.GARBLED
                return
            parts.append(checksummed[1:])
            at = end
            if kind in (_FULL, _LAST):
                yield b"".join(parts)
                parts = []
                self.end = end
        if self.end < len(data):
            self.ending = Ending.SHORT

    def damage(self) -> StorageCorruptError:
        return StorageCorruptError(str(self.path), f"the record at byte {self.end} fails its checksum")


class Manifest(RecordFile):
    """What the valid records of a manifest say.

    Raises:
        StorageCorruptError: One of them has an unknown form.
    """

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        #: The first log that is not in a table yet.
        self.log_number = 0
        self.tables: set[int] = set()
        #: The tables have all operations up to this sequence number, and maybe later ones.
        self.table_sequence = 0
        for record in self:
            for tag, numbers in _fields_of_edit(record, path):
                if tag == _TAG_LOG_NUMBER:
                    self.log_number = numbers[0]
                elif tag == _TAG_NEW_FILE:
                    _level, table, _size, *sequences = numbers
                    self.tables.add(table)
                    self.table_sequence = max(self.table_sequence, *sequences)
                elif tag == _TAG_DELETED_FILE:
                    self.tables.discard(numbers[1])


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


_TAG_COMPARATOR: Final = 1
_TAG_LOG_NUMBER: Final = 2
_TAG_NEXT_FILE: Final = 3
_TAG_LAST_SEQUENCE: Final = 4
_TAG_COMPACT_POINTER: Final = 5
_TAG_DELETED_FILE: Final = 6
_TAG_NEW_FILE: Final = 7
_TAG_PREVIOUS_LOG_NUMBER: Final = 9
#: The fields after each tag: n is a number, s is a length and that many bytes, k is an s that holds a key.
_FIELDS: Final = {
    _TAG_COMPARATOR: "s",
    _TAG_LOG_NUMBER: "n",
    _TAG_NEXT_FILE: "n",
    _TAG_LAST_SEQUENCE: "n",
    _TAG_COMPACT_POINTER: "ns",
    _TAG_DELETED_FILE: "nn",
    _TAG_NEW_FILE: "nnnkk",
    _TAG_PREVIOUS_LOG_NUMBER: "n",
}


def _fields_of_edit(record: bytes, file: Path) -> Iterator[tuple[int, list[int]]]:
    """Yield each tag of a manifest record with the numbers after it; for a key, its sequence number."""
    at = 0
    try:
        while at < len(record):
            tag, at = _varint(record, at)
            numbers: list[int] = []
            for field in _FIELDS[tag]:
                number, at = _varint(record, at)
                if field == "n":
                    numbers.append(number)
                    continue
                at += number
                if field == "k":
                    numbers.append(int.from_bytes(record[at - _SEQUENCE_BYTES : at], "little"))
            yield tag, numbers
    except (IndexError, KeyError) as error:
        raise StorageCorruptError(str(file), "a record can't be read") from error


def _varint(data: bytes, at: int) -> tuple[int, int]:
    number = shift = 0
    while True:
        byte = data[at]
        at += 1
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at
        shift += 7
