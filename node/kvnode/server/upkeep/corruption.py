"""Checks whether the members have the same data, by comparing hashes.

Members that apply the same log have the same revisions.  If they don't, a disk, memory or this program has
failed.  Hashes at one revision are comparable only between members that are compacted to the same revision;
other answers are ignored.

Hashing all data means reading all data.  The rolling hash (``mvcc.rolling``) is updated with every change, so
comparing it costs almost nothing; it shows whether members have applied the same changes.

If a majority agrees, the CORRUPT alarm names the member that differs, and that member ends.  Without a
majority nobody knows which member is wrong, and the cluster refuses all changes, as in etcd.
"""

import asyncio
import logging
import struct
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from functools import partial
from typing import NamedTuple

from kvnode.apply.commands import CommandKind
from kvnode.auth.caller import MEMBER
from kvnode.config.node import NodeConfig
from kvnode.mvcc.compaction import NEVER_COMPACTED
from kvnode.mvcc.rolling import Checkpoint
from kvnode.pb.rpc_pb2 import AlarmRequest, AlarmType
from kvnode.raft.quorum import majority
from kvnode.raft.types import Index
from kvnode.server.core.calls import Calls
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.state import State
from kvnode.server.errors import ExitCode, StartError
from kvnode.server.jobs import Job
from kvnode.server.ports import PeerTransport
from kvnode.status import KvError, StatusCode
from kvnode.storage.seal import FIRST_REVISION

__all__ = ["CorruptionChecks", "suspects"]

#: Request: revision.  Answer: hash, compact revision.
_REQUEST = struct.Struct(">q")
_ANSWER = struct.Struct(">Qq")

#: How long a member may take to hash its data.
ANSWER_S = 30.0
#: Shorter at start, because the other members may be starting as well.
INITIAL_ANSWER_S = 2.0
#: Pause before asking again if a member can't be reached or has not applied the revision yet.
RETRY_S = 0.1
RETRIES = 20

log = logging.getLogger(__name__)


class HashAnswer(NamedTuple):
    """One member's hash of its data up to a revision."""

    hash: int
    #: For a rolling hash: the revision at which it began.
    compact_revision: int


class HashUnknownError(KvError):
    """This member has no rolling hash for that index, or no longer has it."""

    code = StatusCode.NOT_FOUND
    text = "no hash of that index"


def suspects(
    answers: Mapping[int, HashAnswer], own_id: int, voters: Collection[int], readers: Collection[int] = ()
) -> list[int]:
    """Return the members whose data differs from what most voters have; ``[0]`` if no majority agrees.

    Learners are compared, too, but they don't count for the majority: a learner may have copied damaged data.

    Args:
        answers: By member; only those with the same compact revision as ``own_id`` are compared.
        own_id: This member, which is among them.
        voters: All voters of the cluster, whether or not they answered.
        readers: Read replicas.  If only they differ and there is no majority, a later check decides:
            a reader must not stop the cluster's writes.
    """
    compact_revision = answers[own_id].compact_revision
    hashes = {member: a.hash for member, a in answers.items() if a.compact_revision == compact_revision}
    if len(set(hashes.values())) == 1:
        return []
    votes = Counter(found for member, found in hashes.items() if member in voters)
    for majority_hash, count in votes.items():
        if count >= majority(len(voters)):
            return sorted(member for member, found in hashes.items() if found != majority_hash)
    others = {found for member, found in hashes.items() if member == own_id or member not in readers}
    return [0] if len(others) > 1 else []


