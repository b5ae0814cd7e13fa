"""The frame layer of the peer protocol, without IO.

A frame is ``length u32 | crc32c u32 | type u8 | body``; the length counts type and body, and
the checksum covers the same bytes.  TCP's own checksum misses about one error in 65,536
(Stone and Partridge, SIGCOMM 2000), which is too often for a log that is replicated for years.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Final

import google_crc32c

from kvnode.base.pieces import add_piece

__all__ = [
    "ABILITIES",
    "FRAME_HEAD_BYTES",
    "FRAME_LIMIT_BYTES",
    "HELLO_LIMIT_BYTES",
    "PING",
    "REQUEST_HEAD",
    "RESPONSE_HEAD",
    "RETIRE",
    "FrameError",
    "FrameReader",
    "FrameType",
    "frame",
    "frame_parts",
    "request_frame",
]

_HEAD: Final = struct.Struct(">IIB")
_LENGTH: Final = struct.Struct(">I")
_LENGTH_BYTES: Final = _LENGTH.size
#: At the start of a REQUEST's body: call ID, length of the method's name; the name follows.
REQUEST_HEAD = struct.Struct(">QH")
#: At the start of a RESPONSE's body: call ID, status code.
RESPONSE_HEAD = struct.Struct(">QB")
#: The body of a RESPONSE that asks the caller for a new connection.  No call has the ID 0.
RETIRE: Final = RESPONSE_HEAD.pack(0, 0) + b"retire"

#: Bytes of a frame before its body: length, checksum and type.
FRAME_HEAD_BYTES: Final = _HEAD.size

#: The name of the ping call.  A member responds at once with its ``Hello.signature``, which identifies its
#: process.
PING = "ping"

#: Only a broken or hostile peer sends a larger frame: the largest valid one is an AppendEntries with
#: one entry of the largest request batch.
FRAME_LIMIT_BYTES = 256 * 2**20


#: The limit until a peer has identified itself: its HELLO only names a few URLs.
HELLO_LIMIT_BYTES = 64 * 2**10

#: Follows the feature level in a WELCOME.  The bytes say that a member needs no SHA-256 for a peer's
#: snapshot, and that it is prepared for early elections.  Members refuse a peer that lacks them.
ABILITIES: Final = b"\1\1"


class FrameType(IntEnum):
    """What a frame's body contains."""

    HELLO = 1
    WELCOME = 2
    REFUSED = 3
    MESSAGE = 4
    REQUEST = 5
    RESPONSE = 6
    SNAPSHOT_BEGIN = 7
    SNAPSHOT_CHUNK = 8
    SNAPSHOT_END = 9
    SNAPSHOT_DONE = 10


_KINDS: Final = {int(kind): kind for kind in FrameType}
#: The CRC of each type's byte, from which a frame's checksum continues.
_TYPE_CRCS: Final = [google_crc32c.value(bytes((number,))) for number in range(256)]
#: The parts of a body of at least this size are not joined for its checksum.
_LONG_BYTES: Final = 4096


class FrameError(Exception):
    """The peer sent an invalid frame, so the connection can't be used any longer."""


def frame(kind: FrameType, body: bytes) -> bytes:
    return _HEAD.pack(len(body) + 1, google_crc32c.extend(_TYPE_CRCS[kind], body), kind) + body


def frame_parts(kind: FrameType, parts: list[bytes]) -> list[bytes]:
    """Return one encoded frame in parts, so that a large body is not copied."""
    size = sum([len(part) for part in parts])
    if size < _LONG_BYTES:
        return [frame(kind, b"".join(parts))]
    crc = _TYPE_CRCS[kind]
    for part in parts:
        crc = google_crc32c.extend(crc, part)
    return [_HEAD.pack(size + 1, crc, kind), *parts]


def request_frame(call_id: int, method: str, payload: bytes) -> bytes:
    """Return the frame that calls ``method`` on a peer."""
    name = method.encode()
    return frame(FrameType.REQUEST, REQUEST_HEAD.pack(call_id, len(name)) + name + payload)


class FrameReader:
    """Splits a byte stream into frames of at most ``limit_bytes``, which may change between two frames."""

    def __init__(self, limit_bytes: int = FRAME_LIMIT_BYTES) -> None:
        self.limit_bytes = limit_bytes
        #: The beginning of an incomplete frame head.
        self._rest = b""
        # The incomplete frame after its head: type, checksum, body so far, and number of missing bytes.
        self._kind = 0
        self._checksum = 0
        self._pieces: list[bytes] = []
        self._missing_bytes = 0

    def feed(self, data: bytes) -> Iterator[tuple[FrameType, bytes]]:
        """Yield the frames that ``data`` completes.

        Raises:
            FrameError: A length beyond the limit, a wrong checksum, or an unknown type.
        """
        position = 0
        if self._missing_bytes:
            position = self._missing_bytes
            if position > len(data):
                self._missing_bytes -= len(data)
                add_piece(self._pieces, data)
                return
            self._pieces.append(data[:position])
            body = b"".join(self._pieces)
            self._pieces = []
            self._missing_bytes = 0
            yield _checked(self._kind, self._checksum, body)
        elif self._rest:
            data = self._rest + data
            self._rest = b""
        size = len(data)
        while size - position >= _LENGTH_BYTES:
            length: int = _LENGTH.unpack_from(data, position)[0]
            if length < 1 or length > self.limit_bytes:
                raise FrameError(f"frame length {length} is outside 1..{self.limit_bytes}")
            if size - position < FRAME_HEAD_BYTES:
                break
            _, checksum, kind = _HEAD.unpack_from(data, position)
            start = position + FRAME_HEAD_BYTES
            position = start + length - 1
            if position > size:
                self._kind = kind
                self._checksum = checksum
                self._pieces = [data[start:]]
                self._missing_bytes = position - size
                return
            yield _checked(kind, checksum, data[start:position])
        if position < size:
            self._rest = data[position:]


def _checked(number: int, checksum: int, body: bytes) -> tuple[FrameType, bytes]:
    if google_crc32c.extend(_TYPE_CRCS[number], body) != checksum:
        raise FrameError("frame checksum does not match")
    kind = _KINDS.get(number)
    if kind is None:
        raise FrameError(f"unknown frame type {number}")
    return kind, body
