"""The parts of a member that the services use.

``kvnode.server.member`` implements them.  Some tests use an implementation without consensus, so compiled
modules need protocols for what it replaces.  All calls and callbacks run in the event loop's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from google.protobuf.message import Message

from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import Caller
from kvnode.config.node import NodeConfig
from kvnode.mvcc.watch import WatchHub
from kvnode.server.auth_changes import AuthChanges
from kvnode.server.cluster.clock import ClusterClock
from kvnode.server.cluster.leadership import Leadership
from kvnode.server.cluster.leveling import Leveling
from kvnode.server.cluster.readers import Readers
from kvnode.server.cluster.reconfiguration import Reconfiguration
from kvnode.server.follow.forwarding import Forwarder
from kvnode.server.leases import Leases
from kvnode.server.memory import MemoryBudget
from kvnode.server.stats import MemberStats
from kvnode.server.tokens import Tokens
from kvnode.server.upkeep.disk import Disk
from kvnode.server.upkeep.quotas import Quotas
from kvnode.server.upkeep.snapshots import Snapshots
from kvnode.status import KvError

__all__ = ["MemberPort"]


class NodePort(Protocol):
    """The Raft core."""

    @property
    def leader_id(self) -> int:
        """The leader that this member knows of, or 0."""
        ...

    @property
    def term(self) -> int: ...

    @property
    def commit_index(self) -> int: ...

    @property
    def is_leader(self) -> bool: ...


class ConsensusPort(Protocol):
    """Writes, linearizable reads, and the leader."""

    @property
    def node(self) -> NodePort: ...

    def on_leader_change(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call ``callback`` whenever ``leader_id`` changes; return a function that ends this."""
        ...

    def propose(
        self,
        kind: CommandKind,
        payload: bytes,
        done: Callable[[Any], None],
        caller: Caller | None = None,
    ) -> None:
        """Put a command through the log; never raises.

        ``done`` is called exactly once: with the response when the command was applied here, or with a
        ``KvError``, such as a timeout.  The response's header contains only the revision.  The response to
        plain puts may be a ``Written``.

        The command is refused if ``caller`` (from ``Gate.caller``) has no permission for it when it is
        applied.  It is None if the member itself proposes the command, or if auth is off.
        """
        ...

    async def propose_and_wait(
        self, kind: CommandKind, payload: bytes, caller: Caller | None = None
    ) -> Message:
        """Like ``propose``, for coroutines; raises ``KvError``."""
        ...

    def linearizable(self, done: Callable[[KvError | None], None], *, is_urgent: bool = False) -> None:
        """Call ``done(None)`` once local state contains everything that was committed before this call."""
        ...

    async def confirm_linearizable(self, *, may_be_early: bool = False) -> None:
        """Like ``linearizable``, for coroutines; raises ``KvError``."""
        ...


class StatePort(Protocol):
    """The size and the upkeep of what this member has applied."""

    is_learner: bool
    is_reader: bool
    auth_changes: AuthChanges

    @property
    def db_size_bytes(self) -> int: ...

    @property
    def db_size_in_use_bytes(self) -> int: ...

    @property
    def quota_bytes(self) -> int | None: ...

    async def written(self) -> None:
        """Wait until no batch is open."""
        ...

    async def defragment(self) -> None: ...

    async def hash_state(self) -> int:
        """Return one hash of everything that this member stores."""
        ...

    async def hash_kv(self, revision: int) -> tuple[int, int, int]:
        """Return (hash, compact revision, hashed revision).  Revision 0 means the current one."""
        ...


class MemberPort(Protocol):
    """One member of the cluster."""

    config: NodeConfig
    member_id: int
    cluster_id: int
    stats: MemberStats
    memory: MemoryBudget
    leases: Leases
    #: Only for a cluster that follows, or is about to.
    forwarder: Forwarder
    leveling: Leveling
    clock: ClusterClock
    reconfiguration: Reconfiguration
    readers: Readers
    leadership: Leadership
    snapshots: Snapshots
    disk: Disk
    #: Only for a cluster with quotas.
    quotas: Quotas

    @property
    def consensus(self) -> ConsensusPort: ...

    @property
    def state(self) -> StatePort: ...

    @property
    def is_published(self) -> bool:
        """Whether this member has joined: the cluster knows its name and client URLs."""
        ...

    @property
    def applier(self) -> Applier:
        """The state machine.  An installed snapshot replaces this object, so don't keep it."""
        ...

    @property
    def hub(self) -> WatchHub: ...

    @property
    def tokens(self) -> Tokens: ...