class CorruptionChecks:
    """Compares the members' hashes, at a start and periodically as leader, and answers their requests."""

    def __init__(
        self,
        config: NodeConfig,
        consensus: Consensus,
        state: State,
        transport: PeerTransport,
        calls: Calls,
    ) -> None:
        self._config = config
        self._consensus = consensus
        self._state = state
        self._transport = transport
        self._own_id = consensus.node.member_id
        calls.serve("hash_kv", self._answer, needs_leader=False)
        calls.serve("rolling_hash", self._answer_rolling, needs_leader=False)
        #: The compact revision at which all members were last compared.
        self._compared_revision = NEVER_COMPACTED
        #: The index whose rolling hashes are compared next, once all members have applied it.
        self._next_index: Index = 0
        self._compared_index: Index = 0

    def jobs(self) -> Iterator[tuple[str, Job]]:
        """Return the checks that are switched on, as background jobs with their names."""
        config = self._config
        has_compact_check = config.feature_gates["CompactHashCheck"]
        for name, check, interval_s in (
            ("the comparison of all data", self._check_now, config.corrupt_check_time_s),
            ("the comparison of rolling hashes", self._check_rolling, config.rolling_hash_check_time_s),
            (
                "the comparison of compacted data",
                self._check_compacted,
                config.compact_hash_check_time_s if has_compact_check else 0.0,
            ),
        ):
            if interval_s > 0:
                yield name, partial(self._check_periodically, check, interval_s)

    async def _check_periodically(self, check: Callable[[], Awaitable[None]], interval_s: float) -> None:
        while True:
            await asyncio.sleep(interval_s)
            if not self._consensus.node.is_leader:
                continue
            try:
                await check()
            except KvError as error:
                log.warning("corruption check failed: %s", error)

    async def check_before_serving(self) -> None:
        """Compare this member's current data with the data of the members that answer soon.

        Raises:
            StartError: The data differs from the majority's, or nobody knows which data is right.
        """
        revision = self._state.applier.store.current_revision
        if revision == FIRST_REVISION:
            return
        # Retry, because the connections to the others may not be open yet.
        answers = await self._hashes(revision, INITIAL_ANSWER_S, asks_readers=False)
        voters = self._state.applier.membership.conf_state.voters
        # Another member's damage must not stop this one.
        if {0, self._own_id}.intersection(suspects(answers, self._own_id, voters)):
            raise StartError(
                f"this member's data at revision {revision} differs from the other members' data",
                exit_code=ExitCode.DAMAGED,
            )
        log.info("initial corruption check passed with %d other members", len(answers) - 1)

    async def _check_now(self) -> None:
        """As leader: compare all members at the current revision."""
        await self._check(self._state.applier.store.current_revision)

    async def _check_compacted(self) -> None:
        """As leader: compare all members at the compact revision, until all have answered, as in etcd."""
        revision = self._state.applier.store.compact_revision
        if revision > max(self._compared_revision, 0):
            answers = await self._check(revision)
            own = answers[self._own_id]
            compared = {
                other for other, answer in answers.items() if answer.compact_revision == own.compact_revision
            }
            # Don't require the readers' answers: while one is down, the other members would hash again and
            # again.
            if compared.issuperset(self._others(asks_readers=False)):
                self._compared_revision = revision

    async def _check_rolling(self) -> None:
        """As leader: compare the rolling hashes at the index that was the newest at the previous check."""
        rolling = self._state.applier.store.rolling
        index = self._next_index
        own = rolling.at(self._next_index)
        self._next_index = rolling.checkpoints[-1].index if rolling.checkpoints else 0
        if own is None or index == self._compared_index:
            return  # that hash was dropped, or nothing new was applied
        self._compared_index = index
        others = self._others(asks_readers=True)
        answers = await self._gather(_rolling_answer(own), others, "rolling_hash", index, INITIAL_ANSWER_S, 0)
        await self._raise_alarms(answers, f"index {index}")

    async def _answer_rolling(self, payload: bytes) -> bytes:
        """Answer another member's request for a rolling hash.

        Raises:
            HashUnknownError: This member does not have it.
        """
        checkpoint = self._state.applier.store.rolling.at(*_REQUEST.unpack(payload))
        if checkpoint is None:
            raise HashUnknownError
        return _ANSWER.pack(*_rolling_answer(checkpoint))

    async def _answer(self, payload: bytes) -> bytes:
        """Answer another member's request for a hash."""
        kv_hash, compact_revision, _ = await self._state.hash_kv(*_REQUEST.unpack(payload))
        return _ANSWER.pack(kv_hash, compact_revision)

    async def _check(self, revision: int) -> dict[int, HashAnswer]:
        answers = await self._hashes(revision, ANSWER_S, asks_readers=True)
        await self._raise_alarms(answers, f"revision {revision}")
        return answers

    async def _raise_alarms(self, answers: Mapping[int, HashAnswer], where: str) -> None:
        membership = self._state.applier.membership
        readers = [reader.id for reader in membership.readers]
        # A member that was removed meanwhile may have been a reader.
        answers = {
            other: answer
            for other, answer in answers.items()
            if other == self._own_id or membership.get(other)
        }
        found = suspects(answers, self._own_id, membership.conf_state.voters, readers)
        for suspect in found:
            if (suspect, AlarmType.CORRUPT) in self._state.applier.alarms.raised():
                continue
            log.error("members differ at %s: raising the CORRUPT alarm for %x", where, suspect)
            alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=suspect, alarm=AlarmType.CORRUPT)
            await self._consensus.propose_and_wait(CommandKind.ALARM, alarm.SerializeToString(), MEMBER)
        if not found:
            log.debug("%d members agree at %s", len(answers), where)

    async def _hashes(self, revision: int, timeout_s: float, *, asks_readers: bool) -> dict[int, HashAnswer]:
        kv_hash, compact_revision, _ = await self._state.hash_kv(revision)
        own = HashAnswer(kv_hash, compact_revision)
        others = self._others(asks_readers=asks_readers)
        return await self._gather(own, others, "hash_kv", revision, timeout_s, RETRIES)

    def _others(self, *, asks_readers: bool) -> list[int]:
        members = self._state.applier.membership.members.values()
        return [
            member.id
            for member in members
            if member.id != self._own_id and (asks_readers or not member.is_reader)
        ]

    async def _gather(
        self, own: HashAnswer, others: list[int], method: str, position: int, timeout_s: float, retries: int
    ) -> dict[int, HashAnswer]:
        """Return this member's hash at a revision or index, and those of the members that answered."""
        payload = _REQUEST.pack(position)
        answers = await asyncio.gather(
            *(self._ask(other, method, payload, timeout_s, retries) for other in others)
        )
        found = {other: answer for other, answer in zip(others, answers, strict=True) if answer is not None}
        return {self._own_id: own, **found}

    async def _ask(
        self, member_id: int, method: str, payload: bytes, timeout_s: float, retries: int
    ) -> HashAnswer | None:
        last_error: KvError | None = None
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + timeout_s
        for attempt in range(retries + 1):
            if attempt:
                await asyncio.sleep(RETRY_S)
            try:
                body = await self._transport.call(member_id, method, payload, timeout_s)
                return HashAnswer(*_ANSWER.unpack(body))
            except KvError as error:
                last_error = error
            if now_s() >= deadline_s and self._state.applier.membership.is_reader(member_id):
                break  # a frozen reader would hold up the comparison of the voters for ten minutes
        log.info("cannot get the hash of member %x: %s", member_id, last_error)
        return None


def _rolling_answer(checkpoint: Checkpoint) -> HashAnswer:
    # The revisions must be equal, too, so they are part of the compared number.
    return HashAnswer(checkpoint.hash << 32 | checkpoint.revision & 0xFFFFFFFF, checkpoint.since_revision)
