"""Splits inputs into frames, lines or records, and corrects lengths and checksums after a mutation.

Without this, nearly every mutated input would be refused at the first checksum.
"""

import hashlib
import re
import struct
import zlib
from collections.abc import Callable, Iterator
from typing import NamedTuple

import google_crc32c

__all__ = [
    "CONFIG",
    "EDITS",
    "HEADER_BLOCKS",
    "HTTP1",
    "HTTP2",
    "JSON",
    "LOG_FILE",
    "PEER_FRAMES",
    "RECORDS",
    "SNAPSHOT",
    "Format",
    "record",
    "records",
]


class Format(NamedTuple):
    """How one kind of input is split and joined."""

    split: Callable[[bytes], list[bytes]]
    #: Joins changed pieces into an input with correct lengths and checksums.
    join: Callable[[list[bytes]], bytes]


def _by_pattern(pattern: bytes) -> Format:
    return Format(re.compile(pattern, re.DOTALL).findall, b"".join)


def _split_frames(head_bytes: int, body_bytes: Callable[[bytes, int], int]) -> Callable[[bytes], list[bytes]]:
    """Return a function that splits data into frames, using the body length in each header."""

    def split(data: bytes) -> list[bytes]:
        pieces = []
        at = 0
        while at < len(data):
            end = at + head_bytes
            if end <= len(data):
                end += max(0, body_bytes(data, at))
            pieces.append(data[at:end])
            at = end
        return pieces

    return split


def _join_http2(pieces: list[bytes]) -> bytes:
    return b"".join((len(piece) - 9).to_bytes(3, "big") + piece[3:] for piece in pieces if len(piece) >= 9)


def _join_peer_frames(pieces: list[bytes]) -> bytes:
    """``kvnode.transport.frames``: length and checksum cover the type and the body."""
    return b"".join(
        struct.pack(">II", len(piece) - 8, google_crc32c.value(piece[8:])) + piece[8:]
        for piece in pieces
        if len(piece) > 8
    )


_SNAPSHOT_MAGIC = b"kvsnap\r\n"
_split_snapshot_frames = _split_frames(9, lambda data, at: int.from_bytes(data[at + 1 : at + 5], "big"))


def _split_snapshot(data: bytes) -> list[bytes]:
    return _split_snapshot_frames(data.removeprefix(_SNAPSHOT_MAGIC).rstrip(b"\0"))


def _join_snapshot(pieces: list[bytes]) -> bytes:
    """``kvnode.storage.snapshots``: every frame has a checksum; the footer counts and hashes the frames."""
    joined = bytearray(_SNAPSHOT_MAGIC)
    count = 0
    for piece in pieces:
        tag, payload = piece[:1], piece[9:]
        if tag == b"D":
            count += sum(1 for _ in _snapshot_records(payload))
        elif tag == b"F":
            payload = struct.pack(">Q", count) + hashlib.sha256(joined).digest()
        body = tag + struct.pack(">I", len(payload))
        joined += body + struct.pack(">I", zlib.crc32(payload, zlib.crc32(body))) + payload
    return bytes(joined) + bytes(-len(joined) % 512)


def _snapshot_records(payload: bytes) -> Iterator[int]:
    at = 0
    while at + 8 <= len(payload):
        yield at
        at += 8 + sum(struct.unpack_from(">II", payload, at))


#: ``wal.segments``: mark, flags, number of operations, size of keys and of values, two checksums, mark.
_LOG_HEADER = struct.Struct(">BBIIIIIB")
#: Offset of the first record in a segment.
LOG_START = 36


def _log_body_bytes(data: bytes, at: int) -> int:
    _, _, count, key_bytes, value_bytes, *_ = _LOG_HEADER.unpack_from(data, at)
    size: int = 6 * count + key_bytes + value_bytes + 1
    return size


def _join_log_file(pieces: list[bytes]) -> bytes:
    """The records of the first segment. A header's checksum also covers the segment and the position."""
    joined = b""
    for piece in pieces:
        if len(piece) < _LOG_HEADER.size:
            joined += piece
            continue
        _, flags, count, key_bytes, value_bytes, *_ = _LOG_HEADER.unpack_from(piece)
        body = piece[_LOG_HEADER.size :]
        crc = google_crc32c.value(body)
        facts = (flags, count, key_bytes, value_bytes, crc)
        header_crc = google_crc32c.value(struct.pack(">QQBIIII", 1, LOG_START + len(joined), *facts))
        joined += _LOG_HEADER.pack(0xA7, *facts, header_crc, 0x5A) + body
    return joined


def record(key: bytes, value: bytes) -> bytes:
    """Return a database record in the form that the fuzzer's inputs use."""
    return struct.pack(">BH", len(key), len(value)) + key + value


def records(data: bytes) -> dict[bytes, bytes]:
    """Return the records of an input. An incomplete record counts with the bytes that are there."""
    found = {}
    for piece in RECORDS.split(data):
        value_at = 3 + piece[0]
        if len(piece) > 3:
            found[piece[3:value_at]] = piece[value_at:]
    return found


def _join_records(pieces: list[bytes]) -> bytes:
    joined = b""
    for piece in pieces:
        if len(piece) >= 3:
            key_bytes = min(piece[0], len(piece) - 3)
            joined += struct.pack(">BH", key_bytes, min(len(piece) - 3 - key_bytes, 0xFFFF)) + piece[3:]
    return joined


CONFIG = _by_pattern(rb"[^\n]*\n|[^\n]+")
HTTP1 = CONFIG
JSON = _by_pattern(rb'"(?:[^"\\]|\\.)*"|[\w.+-]+|.')
#: Edits of a file: positions, and what to write there. See ``files.edited``.
EDITS = _by_pattern(rb".{1,4}")
HTTP2 = Format(_split_frames(9, lambda data, at: int.from_bytes(data[at : at + 3], "big")), _join_http2)
PEER_FRAMES = Format(
    _split_frames(9, lambda data, at: int.from_bytes(data[at : at + 4], "big") - 1), _join_peer_frames
)
SNAPSHOT = Format(_split_snapshot, _join_snapshot)
LOG_FILE = Format(_split_frames(_LOG_HEADER.size, _log_body_bytes), _join_log_file)
HEADER_BLOCKS = Format(
    _split_frames(2, lambda data, at: int.from_bytes(data[at : at + 2], "big")),
    lambda pieces: b"".join(
        struct.pack(">H", len(piece) - 2) + piece[2:] for piece in pieces if len(piece) >= 2
    ),
)
RECORDS = Format(
    _split_frames(3, lambda data, at: data[at] + int.from_bytes(data[at + 1 : at + 3], "big")), _join_records
)
