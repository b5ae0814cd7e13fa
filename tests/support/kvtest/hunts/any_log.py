"""Random logs, applied by two members. Both must reach the same state and neither may fail.

Entries contain commands with odd values in any two fields, commands and membership changes that no member
would write, and bytes that are neither. ``python -m kvtest.hunts.any_log 5000`` tries 5000 seeds.
"""

import hashlib
import pickle
import sys
from collections.abc import Sequence
from random import Random
from typing import Final

from google.protobuf.internal import api_implementation
from kvnode.apply.applier import AppliedBatch
from kvnode.apply.cluster_commands import member_message
from kvnode.apply.cluster_version import MinorVersion, encode_version
from kvnode.apply.commands import (
    CommandKind,
    encode_as_user,
    encode_authenticate,
    encode_command,
    encode_lease_ids,
)
from kvnode.apply.levels import encode_level
from kvnode.apply.membership import (
    MemberAttributes,
    MemberChange,
    encode_member_attributes,
    encode_member_change,
)
from kvnode.auth.caller import MEMBER, Caller
from kvnode.pb.rpc_pb2 import LeaseCheckpoint, LeaseCheckpointRequest
from kvnode.raft.confchange import changed
from kvnode.raft.types import ConfChangeKind, Entry, EntryKind, MemberId, encode_conf_change
from kvnode.status import KvError
from kvtest.hunts.request_maker import RequestMaker
from kvtest.members.state_machine import COMMANDS, StateMachine

__all__ = ["LogMaker", "Twins", "outcome", "run"]

_REQUESTS: Final = {kind: request.DESCRIPTOR for request, kind in COMMANDS.items()}
_KINDS: Final = [*CommandKind, *[CommandKind.PUT, CommandKind.DELETE_RANGE, CommandKind.TXN] * 8]
_MEMBERS: Final = [0, 0xA, 0xB, 0xC, 2**64 - 1]
_LEASES: Final = [0, -1, 101, 102, 103]
_NAMES: Final = ["root", "u1", "", "\0", "é", "\ud800"]
_URLS: Final = ["http://a:2380", "http://b:2380", "", "no address", "\udfff"]
_JSON: Final = [
    b"{}",
    b"[]",
    b"[" * 100_000,
    b'{"id":1e999}',
    b"[1e999, NaN]",
    b'{"id":true}',
    b'"\\ud800"',
    b"\xff",
]


class LogMaker:
    """Makes the log entries of one seed."""

    def __init__(self, seed: object) -> None:
        self.chance = Random(str(seed))
        self.requests = RequestMaker(seed, _MEMBERS)

    def entry(self, index: int) -> Entry:
        """Make the next entry."""
        chance = self.chance
        if chance.random() < 0.04:
            return Entry(1, index, EntryKind.CONF_CHANGE, self._damaged(self._conf_change()))
        commands = [self._command(number) for number in range(1, chance.choice([1, 1, 2, 5]) + 1)]
        return Entry(1, index, EntryKind.NORMAL, self._damaged(b"".join(commands)))

    def _command(self, request_id: int) -> bytes:
        chance = self.chance
        kind = chance.choice(_KINDS)
        payload = self._damaged(self._payload(kind))
        if chance.random() < 0.2:
            caller = chance.choice(
                [MEMBER, Caller("", 0), Caller("root", 2**63), Caller("u1", chance.randint(0, 9))]
            )
            kind, payload = CommandKind.AS_USER, self._damaged(encode_as_user(caller, kind, payload))
        data = encode_command(kind, request_id, payload)
        return bytes((chance.randrange(256),)) + data[1:] if chance.random() < 0.01 else data

    def _payload(self, kind: CommandKind) -> bytes:
        chance = self.chance
        if kind is CommandKind.LEASE_CHECKPOINT:
            left_s = chance.choice([-(2**63), -1, 0, 30, 2**63 - 1])
            one = LeaseCheckpoint(ID=chance.choice(_LEASES), remaining_TTL=left_s)
            return LeaseCheckpointRequest(checkpoints=[one] * chance.randint(0, 2)).SerializeToString()
        if kind in _REQUESTS:
            return self.requests.message(_REQUESTS[kind]).SerializeToString()
        if chance.random() < 0.1:
            return chance.choice(_JSON)
        if kind is CommandKind.MEMBER_ATTRIBUTES:
            return encode_member_attributes(
                MemberAttributes(
                    MemberId(chance.choice(_MEMBERS)),
                    chance.choice([None, *_NAMES]),
                    chance.choice([None, self._urls()]),
                    chance.choice([None, self._urls()]),
                )
            )
        if kind in (CommandKind.DOWNGRADE, CommandKind.CLUSTER_VERSION):
            return encode_version(
                MinorVersion(chance.choice([0, 3, 10**18, -1]), chance.choice([0, 5, 6, 7]))
            )
        if kind is CommandKind.FEATURE_LEVEL:  # without members, since a damaged level would stop them
            return encode_level(chance.choice([0, 1, 2]), ())
        if kind is CommandKind.AUTHENTICATE:
            return encode_authenticate(chance.choice(["root", "u1", ""]), chance.choice(["", "prefix", "."]))
        # Lease IDs. This also stands in for a user's command inside another user's command.
        return encode_lease_ids(chance.choices(_LEASES, k=chance.randint(0, 3)))

    def _conf_change(self) -> bytes:
        chance = self.chance
        change = MemberChange(
            chance.choice([0, 1]),
            chance.choice([*ConfChangeKind]),
            MemberId(chance.choice(_MEMBERS)),
            self._urls(),
            chance.random() < 0.3,
            chance.choice(_NAMES),
            self._urls(),
        )
        return encode_conf_change(encode_member_change(change))

    def _urls(self) -> tuple[str, ...]:
        return tuple(self.chance.choices(_URLS, k=self.chance.randint(0, 2)))

    def _damaged(self, data: bytes) -> bytes:
        """Return ``data``. In 1 % of the calls, a random part is removed or replaced."""
        chance = self.chance
        if not data or chance.random() > 0.01:
            return data
        start, stop = sorted(chance.choices(range(len(data) + 1), k=2))
        return data[:start] + chance.randbytes(chance.choice([0, 1, stop - start])) + data[stop:]


