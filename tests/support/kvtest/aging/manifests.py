"""Gives a closed database the MANIFEST of a long run."""

import itertools
import struct
from pathlib import Path
from typing import BinaryIO

import google_crc32c
from kvnode.mvcc.records import varint
from kvnode.storage.leveldb.files import manifest_of
from kvnode.storage.leveldb.sync import LogSyncer

__all__ = ["age_manifest"]

_BLOCK_BYTES = 32768
_KEY = b"\x19r" + bytes(16) + b"\1" + bytes(7)


def age_manifest(state: Path, size_bytes: int) -> Path:
    """Append and sync edits, each of which adds a table and drops the one before."""
    manifest = manifest_of(state)
    with manifest.open("ab") as file:
        for table in itertools.count(10**6):
            drop = b"\6\2" + varint(table)
            if file.tell() > size_bytes:
                _append(file, drop)
                break
            _append(file, b"\5\1" + _KEY + drop + b"\7\2" + varint(table + 1) + varint(2**23) + 2 * _KEY)
    LogSyncer(state).sync()
    return manifest


def _append(file: BinaryIO, edit: bytes) -> None:
    room = -file.tell() % _BLOCK_BYTES - 7
    if room < 0:
        file.write(bytes(room + 7))
        room = _BLOCK_BYTES - 7
    for part in [b"\1" + edit] if len(edit) <= room else [b"\2" + edit[:room], b"\4" + edit[room:]]:
        crc = google_crc32c.value(part)
        file.write(struct.pack("<IH", ((crc >> 15 | crc << 17) + 0xA282EAD8) % 2**32, len(part) - 1) + part)
