"""A copy of the index, from which a member starts without reading every value.

The index of keys is only in memory.  Rebuilding it means reading all records with their values, which takes
minutes with tens of gigabytes.  So members save the index from time to time, and at startup read only the
records after the saved revision.

The copy is made in pieces, while the store goes on changing.  It shows every key as of the revision at which
copying began.  The index knows a key's ``version`` and ``create_revision`` only for its latest change, so the
copy lacks them for a key that was written during copying.  Startup gets them from the record of that write.

A *flip* is the creation or deletion of a key.  The index keeps recent ones, to count keys at past revisions.

Pieces::

    first     format, the numbers of ``FirstPiece``, and the flips: keys with ``main << 1 | appeared``
    others    blocks of live keys as they are in memory (see ``key_blocks``), the histories of some keys, and
              the leases of some
"""

import struct
from array import array
from collections.abc import Iterable, MutableSequence
from typing import Final, NamedTuple

from kvnode.mvcc.revision import WIDE_REVISION

__all__ = ["FirstPiece", "KeysPiece", "decode_first", "decode_keys", "encode_first", "encode_keys"]

#: All numbers here are in the machine's own byte order.  A copy from a machine with another order fails the
#: check of the format.
_FORMAT: Final = 0x6B76_0002
#: The format from ``WIDE_REVISION`` on, where each number in a key's history takes two 64-bit words.
_WIDE_FORMAT: Final = 0x6B76_0003
_FIRST_HEADER: Final = struct.Struct("=IQQQQI")
_KEYS_HEADER: Final = struct.Struct("=IIII")


class FirstPiece(NamedTuple):
    """What a copy begins with."""

    revision: int
    retained_bytes: int
    #: Bytes that compactions had deleted by then; see ``compaction.DROPPED_KEY``.
    dropped_bytes: int
    #: ``flips`` has all creations and deletions after this revision.
    flips_complete_since: int
    #: (main revision, key, +1 for a creation or -1 for a deletion), oldest first.
    flips: list[tuple[int, bytes, int]]


class KeysPiece(NamedTuple):
    """The keys of a range."""

    blocks: list[bytes]
    #: The keys that the blocks don't fully describe: keys with a history (several versions), deleted keys,
    #: and keys that were created after copying began.
    keys: list[bytes]
    #: For each of ``keys``, the length of its history in ``numbers``; 0 if the key isn't part of the copy.
    counts: MutableSequence[int]
    numbers: MutableSequence[int]
    leased: list[bytes]
    #: The lease ID of each key in ``leased``.
    leases: MutableSequence[int]


def encode_first(piece: FirstPiece) -> bytes:
    """Return the first piece as bytes."""
    *numbers_of_store, flips = piece
    head = _FIRST_HEADER.pack(_format_at(piece.revision), *numbers_of_store, len(flips))
    numbers = array("Q", [main << 1 | (delta > 0) for main, _, delta in flips])
    return b"".join((head, numbers.tobytes(), _join([key for _, key, _ in flips])))


def decode_first(data: bytes) -> FirstPiece:
    """Return what ``encode_first`` was given.

    Raises:
        ValueError, struct.error: The data is malformed, or has another format.
    """
    magic, revision, retained_bytes, dropped_bytes, complete_since, count = _FIRST_HEADER.unpack_from(data)
    if magic != _format_at(revision):
        raise ValueError(f"format {magic:x} is not {_format_at(revision):x}")
    at = _FIRST_HEADER.size + 8 * count
    numbers = _numbers("Q", data[_FIRST_HEADER.size : at])
    keys = _split(data, at, count)
    flips = [(number >> 1, key, 1 if number & 1 else -1) for number, key in zip(numbers, keys, strict=True)]
    return FirstPiece(revision, retained_bytes, dropped_bytes, complete_since, flips)


def encode_keys(piece: KeysPiece, revision: int) -> bytes:
    """Return a piece with keys as bytes.  ``revision`` is the first piece's revision."""
    blocks, keys, counts, numbers, leased, leases = piece
    if revision >= WIDE_REVISION:
        numbers = [half for number in numbers for half in divmod(number, 1 << 64)]
    return b"".join(
        (
            _KEYS_HEADER.pack(len(blocks), len(keys), len(numbers), len(leased)),
            array("I", counts).tobytes(),
            array("Q", numbers).tobytes(),
            array("q", leases).tobytes(),
            _join([*blocks, *keys, *leased]),
        )
    )


def decode_keys(data: bytes, revision: int) -> KeysPiece:
    """Return what ``encode_keys`` was given.

    Raises:
        ValueError, struct.error: The data is malformed.
    """
    blocks, keys, numbers, leased = _KEYS_HEADER.unpack_from(data)
    at = _KEYS_HEADER.size
    parts = []
    for code, size in (("I", 4 * keys), ("Q", 8 * numbers), ("q", 8 * leased)):
        parts.append(_numbers(code, data[at : at + size]))
        at += size
    if revision >= WIDE_REVISION:
        parts[1] = [high << 64 | low for high, low in zip(parts[1][::2], parts[1][1::2], strict=True)]
    strings = _split(data, at, blocks + keys + leased)
    return KeysPiece(
        strings[:blocks],
        strings[blocks : blocks + keys],
        parts[0],
        parts[1],
        strings[blocks + keys :],
        parts[2],
    )


def _format_at(revision: int) -> int:
    return _FORMAT if revision < WIDE_REVISION else _WIDE_FORMAT


def _numbers(code: str, data: bytes) -> MutableSequence[int]:
    numbers = array(code)
    numbers.frombytes(data)
    return numbers


def _join(keys: Iterable[bytes]) -> bytes:
    keys = list(keys)
    return array("I", map(len, keys)).tobytes() + b"".join(keys)


def _split(data: bytes, at: int, count: int) -> list[bytes]:
    keys = []
    end = at + 4 * count
    for size in _numbers("I", data[at:end]):
        start = end
        end += size
        keys.append(data[start:end])
    if end != len(data):
        raise ValueError("keys of another size")
    return keys
