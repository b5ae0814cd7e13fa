"""Raft's errors, grouped by whether the caller can handle them.

RaftError                    the caller can handle it
  ProposalDroppedError       nothing was added to the log: propose again, later or on another member
  ConfChangeError            the current membership doesn't allow this change
  ConfChangeFormatError      these bytes are not a membership change
  CompactedError             the entry was deleted by a compaction
  UnavailableError           the entry is not in the log yet
  ImpossibleMessageError     no correct member sends this message: drop it
    LostCommitError          the leader lacks entries that this member has committed: don't follow it
RaftInvariantError           one of raft's guarantees is violated: stop this member
"""

from enum import StrEnum

__all__ = [
    "CompactedError",
    "ConfChangeError",
    "ConfChangeFormatError",
    "DropReason",
    "ImpossibleMessageError",
    "LostCommitError",
    "ProposalDroppedError",
    "RaftError",
    "RaftInvariantError",
    "UnavailableError",
]


class RaftError(Exception):
    """The core can't do what was requested.  Its state has not changed."""


class DropReason(StrEnum):
    """Why a proposal never entered the log."""

    NO_LEADER = "no leader"
    TRANSFERRING = "leadership is being transferred"
    LEAVING = "this leader is no longer a voter and steps down"
    TOO_MUCH_UNCOMMITTED = "too many uncommitted bytes"
    CONF_CHANGE_PENDING = "an earlier membership change is not applied yet"


class ProposalDroppedError(RaftError):
    """The proposal never entered the log, so proposing it again is safe."""

    def __init__(self, reason: DropReason, *, leader_id: int) -> None:
        super().__init__(f"proposal dropped: {reason} (leader={leader_id:x})")
        self.reason = reason
        self.leader_id = leader_id


class ConfChangeError(RaftError):
    """The current membership doesn't allow the change."""

    def __init__(self, problem: str, *, member_id: int) -> None:
        super().__init__(f"membership change refused for member {member_id:x}: {problem}")
        self.problem = problem
        self.member_id = member_id


class ConfChangeFormatError(RaftError):
    """The data of a CONF_CHANGE entry can't be read."""

    def __init__(self, data: bytes) -> None:
        super().__init__(f"not a membership change: {data[:32].hex()} ({len(data)} bytes)")
        self.data = data


class CompactedError(RaftError):
    """The entry is compacted; only a snapshot includes its effect."""

    def __init__(self, index: int, *, first_index: int) -> None:
        super().__init__(f"entry {index} is compacted; the log starts at {first_index}")
        self.index = index
        self.first_index = first_index


class UnavailableError(RaftError):
    """The entry is not in the log (yet)."""

    def __init__(self, index: int, *, last_index: int) -> None:
        super().__init__(f"entry {index} is not in the log, which ends at {last_index}")
        self.index = index
        self.last_index = last_index


class ImpossibleMessageError(RaftError):
    """A message violates raft's guarantees, so its sender is faulty or malicious.

    It must not stop the members that work correctly.
    """


class LostCommitError(ImpossibleMessageError):
    """The leader lacks a committed entry, so members that elected it must have lost their data."""

    def __init__(self, index: int, *, leader_id: int) -> None:
        super().__init__(f"entry {index} is committed on this member, but the leader {leader_id:x} lacks it")


class RaftInvariantError(Exception):
    """A state that raft proves to be impossible.  Continuing could lose data."""
