"""Takes a started member into service: it becomes ready once the cluster knows its name and client URLs."""

import asyncio
import logging
from contextlib import suppress
from typing import Final

from kvnode.apply.commands import CommandKind
from kvnode.apply.membership import MemberAttributes, encode_member_attributes
from kvnode.config.node import NodeConfig
from kvnode.config.settings import NEEDS_PASSWORD
from kvnode.raft.storage import GENESIS_INDEX
from kvnode.server.cluster.leveling import LevelRaiser
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.errors import ExitCode, LostWritesError, StartError
from kvnode.server.polling import wait_for_event, wait_until
from kvnode.server.upkeep.corruption import CorruptionChecks
from kvnode.status import KvError

__all__ = ["Joining"]

RETRY_S = 0.5
_HISTORY_CALL: Final = "history_id"

log = logging.getLogger(__name__)


def _is_newly_restored(state: State) -> bool:
    """Whether the store has members, but none of them has ever served a client."""
    members = state.applier.membership.sorted()
    return bool(members) and not any(member.client_urls for member in members)


class Joining:
    """Publishes the name and client URLs of one member."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        corruption: CorruptionChecks,
        leveling: LevelRaiser,
        calls: Calls,
    ) -> None:
        if config.relies_on_users and not state.applier.auth.is_enabled and _is_newly_restored(state):
            raise StartError(NEEDS_PASSWORD, exit_code=ExitCode.CONFIG)
        self._config = config
        self._consensus = consensus
        self._state = state
        self._corruption = corruption
        self._leveling = leveling
        self._calls = calls
        calls.serve(_HISTORY_CALL, self._answer_history)
        self._changed = asyncio.Event()
        self._done = asyncio.Event()

    @property
    def is_done(self) -> bool:
        """Whether the cluster has learned this member's name and client URLs since it started."""
        return self._done.is_set()

    async def wait(self) -> None:
        """Wait until this member has joined, knows a leader, and has published its name and client URLs."""
        await self._done.wait()

    def membership_changed(self) -> None:
        """Let ``publish`` look at the membership again."""
        self._changed.set()

    def _history_id(self) -> int:
        return self._state.applier.history.lineage(0).id

    async def _answer_history(self, payload: bytes) -> bytes:
        await self._consensus.confirm_linearizable()
        return b"%d" % self._history_id()

    async def _catch_up(self) -> None:
        """Apply all that is committed.  Raise ``LostWritesError`` if the cluster has begun anew meanwhile.

        Raft can't notice that if both logs have the same terms, but each has a random history ID.
        """
        own_id = leaders_id = self._history_id()
        if own_id and not self._consensus.node.is_leader:
            with suppress(KvError):  # also from a release without this call
                answer = await self._calls.ask_leader(
                    _HISTORY_CALL, b"", should_retry=lambda _: False, retries_on_leader_change=True
                )
                leaders_id = int(answer)
        await self._consensus.confirm_linearizable()
        # If the leader's history had followed this member's, this member would be in it by now.
        if leaders_id not in (0, own_id) and self._history_id() == own_id:
            raise LostWritesError(f"its history is {own_id:x}, but the leader's is {leaders_id:x}")

    async def _require_password(self) -> None:
        if self._config.root_password:
            # Imported only now, because bcrypt would delay every start.
            from kvnode.server.cluster.root_password import require_root_password

            await require_root_password(self._config, self._consensus, self._state)

    async def publish(self) -> None:
        """Publish this member's name and client URLs, once it is in the membership, and mark it ready.

        On the way, this raises a new cluster's feature level.  If configured, it also runs the initial
        corruption check and ``require_root_password``.
        """
        config = self._config
        consensus = self._consensus
        if config.feature_gates["InitialCorruptCheck"]:
            await self._corruption.check_before_serving()
        unsubscribe = consensus.on_leader_change(self._changed.set)
        while True:
            record = self._state.applier.membership.get(consensus.node.member_id)
            if record is not None and consensus.node.leader_id:
                # After a crash, a published member without entries would look as if it had lost its disk.
                if not await wait_until(lambda: consensus.replica.log.last_index() > GENESIS_INDEX, RETRY_S):
                    continue
                try:
                    if record.name == config.name and record.client_urls == config.advertise_client_urls:
                        # Clients are served from now on.  After a restart, the state may still lack writes
                        # that this member has acknowledged, so catch up first.
                        await self._catch_up()
                        await self._require_password()
                        unsubscribe()
                        self._done.set()
                        return
                    await self._leveling.raise_in_new_cluster()
                    attributes = MemberAttributes(
                        consensus.node.member_id, name=config.name, client_urls=config.advertise_client_urls
                    )
                    await consensus.propose_and_wait(
                        CommandKind.MEMBER_ATTRIBUTES, encode_member_attributes(attributes)
                    )
                    continue
                except KvError as error:
                    log.warning("could not join the cluster yet: %s", error)
            self._changed.clear()
            await wait_for_event(self._changed, RETRY_S)
