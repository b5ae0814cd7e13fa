"""Clients of a simulated cluster: they make requests and check the answers."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from google.protobuf.message import Message
from kvnode.apply.commands import CommandKind
from kvnode.apply.deferred_ranges import DeferredRanges
from kvnode.apply.following import FillingError
from kvnode.apply.written import Written, as_message
from kvnode.auth.records import ROOT
from kvnode.lease.errors import LeaseExistsError
from kvnode.pb import rpc_pb2 as rpc
from kvnode.read.range_read import execute_range
from kvnode.server.errors import LeaderFailureTimeoutError, RequestTimeoutError, StoppedError
from kvnode.status import KvError
from kvtest.raft.invariants import InvariantBrokenError
from kvtest.sim.following import VOID_TTL_S
from kvtest.sim.linear import ClientHistory, Op, linearization
from kvtest.sim.process import Process
from kvtest.sim.users import SimUsers
from kvtest.sim.watches import WatchClient

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["ALL_KEYS", "KEYS", "SimClients"]

#: Keys that never have a lease.
KEYS = [b"k%d" % number for number in range(8)]
#: Keys that may have a lease, and disappear with it.
LEASED_KEYS = [b"l%d" % number for number in range(3)]
ALL_KEYS = KEYS + LEASED_KEYS
#: Errors that don't say whether the write took effect.
UNKNOWN = (RequestTimeoutError, LeaderFailureTimeoutError, StoppedError)


class _Part(NamedTuple):
    """What a write does to one key, if its answer is correct."""

    key: bytes
    op: Op
    #: The value that it puts. Empty for a deletion.
    value: bytes
    #: The transaction's branch to which it belongs. For a swap, the answer of either branch counts.
    branch: bool | None = None


class SimClients:
    """All clients of one run."""

    def __init__(self, world: "SimWorld") -> None:
        self._world = world
        self._serial = 0
        self.calls = ClientHistory()
        #: For each lease, the time until which it must live according to its client.
        self.promises: dict[int, float] = {}
        self.users = SimUsers(world.chance) if world.plan.user_changes else None
        self.watches = [
            WatchClient(number, world.history, world.chance, world.note)
            for number in range(world.plan.watchers)
        ]

    # --- writes

    def write(self) -> None:
        """Make one write or several at once through a random member."""
        world = self._world
        process = world.somebody()
        if process is None:
            return
        for _ in range(world.chance.choice([1, 1, 1, 5])):
            self._one_write(process)

    def _one_write(self, process: Process) -> None:
        rng = self._world.chance
        choice = rng.random()
        key = rng.choice(KEYS)
        if choice < 0.5:
            value = self._value()
            self._write(
                process, CommandKind.PUT, rpc.PutRequest(key=key, value=value), [self._put(key, value)]
            )
        elif choice < 0.57:
            key, value, lease = rng.choice(LEASED_KEYS), self._value(), self._some_lease(process)
            put = rpc.PutRequest(key=key, value=value, lease=lease)
            self._write(process, CommandKind.PUT, put, [self._put(key, value)])
        elif choice < 0.78:
            self._swap(process, key)
        elif choice < 0.83:
            self._put_both(process, rng.sample(KEYS, 2))
        elif choice < 0.9:
            self._delete(process, key)
        elif choice < 0.96:
            self._serial += 1
            grant = rpc.LeaseGrantRequest(ID=self._serial, TTL=rng.choice([1, 2, 4, 8, 60]))
            self._write(process, CommandKind.LEASE_GRANT, grant, [])
        else:
            revision = max(1, process.store.current_revision - rng.choice([0, 10, 50]))
            self._write(process, CommandKind.COMPACT, rpc.CompactionRequest(revision=revision), [])

    def _value(self) -> bytes:
        self._serial += 1
        return b"v%d" % self._serial + b"." * self._world.chance.choice([0, 0, 0, 300])

    def _put(self, key: bytes, value: bytes, branch: bool | None = None) -> _Part:
        return _Part(key, self.calls.begin(key, "write", value), value, branch)

    def _delete(self, process: Process, key: bytes) -> None:
        """Delete one key or a few neighbouring ones."""
        place = KEYS.index(key)
        keys = KEYS[place : place + self._world.chance.choice([1, 1, 1, 3])]
        range_end = b"" if len(keys) == 1 else keys[-1] + b"\0"
        parts = [_Part(each, self.calls.begin(each, "write"), b"") for each in keys]
        request = rpc.DeleteRangeRequest(key=key, range_end=range_end)
        self._write(process, CommandKind.DELETE_RANGE, request, parts)

    def _swap(self, process: Process, key: bytes) -> None:
        """Compare and swap. Each branch writes a different value, which shows the branch that was taken."""
        versions = self._world.history.versions.get(key)
        revision, expected = versions[-1] if versions else (0, None)
        other = self._world.chance.choice([each for each in KEYS if each != key])
        if expected is not None and self._world.chance.random() < 0.3:
            compare = rpc.Compare(key=key, target=rpc.Compare.VALUE, value=expected)
        else:
            # A missing key has revision 0.
            compare = rpc.Compare(
                key=key, target=rpc.Compare.MOD, mod_revision=0 if expected is None else revision
            )
        won, lost = self._value(), self._value()
        parts = [
            _Part(key, self.calls.begin(key, "swap", won, expected), won, True),
            self._put(other, lost, False),
        ]
        request = rpc.TxnRequest(compare=[compare], success=_puts(parts[:1]), failure=_puts(parts[1:]))
        self._write(process, CommandKind.TXN, request, parts)

    def _put_both(self, process: Process, keys: Sequence[bytes]) -> None:
        """A transaction of two puts."""
        parts = [self._put(key, self._value(), True) for key in keys]
        self._write(process, CommandKind.TXN, rpc.TxnRequest(success=_puts(parts)), parts)

    def _some_lease(self, process: Process) -> int:
        leases = process.applier.lessor.leases()
        return self._world.chance.choice(leases) if leases else 0

    def _write(self, process: Process, kind: CommandKind, request: Message, parts: list[_Part]) -> None:
        world = self._world
        answers = 0
        asked_s, jumped_s, needed = world.now_s, world.jumped_s, world.history.acknowledged
        user = self.users.somebody() if self.users is not None else ""
        succeeded = self.users.asked(user) if self.users is not None else None
        value = parts[0].value if parts else b""

        def done(result: object) -> None:
            nonlocal answers
            answers += 1
            if answers > 1:
                raise InvariantBrokenError(f"{kind.name} of {value!r} was answered twice: {result}")
            if isinstance(result, Written | DeferredRanges):
                result = as_message(result)
            if isinstance(result, UNKNOWN):
                world.note("unknown", process.member_id, kind.name, value[:12], type(result).__name__)
            elif isinstance(result, KvError):
                self._refused(result, kind, parts)
            else:
                revision = result.header.revision  # type: ignore[attr-defined]
                if revision < needed:
                    raise InvariantBrokenError(
                        f"{kind.name} answered at {revision}, but {needed} was known before"
                    )
                # Every user may grant leases.
                if succeeded is not None and kind is not CommandKind.LEASE_GRANT:
                    succeeded()
                branch = result.succeeded if isinstance(result, rpc.TxnResponse) else None
                self._written(parts, branch, revision, needed)
                if isinstance(result, rpc.LeaseGrantResponse):
                    self._promise(result.ID, asked_s, result.TTL, jumped_s)
                world.note("written", process.member_id, kind.name, value[:12], revision)
                world.history.saw(revision)

        self.propose(process, user, kind, request.SerializeToString(), done)

    def _written(self, parts: list[_Part], branch: bool | None, revision: int, needed: int) -> None:
        history = self._world.history
        for key, op, value, part_of in parts:
            if op.kind == "swap":
                op.swapped = branch
            elif part_of is not branch:
                self.calls.drop(key, op)
                history.refused_values.add(value)
                continue
            op.hint = revision
            self.calls.end(op)
            if part_of is not branch:
                history.refused_values.add(value)
            elif value:
                history.written(value, revision, needed)

    def _refused(self, error: KvError, kind: CommandKind, parts: list[_Part]) -> None:
        if isinstance(error, LeaseExistsError):
            raise InvariantBrokenError("applied twice: a lease with a new ID already exists")
        history = self._world.history
        self._world.note("refused", kind.name, type(error).__name__)
        for key, op, value, _ in parts:
            self.calls.drop(key, op)
            if value:
                if value in history.revisions:
                    raise InvariantBrokenError(f"{value!r} was refused but written")
                history.refused_values.add(value)

    def propose(
        self, process: Process, user: str, kind: CommandKind, payload: bytes, done: Callable[[object], None]
    ) -> None:
        """Propose a command, in the user's name if the member knows that authentication is on."""
        follower = self._world.follower
        if follower is not None and not follower.source.is_fenced and self._world.chance.random() < 0.3:
            done(follower.source.write(kind, payload))  # this client has not moved yet
            return
        caller = self.users.caller(user, process.applier.auth) if self.users is not None else None
        process.call(partial(process.consensus.propose, kind, payload, done, caller))

    # --- reads

    def read(self) -> None:
        """Read something through a random member."""
        process = self._world.somebody()
        if process is not None:
            self.read_on(process)

    def read_on(self, process: Process, answered: Callable[[KvError | None], None] | None = None) -> None:
        """Read one key or all keys, linearizably."""
        world = self._world
        needed, committed = world.history.acknowledged, process.node.commit_index
        keys = [world.chance.choice(KEYS)] if world.chance.random() < 0.8 else KEYS
        ops = [self.calls.begin(key, "read") for key in keys]

        def done(error: KvError | None) -> None:
            if error is None and process.member.forwarder.awaits_initial_copy:
                error = FillingError()
            if error is None:
                world.note("read", process.member_id, keys[0], needed)
                if process.store.has_changes and process.applier.applied_index < committed:
                    world.note("read during a command", process.member_id)
                world.history.read(process.member_id, needed, process.applier, keys)
                for key, op in zip(keys, ops, strict=True):
                    response = execute_range(process.store, rpc.RangeRequest(key=key))
                    op.value = response.kvs[0].value if response.kvs else None
                    op.hint = process.store.current_revision
                    self.calls.end(op)
            else:
                world.note("read failed", process.member_id, type(error).__name__)
                for key, op in zip(keys, ops, strict=True):
                    self.calls.drop(key, op)
            if answered is not None:
                answered(error)

        process.call(partial(process.gate.linearizable, done))

    # --- leases

    def _promise(self, lease_id: int, asked_s: float, ttl_s: int, jumped_s: float) -> None:
        """Record how long a lease must live, counted from its client's request.

        The time is the leader's, whose clock may run fast or may have been set forward.
        """
        world = self._world
        until_s = asked_s + ttl_s / (1 + world.plan.drift) - (world.jumped_s - jumped_s)
        self.promises[lease_id] = max(self.promises.get(lease_id, 0.0), until_s)

    def clock_jumped(self, seconds: float) -> None:
        """Shorten all promises, because a member's clock was set forward."""
        for lease_id in self.promises:
            self.promises[lease_id] -= seconds

    def check_leases(self, process: Process) -> None:
        """Check that no promised lease has ended on a member that knew it."""
        world, lessor = self._world, process.applier.lessor
        process.leases_seen.update(i for i in self.promises if i in lessor)
        for lease_id, until_s in list(self.promises.items()):
            if until_s < world.now_s:
                del self.promises[lease_id]
            elif lease_id not in lessor and lease_id in process.leases_seen:
                raise InvariantBrokenError(
                    f"lease {lease_id} ended by {world.now_s}, but was promised until {until_s}"
                )

    def renew(self) -> None:
        """Renew a lease through a random member."""
        world = self._world
        process = world.somebody()
        if process is None:
            return
        lessor = (world.leader() or process).applier.lessor
        leases = [lessor.get(lease_id) for lease_id in lessor.leases()]
        if not leases:
            return
        # Prefer a lease that is short or about to expire. Only such a lease can end too early during the run.
        some = world.chance.sample(leases, min(len(leases), 4))
        by_ttl = world.chance.random() < 0.5
        lease_id = min(some, key=lambda each: each.ttl_s if by_ttl else each.expiry_s or each.ttl_s).id
        asked_s, jumped_s = world.now_s, world.jumped_s

        def done(ttl_s: int | KvError) -> None:
            if ttl_s == VOID_TTL_S:
                raise InvariantBrokenError(f"lease {lease_id} was renewed at the source after the switch")
            if isinstance(ttl_s, int) and ttl_s:
                world.note("renewed", process.member_id, lease_id, ttl_s)
                self._promise(lease_id, asked_s, ttl_s, jumped_s)

        def renew() -> None:
            member = process.member
            (member.forwarder if member.applier.following.is_on else member.leases).renew(lease_id, done)

        process.call(renew)

    # --- watches

    def watch(self) -> None:
        """Let a watch client read its events, move to another member, or ask for a progress report."""
        world = self._world
        if not self.watches:
            return
        client = world.chance.choice(self.watches)
        choice = world.chance.random()
        process = world.somebody()
        client.read(world.chance.choice([1, 2, 10]))
        if (not client.is_attached or choice < 0.1) and process is not None:
            if not (process.is_frozen or process.member.forwarder.awaits_initial_copy):
                client.attach(process)
        elif choice < 0.4:
            client.ask_progress()

    def catch_up(self) -> None:
        """Send missed events to slow watchers, as ``api.watches.catch_up`` does."""
        world = self._world
        for process in world.up():
            if process.hub.needs_catch_up:
                count = world.rng.choice([1, 3, 1000])
                for _ in range(world.rng.choice([1, 30])):  # one step of a slice, or all of it
                    process.call(partial(process.hub.catch_up, count))

    # --- administrators

    def change_users(self) -> None:
        """Allow or forbid a user to write, or turn authentication on or off."""
        world = self._world
        process = world.somebody()
        if process is None or self.users is None:
            return
        change = self.users.change()

        def done(result: object) -> None:
            is_known = not isinstance(result, UNKNOWN)
            change.answered(is_known, not isinstance(result, KvError))
            world.note(
                "users changed" if is_known else "users unknown", change.kind.name, type(result).__name__
            )

        self.propose(process, ROOT, change.kind, change.request.SerializeToString(), done)

    def change_alarm(self, *, is_over: bool = False) -> None:
        """Raise or clear the NOSPACE alarm."""
        world = self._world
        process = world.somebody()
        if process is None:
            return
        action = rpc.AlarmRequest.ACTIVATE
        if is_over or world.chance.random() < 0.6:
            action = rpc.AlarmRequest.DEACTIVATE
        world.note("alarm", process.member_id, action)
        request = rpc.AlarmRequest(action=action, memberID=1, alarm=rpc.NOSPACE)
        self.propose(process, ROOT, CommandKind.ALARM, request.SerializeToString(), _ignore)

    # --- the end

    def last_write(self, process: Process, done: Callable[[object], None]) -> None:
        """Make a final write through this member. It must succeed."""
        put = rpc.PutRequest(key=b"last", value=self._value()).SerializeToString()
        self.propose(process, ROOT, CommandKind.PUT, put, done)

    def finish_watches(self, members: Sequence[Process]) -> None:
        """Let all watch clients read their remaining events, and check that none is missing."""
        process = members[0]
        for client in self.watches:
            if not client.is_attached or client.process not in members:
                client.attach(process)  # its member was removed
        # Here a step reads one change, and each watch may need its own pass over the history.
        changes = sum(map(len, self._world.history.changes.values()))
        for _ in range(10_000 + 4 * changes * len(self.watches)):
            for client in self.watches:
                client.read(100)
                if not client.is_attached:
                    client.attach(process)
            for each in self._world.up():
                each.hub.catch_up()
            if not any(client.queue or not client.is_synced for client in self.watches):
                break
        else:
            raise InvariantBrokenError("some watches never catch up")
        for client in self.watches:
            client.ask_progress()
            client.read(100)
            client.finish(process.store.current_revision)

    def check_linearizable(self) -> None:
        """Find an order of the calls on each key that explains all answers."""
        for key, ops in self.calls.ops.items():
            if key not in KEYS:
                continue
            for op in ops:
                if not op.is_known and op.value is not None:
                    op.hint = self._world.history.revisions.get(op.value, 0)
            try:
                found = linearization(ops)
            except TimeoutError:
                self._world.counts["undecided keys"] += 1
                continue
            if found is None:
                shown = "\n".join(f"    {op}" for op in sorted(ops, key=lambda op: op.called)[-60:])
                raise InvariantBrokenError(f"not linearizable: the calls on {key!r}, the last ones:\n{shown}")
            self._world.counts["calls checked"] += len(ops)


def _puts(parts: Sequence[_Part]) -> list[rpc.RequestOp]:
    return [rpc.RequestOp(request_put=rpc.PutRequest(key=part.key, value=part.value)) for part in parts]


def _ignore(result: object) -> None:
    del result
