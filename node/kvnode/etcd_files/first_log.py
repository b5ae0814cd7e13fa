"""Recognizes the write-ahead log that ``etcdutl snapshot restore`` writes.

It has the member's ID, one entry for each member of the new cluster, and a snapshot record at the last entry.
etcd appends to it as soon as it votes, and from then on its database may lack writes that only the log has.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import google_crc32c
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

__all__ = ["RestoreWal", "read_restore_wal"]

_METADATA, _ENTRY, _STATE, _CRC, _SNAPSHOT = range(1, 6)
_FIRST_FILE: Final = f"{0:016x}-{0:016x}.wal"
#: The records of a restore take about 200 bytes per member.  The rest of the 64 MB file is zero padding.
_READ_BYTES: Final = 1 << 20


class RestoreWal(NamedTuple):
    """The cluster that a restore has described."""

    cluster_id: int
    own_name: str
    peer_urls: dict[str, list[str]]


def read_restore_wal(folder: Path) -> RestoreWal | None:
    """Return None if the log is missing or damaged, or holds anything but the records of a restore."""
    if [file.name for file in folder.glob("*.wal")] != [_FIRST_FILE]:
        return None
    with open(folder / _FIRST_FILE, "rb") as file:
        data = file.read(_READ_BYTES)
    try:
        records = list(_records(data))
        entries = [fields for kind, fields in records if kind == _ENTRY]
        expected = [_CRC, _METADATA, _SNAPSHOT, *[_ENTRY] * len(entries), _STATE, _SNAPSHOT]
        if [kind for kind, _ in records] != expected:
            return None
        # Field 4 of an entry is a change of membership, and field 4 of that describes the member.
        members = [json.loads(_fields(entry[4])[4]) for entry in entries]
        _, metadata = records[1]
        # Field 1 of the metadata is the member ID, and field 2 the cluster ID.
        own_name = {member["id"]: member["name"] for member in members}[metadata[1]]
        return RestoreWal(metadata[2], own_name, {member["name"]: member["peerURLs"] for member in members})
    except (DecodeError, LookupError, TypeError, ValueError):
        return None


def _records(data: bytes) -> Iterator[tuple[int, dict[int, Any]]]:
    """Yield the kind and fields of each record.  Records are length-prefixed, and padded to 8 bytes."""
    at = crc = 0
    while size := int.from_bytes(data[at : at + 7], "little"):
        # The fields of a record are its kind (1), the running CRC (2) and its data (3).
        record = _fields(data[at + 8 : at + 8 + size])
        content = record.get(3, b"")
        crc = google_crc32c.extend(crc, content)
        if crc != record.get(2, 0):
            raise ValueError("wrong checksum")
        yield record[1], _fields(content)
        at += 8 + size + -size % 8
    if data[at:].strip(b"\0"):
        raise ValueError("records after a gap")


def _fields(message: bytes) -> dict[int, Any]:
    return {field.field_number: field.data for field in iter(UnknownFieldSet(Empty.FromString(message)))}
