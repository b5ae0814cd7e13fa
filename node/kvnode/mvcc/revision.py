"""Revisions packed into one integer each.

A revision is ``(main, sub)``: each transaction that writes raises main by one, and sub counts the changes in
it.  The index has a revision for every version of every key, so each is packed into one integer::

    main | sub: 25 bits | is a deletion: 1 bit

Packed revisions sort like the pairs.  While main is below 2^34, each is a Python integer of 32 bytes.
"""

from typing import Final

from kvnode.storage.keyspace import REVISION_PREFIX, revision_key, split_revision_key

__all__ = [
    "MAIN_SHIFT",
    "MAX_SUB",
    "NO_REVISION",
    "REVISIONS_END",
    "is_tombstone",
    "key_of",
    "keys_of",
    "pack",
    "parse_key",
]

MAIN_SHIFT: Final = 26
#: The highest sub that a transaction can have.
MAX_SUB: Final = (1 << (MAIN_SHIFT - 1)) - 1
_SUB_MASK: Final = MAX_SUB

#: Stands for "no such version"; no change ever has main revision 0.
NO_REVISION: Final = 0

#: The first database key after all revisions.
REVISIONS_END: Final = bytes((REVISION_PREFIX[0] + 1,))

#: The last byte of a main revision, and what follows it in the keys of the first changes of a transaction.
_LAST_BYTES: Final = [bytes((number,)) for number in range(256)]
_ENDINGS: Final = [revision_key(0, number >> 1, bool(number & 1))[9:] for number in range(256)]


def pack(main: int, sub: int, is_deletion: bool = False) -> int:
    """Return the packed revision."""
    return main << MAIN_SHIFT | sub << 1 | is_deletion


def is_tombstone(packed: int) -> bool:
    """Whether the change deleted its key."""
    return bool(packed & 1)


def key_of(packed: int) -> bytes:
    """Return the database key of the change's record."""
    return revision_key(packed >> MAIN_SHIFT, packed >> 1 & _SUB_MASK, bool(packed & 1))


def keys_of(versions: list[int]) -> list[bytes]:
    """``key_of`` for many.  Neighbours share the beginning of their keys, which saves most of the time."""
    keys: list[bytes] = []
    beginning, known = b"", -1
    for packed in versions:
        main, rest = packed >> MAIN_SHIFT, packed & (2 * MAX_SUB + 1)
        if main >> 8 == known and rest < 256:
            keys.append(b"%b%b%b" % (beginning, _LAST_BYTES[main & 255], _ENDINGS[rest]))
        else:
            keys.append(key_of(packed))
            beginning, known = keys[-1][:8], main >> 8
    return keys


def parse_key(key: bytes) -> int:
    """Return the packed revision of a database key.

    Raises:
        ValueError: ``key`` is not a revision key.
    """
    main, sub, is_deletion = split_revision_key(key)
    return main << MAIN_SHIFT | sub << 1 | is_deletion
