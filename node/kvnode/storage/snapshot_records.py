"""The payload of a snapshot's data frames; see ``snapshots``.  These loops are apart so that they compile."""

import struct
from collections.abc import Iterator
from typing import Any, Final

__all__ = ["LENGTHS", "RecordPacker", "unpack_records"]

#: The lengths of key and value, which precede each record.
LENGTHS: Final = struct.Struct(">II")
_LENGTHS_BYTES: Final = 8
_pack_lengths: Final = LENGTHS.pack


class RecordPacker:
    """Joins records into payloads of at most ``limit_bytes``.  A longer record has a payload to itself."""

    def __init__(self, records: Iterator[tuple[bytes, Any]], limit_bytes: int) -> None:
        self._records = records
        self._limit_bytes = limit_bytes
        #: The next payload so far, and its size.
        self._parts: list[Any] = []
        self._size_bytes = 0
        #: How many records were read.
        self.count = 0

    def next_payload(self) -> bytes:
        """Return ``b""`` after the last one."""
        for key, value in self._records:
            needed_bytes = _LENGTHS_BYTES + len(key) + len(value)
            payload = self._take() if self._size_bytes + needed_bytes > self._limit_bytes else b""
            self._parts.append(_pack_lengths(len(key), len(value)))
            self._parts.append(key)
            self._parts.append(value)
            self._size_bytes += needed_bytes
            self.count += 1
            if payload:
                return payload
        return self._take()

    def _take(self) -> bytes:
        payload = b"".join(self._parts)
        self._parts, self._size_bytes = [], 0
        return payload


def unpack_records(payload: bytes, last_key: bytes) -> list[tuple[bytes, bytes]] | None:
    """Return None if a record is incomplete, or if the keys don't ascend from ``last_key`` on."""
    records: list[tuple[bytes, bytes]] = []
    at = 0
    while at + _LENGTHS_BYTES <= len(payload):
        key_at = at + _LENGTHS_BYTES
        value_at = key_at + _uint32(payload, at)
        at = value_at + _uint32(payload, at + 4)
        key = payload[key_at:value_at]
        if key <= last_key:
            return None
        records.append((key, payload[value_at:at]))
        last_key = key
    return records if at == len(payload) else None


def _uint32(data: bytes, at: int) -> int:
    # Compiled, this takes a tenth of the time of ``struct``.
    return ((data[at] * 256 + data[at + 1]) * 256 + data[at + 2]) * 256 + data[at + 3]
