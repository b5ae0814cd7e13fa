"""The values that raft stores and sends: entries, durable state, membership.

All are ``NamedTuple``, because they are created and read on the hot path, and a tuple takes a third of the
time of a frozen dataclass.  They have no behaviour except their text and byte forms.
"""

import struct
from enum import IntEnum
from typing import NamedTuple, NewType, TypeAlias

from kvnode.raft.errors import ConfChangeFormatError

__all__ = [
    "MAX_INDEX",
    "NO_MEMBER",
    "ConfChange",
    "ConfChangeKind",
    "ConfState",
    "Entry",
    "EntryKind",
    "HardState",
    "Index",
    "MemberId",
    "SnapshotMetadata",
    "Term",
    "decode_conf_change",
    "encode_conf_change",
]

MemberId = NewType("MemberId", int)
Term: TypeAlias = int
Index: TypeAlias = int

#: Means "no member", for example if no vote was cast or no leader is known.
NO_MEMBER = MemberId(0)


#: No log gets this long.  Snapshots with a higher index are refused, because later indexes might not fit into
#: 64 bits.
MAX_INDEX: Index = 1 << 62


class EntryKind(IntEnum):
    """The type of an entry's data."""

    NORMAL = 0
    CONF_CHANGE = 1


class Entry(NamedTuple):
    """A log entry.  ``(term, index)`` identifies it uniquely (Raft paper 5.3, log matching).

    A NORMAL entry with empty ``data`` is the one that a leader writes at the start of its term.
    """

    term: Term
    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    kind: EntryKind
    data: bytes


class HardState(NamedTuple):
    """State that must be durable before a member sends messages that depend on it (Raft paper figure 2).

    ``commit`` is stored mainly for a faster restart: a member that lost it gets it again from the leader.
    Only the commit of a membership change must be durable (see ``Log.conf_barrier``).
    """

    term: Term = 0
    vote: MemberId = NO_MEMBER
    commit: Index = 0


class ConfState(NamedTuple):
    """The membership.  Each tuple is sorted and has no duplicates."""

    voters: tuple[MemberId, ...] = ()
    learners: tuple[MemberId, ...] = ()


class ConfChangeKind(IntEnum):
    """The type of a membership change."""

    ADD_VOTER = 0
    """Adds a voter, or promotes a learner to one."""
    ADD_LEARNER = 1
    """Adds a learner, or demotes a voter to one."""
    REMOVE = 2


class ConfChange(NamedTuple):
    """A change of one member.  ``context`` is set by the proposer, and raft doesn't use it."""

    kind: ConfChangeKind
    member_id: MemberId
    context: bytes = b""


class SnapshotMetadata(NamedTuple):
    """The last entry that a snapshot includes, and the membership at that entry."""

    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    term: Term
    conf_state: ConfState


_CONF_CHANGE = struct.Struct(">BQ")


def encode_conf_change(change: ConfChange) -> bytes:
    """Return the data of a CONF_CHANGE entry: kind u8, member id u64 big-endian, then the context."""
    return _CONF_CHANGE.pack(change.kind, change.member_id) + change.context


def decode_conf_change(data: bytes) -> ConfChange:
    """Return the change that ``encode_conf_change`` wrote.

    Raises:
        ConfChangeFormatError: ``data`` is too short or names an unknown kind.
    """
    if len(data) < _CONF_CHANGE.size:
        raise ConfChangeFormatError(data)
    kind, member_id = _CONF_CHANGE.unpack_from(data)
    try:
        return ConfChange(ConfChangeKind(kind), MemberId(member_id), data[_CONF_CHANGE.size :])
    except ValueError as error:
        raise ConfChangeFormatError(data) from error