class Twins:
    """Two members with the same log.

    One answers every request. The other answers none, gets the entries in other batches, and restarts often.
    """

    def __init__(self, chance: Random) -> None:
        self._chance = chance
        self.answering, self.silent = StateMachine(), StateMachine()
        self.silent.applier.is_local = lambda request_id: False
        self._waiting: list[Entry] = []

    def feed(self, entry: Entry) -> AppliedBatch:
        """Apply an entry on the answering member and check its answers. Sometimes catch up the silent one."""
        raft_sees = self.answering.applier.conf_state
        batch = self.answering.feed(entry)
        for _, answer in batch.results:
            if not isinstance(answer, KvError):
                answer.SerializeToString()
        for change in batch.conf_changes:
            raft_sees = changed(raft_sees, change)
        assert raft_sees == self.answering.applier.conf_state
        self._waiting.append(entry)
        if self._chance.random() < 0.3:
            self.catch_up()
        return batch

    def catch_up(self) -> None:
        """Apply all waiting entries on the silent member, sometimes after a restart. Compare both members."""
        if self._chance.random() < 0.1:
            self.silent.reopen()
            self.silent.applier.is_local = lambda request_id: False
        self.silent.feed(*self._waiting)
        self._waiting.clear()
        facts, others = _facts(self.answering), _facts(self.silent)
        assert facts == others

    def compare_all(self) -> None:
        """Compare everything that both members stored, and one member's state before and after a restart."""
        self.catch_up()
        for machine in (self.answering, self.silent):
            while machine.applier.store.compact_step(100):
                pass
        assert self.answering.dump() == self.silent.dump()
        before = _facts(self.answering)
        self.answering.reopen()
        assert _facts(self.answering) == before


def run(seed: object, *, entries: int = 300) -> None:
    """Apply the log of one seed to two members."""
    maker = LogMaker(seed)
    twins = Twins(maker.chance)
    first_index = twins.answering.applier.applied_index + 1
    for index in range(first_index, first_index + entries):
        twins.feed(maker.entry(index))
        store = twins.answering.applier.store
        maker.requests.revision, maker.requests.compacted = (
            store.current_revision,
            max(0, store.compact_revision),
        )
    twins.compare_all()


def _facts(machine: StateMachine) -> Sequence[object]:
    """The part of a member's memory that must be equal on all members."""
    applier = machine.applier
    store, auth = applier.store, applier.auth
    return [
        applier.applied_index,
        store.current_revision,
        store.compact_revision,
        store.rolling.end_batch(),
        len(store),
        store.leases,
        [
            (i, lease.ttl_s, lease.remaining_s, sorted(lease.keys))
            for i in sorted(applier.lessor.leases())
            if (lease := applier.lessor.get(i))
        ],
        list(applier.alarms),
        applier.is_corrupt,
        applier.conf_state,
        frozenset(applier.membership.removed),
        [
            member_message(member).SerializeToString(deterministic=True)
            for member in applier.membership.sorted()
        ],
        (applier.cluster_version.version, applier.cluster_version.downgrade_target),
        (auth.is_enabled, auth.revision),
        [auth.user(name) for name in auth.user_names()],
        [auth.role(name) for name in auth.role_names()],
    ]


def outcome(entries: Sequence[Entry]) -> str:
    """Return a hash of the answers to a log's commands and of the resulting state."""
    machine = StateMachine()
    answers = [
        (request_id, type(answer).__name__)
        for entry in entries
        for request_id, answer in machine.feed(entry).results
    ]
    return hashlib.sha256(repr((answers, sorted(machine.dump().items()))).encode()).hexdigest()


def main() -> None:
    """Run COUNT seeds from FIRST on. Without arguments, read a log from stdin and print its outcome."""
    if not sys.argv[1:]:
        print(api_implementation.Type(), outcome([Entry(*each) for each in pickle.load(sys.stdin.buffer)]))
        return
    first = int(sys.argv[2]) if sys.argv[2:] else 0
    for seed in range(first, first + int(sys.argv[1])):
        print("seed", seed, end="\r", flush=True)
        run(seed)


if __name__ == "__main__":
    main()
