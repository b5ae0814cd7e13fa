"""The settings of a raft member."""

from collections.abc import Callable
from dataclasses import dataclass

from kvnode.raft.types import ConfState, Index, MemberId

__all__ = ["RaftConfig"]

_KIB = 1024
_MIB = 1024 * _KIB


def _unknown_timeout(member_id: MemberId) -> float | None:
    return None


def _nobody(member_id: MemberId) -> bool:
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """The member's ID, timeouts in ticks, and limits."""

    member_id: MemberId
    """This member's ID; never 0, which means "no member"."""

    random_ticks: Callable[[int, int], int]
    """``random_ticks(lo, hi)`` returns a number with lo <= n <= hi, like ``random.Random.randint``.

    The core has no random generator of its own, so that a run can be replayed exactly from a seed."""

    election_timeout_ticks: int = 10
    """A follower campaigns when it has heard from no leader for a random time between this and twice this."""

    peer_timeout_ticks: Callable[[MemberId], float | None] = _unknown_timeout
    """Returns another member's election timeout in this member's ticks; None if it is unknown, or if that
    member isn't connected.  Members with a much shorter timeout are preferred as leaders (``election``)."""

    takes_sync_notices: Callable[[MemberId], bool] = _nobody
    """Returns whether another member may be sent a ``SyncNotice``, which older versions don't know."""

    heartbeat_interval_ticks: int = 1
    """The interval between a leader's heartbeats; below election_timeout_ticks, and usually a tenth of it."""

    pre_vote: bool = True
    """Before an election, ask whether it could be won, without raising the term (Raft thesis 9.6)."""

    check_quorum: bool = True
    """A leader steps down if it hears from no quorum for an election timeout.  A member ignores vote
    requests if it has heard from its leader within the timeout (Raft thesis 4.2.3 and 6.2)."""

    max_size_per_message_bytes: int = _MIB
    """Maximum size of the entry data in an AppendEntries.  A single larger entry is still sent."""

    max_inflight_messages: int = 256
    """Maximum number of unanswered AppendEntries to one member."""

    max_inflight_bytes: int = 64 * _MIB
    """Maximum size of the entry data in unanswered AppendEntries to one member; at least
    max_size_per_message_bytes."""

    max_uncommitted_bytes: int = 256 * _MIB
    """A leader refuses proposals that would raise its uncommitted entry data, which stays in memory, above
    this size.  A single larger proposal is accepted if there is no uncommitted data."""

    max_committed_bytes_per_ready: int = 8 * _MIB
    """Maximum size of the committed entry data in one Ready.

    It limits how long one Ready takes to handle when a long log is replayed.
    """

    applied_index: Index | None = None
    """The last entry that a restarted member's state machine has applied.  None means the entry before the
    start of its log."""

    conf_state: ConfState | None = None
    """The membership at applied_index.  The default is the one that the storage returns."""

    def __post_init__(self) -> None:
        positive = {
            "member_id": self.member_id,
            "heartbeat_interval_ticks": self.heartbeat_interval_ticks,
            "max_size_per_message_bytes": self.max_size_per_message_bytes,
            "max_inflight_messages": self.max_inflight_messages,
            "max_uncommitted_bytes": self.max_uncommitted_bytes,
            "max_committed_bytes_per_ready": self.max_committed_bytes_per_ready,
        }
        for name, value in positive.items():
            if value <= 0:
                raise ValueError(f"{name} must be positive, is {value}")
        _check_at_least(
            "election_timeout_ticks", self.election_timeout_ticks,
            "heartbeat_interval_ticks", self.heartbeat_interval_ticks + 1,
        )  # fmt: skip
        _check_at_least(
            "max_inflight_bytes", self.max_inflight_bytes,
            "max_size_per_message_bytes", self.max_size_per_message_bytes,
        )  # fmt: skip


def _check_at_least(name: str, value: int, bound_name: str, bound: int) -> None:
    if value < bound:
        raise ValueError(f"{name} is {value}, must be at least {bound} because of {bound_name}")
