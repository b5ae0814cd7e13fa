"""A member whose Raft core stands still. It applies every write at once, to the real state machine.

Tests of the services use it to check how requests are read and answered. Other tests check that a quorum
agrees on each write. Its clock is the event loop's.
"""

import asyncio
import time
import weakref
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from google.protobuf.message import Message
from kvnode.apply.applier import Applier
from kvnode.apply.commands import CommandKind, encode_as_user, encode_command, encode_lease_ids
from kvnode.apply.genesis import write_genesis
from kvnode.apply.levels import READER_LEVEL, encode_level
from kvnode.apply.membership import (
    MemberAttributes,
    MemberChange,
    MemberRecord,
    encode_member_attributes,
    encode_member_change,
)
from kvnode.auth.caller import Caller
from kvnode.cli.assemble import assemble
from kvnode.cli.flags import read_command_line
from kvnode.config.node import NodeConfig
from kvnode.config.urls import parse_urls
from kvnode.pb.rpc_pb2 import LeaseTimeToLiveResponse
from kvnode.raft.config import RaftConfig
from kvnode.raft.raw_node import RawNode
from kvnode.raft.ready import Role
from kvnode.raft.types import ConfChangeKind, Entry, EntryKind, MemberId, encode_conf_change
from kvnode.server.auth.tokens import make_tokens
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.proposals import Proposals
from kvnode.server.core.replica import Replica
from kvnode.server.core.state import State
from kvnode.server.errors import BadLeaderTransfereeError
from kvnode.server.follow.relay import Relay
from kvnode.server.memory.client_budget import MemoryBudget
from kvnode.server.stats import MemberStats
from kvnode.status import KvError
from kvnode.storage.engine import Engine
from kvnode.storage.log_store import LogStore
from kvnode.storage.seal import FIRST_REVISION, seal_record
from kvtest.members import shifted
from kvtest.members.memory_engine import MemoryEngine

__all__ = ["CLUSTER_ID", "MEMBER_ID", "LocalMember", "local_config"]

CLUSTER_ID = 0xC1
MEMBER_ID = 0xA1
PEER_URL = "http://127.0.0.1:2380"
CLIENT_URL = "http://127.0.0.1:2379"


def local_config(**changes: Any) -> NodeConfig:
    """A configuration that needs no network. ``changes`` replace some of its fields."""
    defaults = assemble(read_command_line((), {}))
    fields: dict[str, Any] = {
        "name": "m1",
        "data_dir": Path("/nonexistent"),
        "listen_peer_urls": parse_urls(PEER_URL),
        "listen_client_urls": parse_urls(CLIENT_URL),
        "initial_advertise_peer_urls": (PEER_URL,),
        "advertise_client_urls": (CLIENT_URL,),
        "initial_cluster": {"m1": (PEER_URL,)},
    }
    return replace(defaults, **(fields | changes))


