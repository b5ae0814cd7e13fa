"""The callbacks through which ``Consensus`` notifies the parts of a member that are built on top of it."""

from collections.abc import Callable
from typing import NamedTuple

from kvnode.raft.messages import InstallSnapshot
from kvnode.raft.types import Index
from kvnode.status import KvError
from kvnode.storage.engine import Engine

__all__ = ["ConsensusCallbacks", "StagedState"]


class StagedState(NamedTuple):
    """A received state that is not in use yet."""

    generation: str
    engine: Engine
    #: Loads the state, then calls its argument with the ``Applier`` or an error.  Call it only after the log
    #: refers to this state.
    load: Callable[[Callable[[object], None]], None]


class ConsensusCallbacks(NamedTuple):
    """Functions that are called in the event loop's thread.  ``Member`` fills them in."""

    #: About a heartbeat interval has passed; gets the exact time in seconds.
    tick: Callable[[float], None]
    #: Entries up to an index were applied; gets the index and the size of these entries.
    applied: Callable[[Index, int], None]
    #: The membership, the feature level or the alarms may have changed.
    cluster_changed: Callable[[], None]
    #: This member was removed from the cluster.
    removed: Callable[[], None]
    #: There are compacted revisions to delete.
    compacted: Callable[[], None]
    #: A command needs a higher feature level; gets the level, and a callback for the error or None.
    raise_level: Callable[[int, Callable[[KvError | None], None]], None]
    #: A peer needs a snapshot.
    send_snapshot: Callable[[InstallSnapshot], None]
    #: The state that ``Consensus.offer`` got is in use now.
    snapshot_installed: Callable[[StagedState], None]
