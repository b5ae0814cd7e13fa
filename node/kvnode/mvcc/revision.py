"""Revisions packed into one integer each.

A revision is ``(main, sub)``: each transaction that writes raises main by one, and sub counts the changes in
it.  The index has a revision for every version of every key, so each is packed into one integer::

    main | sub: 25 bits | is a deletion: 1 bit

Packed revisions sort like the pairs.  While main is below 2^34, each is a Python integer of 32 bytes.
Main has 63 bits, so a packed revision may not fit into 64 bits.  To store many, use ``Versions``, which
handles both sizes.
"""

from array import array
from collections.abc import MutableSequence, Sequence
from typing import Final, TypeAlias

from kvnode.storage.keyspace import REVISION_PREFIX, revision_key, split_revision_key

__all__ = [
    "MAIN_SHIFT",
    "MAX_COPIED_REVISION",
    "MAX_RAISED_REVISION",
    "MAX_SUB",
    "NO_REVISION",
    "REVISIONS_END",
    "REVISION_MARGIN",
    "WIDE_REVISION",
    "Versions",
    "dict_key_of",
    "extended",
    "is_tombstone",
    "key_of",
    "keys_of",
    "pack",
    "parse_key",
    "tombstone_keys",
    "version_bytes",
    "versions_bytes",
    "versions_of",
]

MAIN_SHIFT: Final = 26
#: The highest sub that a transaction can have.
MAX_SUB: Final = (1 << (MAIN_SHIFT - 1)) - 1
_SUB_MASK: Final = MAX_SUB

#: Revisions must stay below 2^63.  A restore may bump the revision up to MAX_RAISED_REVISION.  A restore or a
#: standby cluster accepts data up to MAX_COPIED_REVISION, which is higher, so that a bumped cluster can still
#: be copied.  At 20,000 writes a second, it takes 50 years to get from the first limit to the second, and 50
#: more to reach 2^63.
MAX_RAISED_REVISION: Final = (1 << 63) - (1 << 46)
#: A cluster that may have lost writes skips this many revisions, so that it uses none of theirs again.  That
#: covers an hour at 250,000 writes a second.
REVISION_MARGIN: Final = 1_000_000_000
MAX_COPIED_REVISION: Final = (1 << 63) - (1 << 45)

#: From this main revision on, packed revisions have more than 64 bits.
WIDE_REVISION: Final = 1 << (64 - MAIN_SHIFT)
#: Memory for an integer of up to 90 bits, including its slot in a list.
_WIDE_BYTES: Final = 56

#: A sequence of packed revisions: an array while they all fit into 64 bits, otherwise a list.
Versions: TypeAlias = MutableSequence[int]

#: Stands for "no such version"; no change ever has main revision 0.
NO_REVISION: Final = 0

#: The first database key after all revisions.
REVISIONS_END: Final = bytes((REVISION_PREFIX[0] + 1,))

#: Precomputed parts of database keys: the last bytes of a main revision, and the suffixes that encode small
#: sub-revisions.
_LAST_BYTES: Final = [bytes((number,)) for number in range(256)]
_SUFFIXES: Final = [revision_key(0, number >> 1, bool(number & 1))[9:] for number in range(256)]
_TOMBSTONE_SUFFIXES: Final = [revision_key(0, sub, True)[-2:] for sub in range(256)]


def pack(main: int, sub: int, is_deletion: bool = False) -> int:
    """Return the packed revision."""
    return main << MAIN_SHIFT | sub << 1 | is_deletion


def is_tombstone(packed: int) -> bool:
    """Whether the change deleted its key."""
    return bool(packed & 1)


def dict_key_of(packed: int) -> int:
    """Return a dictionary key for a change.

    A dict chooses an integer's slot by its low bits, which are equal for most packed revisions.  Mixing in
    the main revision avoids these collisions.
    """
    return packed ^ packed >> MAIN_SHIFT


def key_of(packed: int) -> bytes:
    """Return the database key of the change's record."""
    return revision_key(packed >> MAIN_SHIFT, packed >> 1 & _SUB_MASK, bool(packed & 1))


def keys_of(versions: list[int]) -> list[bytes]:
    """Like ``key_of`` for a list, but much faster, because neighbouring keys reuse their common prefix."""
    keys: list[bytes] = []
    prefix, prefix_bits = b"", -1
    for packed in versions:
        main = packed >> MAIN_SHIFT
        low_bits = packed & (2 * MAX_SUB + 1)
        if main >> 16 == prefix_bits and low_bits < 256:
            high, low = _LAST_BYTES[main >> 8 & 255], _LAST_BYTES[main & 255]
            keys.append(b"%b%b%b%b" % (prefix, high, low, _SUFFIXES[low_bits]))
        else:
            keys.append(key_of(packed))
            prefix, prefix_bits = keys[-1][:7], main >> 16
    return keys


def tombstone_keys(main: int, first_sub: int, count: int) -> list[bytes]:
    """``key_of`` for successive deletions of one transaction."""
    keys: list[bytes] = []
    prefix = b""
    for sub in range(first_sub, first_sub + count):
        if sub == first_sub or not sub & 255:
            prefix = revision_key(main, sub)[:-1]
        keys.append(prefix + _TOMBSTONE_SUFFIXES[sub & 255])
    return keys


def parse_key(key: bytes) -> int:
    """Return the packed revision of a database key.

    Raises:
        ValueError: ``key`` is not a revision key.
    """
    main, sub, is_deletion = split_revision_key(key)
    return main << MAIN_SHIFT | sub << 1 | is_deletion


def versions_of(numbers: Sequence[int] = ()) -> Versions:
    try:
        return array("Q", numbers)
    except OverflowError:
        return list(numbers)


def extended(versions: Versions, more: Sequence[int]) -> Versions:
    """Append to ``versions``.  Use the result in its place, because it may be another object."""
    added = versions_of(more)
    if isinstance(added, list) and not isinstance(versions, list):
        versions = list(versions)
    versions.extend(added)
    return versions


def versions_bytes(versions: Sequence[int]) -> int:
    """Return the memory that a ``Versions`` takes, in bytes."""
    return len(versions) * (_WIDE_BYTES if isinstance(versions, list) else 8)


def version_bytes(main: int) -> int:
    """Return the memory of one item of ``Versions``, in a store at this revision."""
    return 8 if main < WIDE_REVISION else _WIDE_BYTES