class LocalMember:
    """Has the real ``State`` and ``Consensus`` of a ``Member``. Tests may change its fields."""

    def __init__(self, config: NodeConfig | None = None, engine: Engine | None = None) -> None:
        self.config = config if config is not None else local_config()
        self.member_id = MEMBER_ID
        self.cluster_id = CLUSTER_ID
        self.is_published = True
        self.stats = MemberStats()
        self.memory = MemoryBudget(self.config.memory_limit_bytes)
        self.leases: Any = SimpleNamespace(renew=self._renew_lease, time_to_live=self._lease_time_to_live)
        self.reconfiguration: Any = SimpleNamespace(
            add=self._add_member,
            add_reader=self._add_reader,
            remove=self._remove_member,
            update=self._update_member,
            promote=self._promote_member,
        )
        self.readers: Any = SimpleNamespace(problem="", lag_s=0.0, missing_entries=dict)
        self.self_check: Any = SimpleNamespace(can_serve=True, problem="")
        self.departure: Any = SimpleNamespace(refusal=lambda **_: "", is_aside=False)
        self.step_aside: Any = SimpleNamespace(problems=dict, others_serve=lambda: None)
        self.leadership: Any = SimpleNamespace(move_to=self._move_leader)
        self.snapshots: Any = SimpleNamespace(stream=self._snapshot_stream)
        self.clock: Any = SimpleNamespace(now_ms=lambda: int(time.time() * 1000))
        self.token_sharing: Any = SimpleNamespace(after_fetch=lambda done: done(None))
        self.catching_up: Any = SimpleNamespace(wait_for_others=lambda: asyncio.sleep(0))
        self.leveling: Any = SimpleNamespace(obstacle=self._level_obstacle)
        self.disk: Any = SimpleNamespace(stalled_s=0.0)
        #: While set, `propose` and `linearizable` fail with this error.
        self.failure: KvError | None = None
        #: While True, linearizable reads wait for ``release``.
        self.holds_reads = False
        self._held: list[Callable[[], None]] = []
        self._engine = engine if engine is not None else MemoryEngine()
        record = MemberRecord(MemberId(MEMBER_ID), "m1", (PEER_URL,), (CLIENT_URL,), False)
        genesis = write_genesis(self._engine, CLUSTER_ID, [record])
        batch, first = self._engine.batch(), shifted.up(FIRST_REVISION)
        batch.put(*seal_record(first, genesis.index, genesis.term, first, 0))
        self._engine.write(batch)
        self.applied_index = genesis.index
        applier = Applier(self._engine, is_local=lambda request_id: True, member_id=MEMBER_ID)
        applier.lessor.promote(0.0, 0.0)
        self._loop = asyncio.get_running_loop()
        self.proposals = 0
        #: Seconds added to the loop's clock, to let tokens expire.
        self.elapsed_s = 0.0
        self.tokens = make_tokens(self.config, lambda: self._loop.time() + self.elapsed_s, 2**23)
        log = LogStore.create(MemoryEngine(), genesis, state_generation="1")
        raft = RaftConfig(
            member_id=MEMBER_ID, random_ticks=max, applied_index=genesis.index, conf_state=genesis.conf_state
        )
        replica = Replica(RawNode(raft, log), log, applier)
        self.state = State(self.config, MEMBER_ID, replica, self.tokens, self.stats, self.memory)
        self.hub = self.state.hub
        self.forwarder: Any = SimpleNamespace(relay=Relay(self.state), is_idle=True)
        self.consensus = Consensus(self.config, replica, self.state, Proposals(1, timeout_s=1), self.stats)
        self.consensus.log_thread.close()
        weakref.finalize(self, self.state.thread._jobs.put, None)
        # Writes never reach the core, and reads are confirmed here in place of its turn.
        self.consensus.divert = lambda *write: self.propose(*write[:4]) or True
        self.consensus._loop = SimpleNamespace(
            time=self._loop.time, create_future=self._loop.create_future, call_soon=self._confirm_reads
        )
        self.consensus._is_running = True
        self._raft = replica.node._state
        self.term = self._raft.term = 2
        self.set_leader(MEMBER_ID)

    @property
    def applier(self) -> Applier:
        return self.state.applier

    # Writes and reads.

    def propose(
        self, kind: CommandKind, payload: bytes, done: Callable[[Any], None], caller: Caller | None = None
    ) -> None:
        self.proposals += 1
        if caller is not None:
            kind, payload = CommandKind.AS_USER, encode_as_user(caller, kind, payload)
        if self.failure is not None:
            done(self.failure)
        else:
            done(self.apply(EntryKind.NORMAL, encode_command(kind, 1, payload)))

    def _confirm_reads(self, turn: object) -> None:
        reads = self.consensus.reads
        arrived, reads._arrived, self.consensus._is_scheduled = reads._arrived, [], False
        for _, done in arrived:
            self.linearizable(done, is_urgent=reads._urgent.pop(done, None) is not None)

    def linearizable(self, done: Callable[[KvError | None], None], *, is_urgent: bool) -> None:
        if self.holds_reads:
            self._held.append(lambda: done(self.failure))
        else:
            done(self.failure)

    def release(self) -> None:
        """Let the waiting reads continue."""
        self.holds_reads = False
        held, self._held = self._held, []
        for go in held:
            go()

    async def propose_and_wait(
        self, kind: CommandKind, payload: bytes, caller: Caller | None = None
    ) -> Message:
        return await self.consensus.propose_and_wait(kind, payload, caller)

    def apply(self, kind: EntryKind, data: bytes) -> Any:
        """Apply one entry and return its answer."""
        self.applied_index += 1
        batch = self.applier.apply([Entry(self.term, self.applied_index, kind, data)])
        self._raft.log.commit_index = self.applied_index
        for _ in self.state.applied(batch):
            pass
        store = self.applier.store
        while store.compact_step(1000) and not store.compactor.held:
            pass
        return batch.results[0][1]

    # Membership.

    async def _add_member(self, peer_urls: Sequence[str], is_learner: bool) -> MemberRecord:
        member_id = MemberId(MEMBER_ID + len(self.applier.membership.members))
        kind = ConfChangeKind.ADD_LEARNER if is_learner else ConfChangeKind.ADD_VOTER
        self._change(MemberChange(1, kind, member_id, tuple(peer_urls)))
        return self.applier.membership.members[member_id]

    async def _add_reader(self, peer_urls: Sequence[str], *, skip_delay: bool = False) -> MemberRecord:
        members = self.applier.membership.members
        await self.propose_and_wait(CommandKind.FEATURE_LEVEL, encode_level(READER_LEVEL, members))
        member_id = MemberId(MEMBER_ID + len(members))
        self._change(MemberChange(1, ConfChangeKind.ADD_LEARNER, member_id, tuple(peer_urls), is_reader=True))
        return members[member_id]

    async def _level_obstacle(self, level: int) -> str:
        return "this member has no leader that stamps"

    async def _remove_member(self, member_id: int) -> None:
        self._change(MemberChange(1, ConfChangeKind.REMOVE, MemberId(member_id)))

    async def _update_member(self, member_id: int, peer_urls: Sequence[str]) -> None:
        attributes = MemberAttributes(MemberId(member_id), peer_urls=tuple(peer_urls))
        await self.propose_and_wait(CommandKind.MEMBER_ATTRIBUTES, encode_member_attributes(attributes))

    async def _promote_member(self, member_id: int) -> None:
        self._change(MemberChange(1, ConfChangeKind.ADD_VOTER, MemberId(member_id), is_promotion=True))

    async def _move_leader(self, target_id: int) -> None:
        target = self.applier.membership.get(target_id)
        if target is None or target.is_learner:
            raise BadLeaderTransfereeError
        self.set_leader(target_id)

    def set_leader(self, leader_id: int) -> None:
        """Change the known leader. 0 means that there is none."""
        self._raft.leader_id = leader_id
        self._raft.role = Role.LEADER if leader_id == MEMBER_ID else Role.FOLLOWER
        for callback in list(self.consensus._leader_callbacks):
            callback()

    def _change(self, change: MemberChange) -> None:
        refused = self.applier.membership.check(change)
        if refused is not None:
            raise refused
        result = self.apply(EntryKind.CONF_CHANGE, encode_conf_change(encode_member_change(change)))
        if isinstance(result, KvError):
            raise result

    # Leases.

    def _renew_lease(self, lease_id: int, done: Callable[[int | KvError], object]) -> None:
        self._loop.call_soon(lambda: done(self.applier.lessor.renew(lease_id, self._loop.time())))

    async def _lease_time_to_live(self, lease_id: int, keys: bool) -> LeaseTimeToLiveResponse:
        life = self.applier.lessor.time_to_live(lease_id, self._loop.time())
        if life is None:
            return LeaseTimeToLiveResponse(ID=lease_id, TTL=-1)
        return LeaseTimeToLiveResponse(
            ID=lease_id,
            TTL=life.remaining_s,
            grantedTTL=life.granted_ttl_s,
            keys=life.keys if keys else (),
        )

    def expire_leases(self, now_s: float) -> None:
        """Revoke leases that have expired by ``now_s``, as the leader would."""
        expired = self.applier.lessor.expired(now_s, 1000)
        if expired:
            self.propose(CommandKind.LEASE_REVOKE_MANY, encode_lease_ids(expired), lambda result: None)

    # Maintenance.

    async def _snapshot_stream(self, as_etcd: bool) -> AsyncIterator[tuple[bytes, int]]:
        blob = bytes(range(256)) * 6
        for start in range(0, len(blob), 512):
            yield blob[start : start + 512], len(blob) - start - 512
