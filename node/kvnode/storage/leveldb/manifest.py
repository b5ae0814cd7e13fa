"""Reads LevelDB's manifest: a log of *edits*, each of which adds and removes tables.

LevelDB begins a new manifest only when it opens the database, so a year's run can leave hundreds of MB.
Reading it here takes memory only for the tables that still exist.

Format: https://github.com/google/leveldb/blob/main/doc/impl.md
"""

from pathlib import Path
from typing import Final

from kvnode.storage.errors import StorageCorruptError
from kvnode.storage.leveldb.files import RecordFile, file_with

__all__ = ["Manifest"]

_TAG_COMPARATOR: Final = 1
_TAG_LOG_NUMBER: Final = 2
_TAG_NEXT_FILE: Final = 3
_TAG_LAST_SEQUENCE: Final = 4
_TAG_COMPACT_POINTER: Final = 5
_TAG_DELETED_FILE: Final = 6
_TAG_NEW_FILE: Final = 7
_TAG_PREVIOUS_LOG_NUMBER: Final = 9
#: A key in a table ends with its sequence number.
_SEQUENCE_BYTES: Final = 7


class Manifest:
    """What the valid records of a manifest say.

    Raises:
        StorageCorruptError: One of them has an unknown form.
    """

    def __init__(self, path: Path) -> None:
        self.records = RecordFile(path)
        #: The first log that is not in a table yet.
        self.log_number = 0
        #: The tables have all operations up to this sequence number, and maybe later ones.
        self.table_sequence = 0
        #: The encoded fields that still count: tables by level and number, the others by tag and level.
        self._tables: dict[tuple[int, int], bytes] = {}
        self._settings: dict[tuple[int, int], bytes] = {}
        try:
            for record in self.records:
                edit = _Edit(record)
                while edit.at < len(record):
                    self._read_field(edit)
        except (IndexError, ValueError) as error:
            raise StorageCorruptError(str(path), "a record can't be read") from error

    @property
    def tables(self) -> set[int]:
        return {number for _, number in self._tables}

    def folded(self) -> bytes:
        """Return a manifest that says the same in a single edit."""
        return file_with(b"".join([*self._settings.values(), *self._tables.values()]))

    def _read_field(self, edit: "_Edit") -> None:
        start = edit.at
        tag = edit.number()
        level = edit.number() if tag in (_TAG_COMPACT_POINTER, _TAG_DELETED_FILE, _TAG_NEW_FILE) else 0
        if tag == _TAG_DELETED_FILE:
            self._tables.pop((level, edit.number()), None)
            return
        if tag == _TAG_NEW_FILE:
            table = edit.number()
            edit.number()  # its size
            for key in (edit.string(), edit.string()):
                sequence = int.from_bytes(key[-_SEQUENCE_BYTES:], "little")
                self.table_sequence = max(self.table_sequence, sequence)
            self._tables[level, table] = edit.data[start : edit.at]
            return
        if tag in (_TAG_COMPARATOR, _TAG_COMPACT_POINTER):
            edit.string()
        elif tag == _TAG_LOG_NUMBER:
            self.log_number = edit.number()
        elif tag in (_TAG_NEXT_FILE, _TAG_LAST_SEQUENCE, _TAG_PREVIOUS_LOG_NUMBER):
            edit.number()
        else:
            raise ValueError(f"unknown tag {tag}")
        self._settings[tag, level] = edit.data[start : edit.at]


class _Edit:
    """Reads the parts of one record in turn.  Raises IndexError beyond its end."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def number(self) -> int:
        number = shift = 0
        while True:
            byte = self.data[self.at]
            self.at += 1
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                return number
            shift += 7

    def string(self) -> bytes:
        size = self.number()
        self.at += size
        if self.at > len(self.data):
            raise IndexError(self.at)
        return self.data[self.at - size : self.at]
