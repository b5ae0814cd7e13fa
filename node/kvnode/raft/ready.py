"""The work that the core gives to the shell: one ``Ready`` per turn, one ``Persist`` at a time.

The *shell* is the code around the Raft core that does the I/O.
"""

from enum import StrEnum
from typing import NamedTuple

from kvnode.raft.events import Event
from kvnode.raft.messages import Message
from kvnode.raft.types import Entry, HardState, Index, MemberId, SnapshotMetadata

__all__ = ["Persist", "ReadState", "Ready", "Role", "SoftState"]


class Role(StrEnum):
    """A member's role in the current term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class SoftState(NamedTuple):
    """The leader and this member's role.  They are not persisted."""

    leader_id: MemberId
    role: Role


class ReadState(NamedTuple):
    """The read with this ``context`` may be served once ``index`` is applied."""

    index: Index  # type: ignore[assignment]  # raft's word; tuple.index is never used
    context: bytes


class Persist(NamedTuple):
    """One write to stable storage.  The shell calls ``RawNode.persisted()`` when it is done.

    The write must be atomic: after a crash, either all or none of it is on disk.
    """

    hard_state: HardState | None
    """None if unchanged."""

    entries: tuple[Entry, ...]
    """Contiguous.  They replace all stored entries from the first one's index on."""

    snapshot: SnapshotMetadata | None
    """The snapshot that replaces the whole log and state; ``entries`` continue after it."""

    messages: tuple[Message, ...]
    """Send them only AFTER this write is synced, because they acknowledge its content (Raft thesis 3.8)."""


class Ready(NamedTuple):
    """The results of one turn."""

    soft_state: SoftState | None
    """None if unchanged since the last Ready."""

    messages: tuple[Message, ...]
    """Send them NOW, before or while ``persist`` is written (Raft thesis 10.2.1), to each member in this
    order."""

    persist: Persist | None
    """None if there is nothing to write, or if the previous Persist is still being written."""

    committed_entries: tuple[Entry, ...]
    """Apply them in order.  They are committed by the cluster and durable on this member."""

    read_states: tuple[ReadState, ...]
    """Confirmed reads."""

    events: tuple[Event, ...]
    """Events for logs and metrics."""
