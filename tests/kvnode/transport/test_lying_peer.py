"""A member of the cluster sends invalid messages. The others must continue."""

import random
from collections import Counter
from collections.abc import Callable

from kvnode.raft.config import RaftConfig
from kvnode.raft.errors import (
    ConfChangeError,
    ConfChangeFormatError,
    ImpossibleMessageError,
    ProposalDroppedError,
)
from kvnode.raft.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    HeartbeatResponse,
    Message,
    Propose,
    ProposeConfChange,
    ReadIndexRequest,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
    SyncNotice,
    TimeoutNow,
    TransferLeader,
)
from kvnode.raft.raw_node import RawNode
from kvnode.raft.storage import genesis
from kvnode.raft.types import (
    ConfChange,
    ConfChangeKind,
    Entry,
    EntryKind,
    MemberId,
    decode_conf_change,
    encode_conf_change,
)
from kvnode.transport.codec import MessageError, decode_message, encode_message
from kvtest.members.memory_log import MemoryLogStorage

HONEST, LIAR, THIRD = MemberId(1), MemberId(2), MemberId(3)
MAX = (1 << 64) - 1


class Honest:
    """The member that receives the invalid messages."""

    def __init__(self, chance: random.Random) -> None:
        self._disk = MemoryLogStorage(genesis([HONEST, LIAR, THIRD]))
        self.node = RawNode(RaftConfig(member_id=HONEST, random_ticks=chance.randint), self._disk)

    def turn(self) -> None:
        """Do the work of a member. All numbers must fit into its log."""
        node = self.node
        while node.has_ready():
            ready = node.ready()
            for message in ready.messages:
                encode_message(message)
            if ready.persist is not None:
                hard_state, entries = ready.persist.hard_state, ready.persist.entries
                numbers = [*(hard_state or ()), *(number for entry in entries for number in entry[:2])]
                assert all(0 <= number < MAX for number in numbers), numbers
                self._disk.save(hard_state, entries, ready.persist.snapshot)
                for message in ready.persist.messages:
                    encode_message(message)
                node.persisted()
            for entry in ready.committed_entries:
                if entry.kind is EntryKind.CONF_CHANGE:
                    try:
                        node.apply_conf_change(decode_conf_change(entry.data))
                    except (ConfChangeError, ConfChangeFormatError):
                        pass  # refused by the state machine
                node.applied(entry.index)


class Liar:
    """Creates messages of every kind with values around the valid ones."""

    def __init__(self, chance: random.Random, node: RawNode) -> None:
        self._chance = chance
        self._node = node
        self._kinds: list[Callable[[int], Message]] = [
            self._append,
            lambda t: AppendEntriesResponse(
                LIAR, HONEST, t, self._index(), self._flag(), self._index(), self._term()
            ),
            lambda t: Heartbeat(LIAR, HONEST, t, self._index(), self._context()),
            lambda t: HeartbeatResponse(LIAR, HONEST, t, self._context(), self._flag()),
            lambda t: RequestVote(LIAR, HONEST, t, self._index(), self._term(), self._flag(), self._flag()),
            lambda t: RequestVoteResponse(LIAR, HONEST, t, self._flag(), self._flag()),
            lambda t: SyncNotice(LIAR, HONEST, t, self._index()),
            lambda t: TimeoutNow(LIAR, HONEST, t),
            lambda t: Propose(LIAR, HONEST, t, (b"", b"x")),
            lambda t: ProposeConfChange(LIAR, HONEST, t, self._change()),
            lambda t: ReadIndexRequest(LIAR, HONEST, t, self._context()),
            lambda t: ReadIndexResponse(LIAR, HONEST, t, self._index(), self._context()),
            lambda t: TransferLeader(LIAR, HONEST, t, self._member()),
        ]

    def message(self) -> Message:
        """Return the next message."""
        return self._chance.choice(self._kinds)(self._term())

    def _flag(self) -> bool:
        return self._chance.random() < 0.5

    def _term(self) -> int:
        term = self._node.term
        near = [max(term - 1, 0), term, term, term, term + 1]
        return self._chance.choice(near if self._chance.random() < 0.9 else [0, 1 << 63, MAX - 1, MAX])

    def _index(self) -> int:
        node = self._node
        last, commit = node.last_index, node.commit_index
        near = [max(commit - 1, 0), commit, commit + 1, last - 1, last, last + 1]
        return self._chance.choice(near if self._chance.random() < 0.9 else [0, 1, 1 << 63, MAX - 1, MAX])

    def _context(self) -> bytes:
        return self._chance.choice([b"", b"\0" * 7 + b"\1", b"\xff" * 8, b"\xff" * 100])

    def _member(self) -> MemberId:
        return self._chance.choice([MemberId(0), HONEST, LIAR, THIRD, MemberId(MAX)])

    def _change(self) -> ConfChange:
        return ConfChange(self._chance.choice(list(ConfChangeKind)), self._member())

    def _append(self, term: int) -> AppendEntries:
        prev_index, prev_term = self._index(), self._term()
        entries = [
            Entry(
                self._term(),
                index,
                self._chance.choice(list(EntryKind)),
                self._chance.choice([b"", b"x", encode_conf_change(self._change())]),
            )
            for index in range(prev_index + 1, prev_index + 1 + self._chance.randrange(3))
        ]
        return AppendEntries(
            LIAR, HONEST, term, prev_index, prev_term, self._index(), tuple(entries), self._flag()
        )


def test_no_message_of_a_peer_can_crash_a_member() -> None:
    chance = random.Random(1)
    seen: Counter[str] = Counter()
    for _ in range(40):
        honest = Honest(chance)
        liar = Liar(chance, honest.node)
        for _ in range(300):
            message = liar.message()
            try:
                honest.node.step(decode_message(encode_message(message)))
            except (ImpossibleMessageError, MessageError):
                seen["refused"] += 1
            seen[honest.node.role] += 1
            if chance.random() < 0.5:
                honest.turn()
            if chance.random() < 0.2:
                honest.node.tick()
            if chance.random() < 0.1:
                try:
                    honest.node.propose([b"own"])
                except ProposalDroppedError:
                    pass
        honest.turn()
    print(seen)
    assert min(seen[role] for role in ("leader", "follower", "candidate", "refused")) > 20
