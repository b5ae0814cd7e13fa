"""Applies batches of committed entries to the state, and returns responses and events.

The state depends only on the entries and the state before them, so all members reach the same one.  This
member's local choices (which responses to build, when to stop) never change the state.  The records and
the applied index go into one write batch: after a crash the log is replayed from exactly that index.

Every command of an entry is either applied or refused, and all members decide alike.  Only two kinds of
errors leave this module: storage errors, which stop the member, and ``BrokenCommandError``.

Long work is a generator of *steps*, between which the event loop runs (``base.steps``).  FOLLOW commands
replicate another cluster into this one (``following``).
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from google.protobuf.message import Message

from kvnode.apply.auth_commands import AUTH_CHANGE_KINDS, REVOCATION_KINDS, AuthCommands, AuthEvent
from kvnode.apply.cluster_commands import ClusterCommands
from kvnode.apply.commands import (
    AS_USER_KIND_OFFSET,
    COMMAND_HEADER,
    CommandKind,
)
from kvnode.apply.copying import Copying
from kvnode.apply.errors import (
    MalformedCommandError,
)
from kvnode.apply.following import Following
from kvnode.apply.history import History
from kvnode.apply.history_commands import HistoryCommands
from kvnode.apply.key_commands import ApplyResult, KeyCommands
from kvnode.apply.levels import COMMAND_LEVELS, ClusterLevel, LevelTooLowError
from kvnode.apply.permissions import Permissions
from kvnode.apply.position import read_applied
from kvnode.apply.quotas.commands import QUOTA_CHANGE_KINDS, QuotaCommands, QuotaHandler
from kvnode.apply.quotas.ledger import Ledger
from kvnode.apply.written import Written
from kvnode.auth.store import AuthStore
from kvnode.base.steps import Step, Steps, finish
from kvnode.lease.lessor import Lessor
from kvnode.mvcc.events import RevisionChanges
from kvnode.mvcc.operations import Operations
from kvnode.mvcc.rolling import CHECKPOINT_ENTRIES
from kvnode.mvcc.store import Store
from kvnode.raft.types import (
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    Index,
    Term,
)
from kvnode.status import KvError
from kvnode.storage.engine import Engine, WriteBatch
from kvnode.storage.errors import StorageCorruptError, StorageError

__all__ = ["STEP_S", "AppliedBatch", "Applier", "ApplyResult", "BrokenCommandError"]

#: A batch that exceeds either limit is written in another thread: 50,000 operations take 40 ms.
LARGE_BATCH: Final = 10_000
LARGE_BATCH_BYTES: Final = 8 * 2**20
#: A step ends after this many seconds, though it always runs at least one command.  A batch of small writes
#: takes far less, so only a member that is catching up needs several steps for them.
STEP_S: Final = 0.02
#: Errors that no command causes: the disk or the machine failed, and the member must stop.
_FATAL: Final = (StorageError, OSError, MemoryError)
_HEADER_BYTES: Final[int] = COMMAND_HEADER.size
_unpack_header: Final = COMMAND_HEADER.unpack_from


class AppliedBatch(NamedTuple):
    """What one call of ``Applier.apply`` did."""

    #: Index of the last entry applied so far.
    last_index: Index
    #: Responses to the requests of this process: (request ID, response or error).  In a response's header
    #: only the revision is set.
    results: list[tuple[int, ApplyResult]]
    #: For the watch hub, in order of revision.
    changes: list[RevisionChanges]
    #: The accepted membership changes, to be handed to raft in this order.  Refused changes are left out: for
    #: raft their entries change nothing.
    conf_changes: list[ConfChange]
    membership_changed: bool
    alarms_changed: bool
    #: This member was removed from the cluster.
    is_removed: bool
    #: Tokens that were assigned or invalidated, in order.
    auth_events: list[AuthEvent]
    #: Set if a command failed unexpectedly and the whole state was read again; see ``faults``.
    fault: "BrokenCommandError | None" = None
    #: For each command that was skipped after that, the index of its entry.
    skipped_indexes: tuple[int, ...] = ()


class BrokenCommandError(Exception):
    """A command raised an unexpected error, which is in ``__cause__``.

    ``start`` and ``stop`` delimit the command in the data of the entry at ``index``.  Memory may have changes
    of the failed command that the engine doesn't have, so the applier must not be used again.
    """

    def __init__(self, index: Index, start: int, stop: int) -> None:
        super().__init__(f"a command of entry {index} could not be applied")
        self.index = index
        self.start = start
        self.stop = stop


class Applier:
    """The state machine of one member.

    Opening it reads the whole state and rebuilds the index, and writes nothing.

    Args:
        engine: the state database.
        is_local: whether this process issued a request ID, and so needs the response.
        member_id: this member's ID; 0 if it does not matter.
        operations: the counters to update.
        saved_index: see ``Store``.
        check_memory: see ``Store``.

    Raises:
        StorageCorruptError: a record can't be read, or contradicts others.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        is_local: Callable[[int], bool],
        member_id: int = 0,
        operations: Operations | None = None,
        saved_index: Iterable[bytes] = (),
        check_memory: Callable[[int], None] = lambda _: None,
    ) -> None:
        self.engine = engine
        try:
            # Read first, because a state with a higher feature level may have unknown records.
            self.features = ClusterLevel(engine)
            self.store = Store(engine, operations, saved_index, check_memory)
            self.lessor = Lessor.open(engine, self.store.leases, check_memory)
            self._cluster = ClusterCommands(engine, self.store, self.features)
            self.auth = AuthStore.open(engine)
            self.history = History(engine)
            self.quotas = Ledger(self.store)
            quota_commands = QuotaCommands(self.store, self.quotas, self.history)
            copying = Copying(self.store, self.lessor, quota_commands, self.features, self._replace_users)
            self.following = Following(self.store, self.lessor, self.auth, self._cluster, copying)
            applied = read_applied(engine)
        except _FATAL:
            raise
        except Exception as error:
            # This depends on nothing but the stored records, so any other error means that they are damaged.
            raise StorageCorruptError("state database", f"a record can't be read: {error!r}") from error
        self.membership = self._cluster.membership
        self.alarms = self._cluster.alarms
        self.cluster_version = self._cluster.cluster_version
        self.permissions = Permissions(self.auth, self.lessor)
        #: The last entry that the engine has.
        self.applied_index: Index = applied.index
        self.applied_term: Term = applied.term
        #: The membership at the applied index, in raft's form.
        self.conf_state: ConfState = self.membership.conf_state
        #: The entry that is being applied, and the rest of its current command if that takes several steps.
        self._index: Index = applied.index
        self._unfinished_steps: Steps[ApplyResult | None] | None = None
        #: The call that a thread must make before that command's second step, if any.
        self._pending_thread_call: Step = None
        #: When the current step should end, and whether that time has passed.
        self._step_until_s = 0.0
        self._is_step_over = False
        #: Whether the open batch has a FOLLOW command.
        self._has_follow_command = False
        #: Whether FOLLOW commands were applied.  ``State`` resets it.
        self.has_applied_follow = False
        self.is_local = is_local
        self._member_id = member_id
        self._keys = KeyCommands(
            self.store,
            self.lessor,
            self.quotas,
            cluster=self._cluster,
            following=self.following,
            history=self.history,
            in_steps=self._run_first_step,
        )
        self._history_commands = HistoryCommands(
            self.history, self.store, self.auth, self.following, self.features, self.membership.cluster_id
        )
        self._handlers: dict[int, Callable[[bytes, bool], ApplyResult | None]] = {
            CommandKind.FOLLOW: self._follow,
            CommandKind.STAMP: lambda payload, _: self._history_commands.stamp(payload, self._batch),
            CommandKind.END_HISTORY: self._end_history,
        }
        self._handlers.update(self._keys.handlers())
        self._handlers.update(self._cluster.handlers())
        for kind, handler in quota_commands.handlers().items():
            self._handlers[kind] = partial(self._change_quotas, handler)
        self._auth_commands = AuthCommands(
            self.auth,
            self.permissions,
            self._handlers,
            gate=self._gate,
            position=lambda: self._index,
            revision=lambda: self.store.writer_revision,
        )
        self._batch: WriteBatch = engine.batch()

    def unload(self) -> None:
        """Free the memory for the state that replaces this one.  The cycle collector may never do that."""
        self.store.unload()
        self.lessor.unload()
        for rule in self.quotas.table.by_pattern.values():
            rule.reset()

    def read_again(self) -> "Applier":
        """Return a new state machine with the engine's state.  It builds no responses."""
        return Applier(
            self.engine,
            is_local=_is_never_local,
            member_id=self._member_id,
            operations=self.store.operations,
        )

    def apply(self, entries: Sequence[Entry], *, sync: bool = False) -> AppliedBatch:
        """Apply committed entries like ``steps``, but all at once."""
        return finish(self.steps(entries, sync=sync))

    def steps(
        self, entries: Sequence[Entry], *, sync: bool = False, limit_bytes: int = 0
    ) -> Steps[AppliedBatch]:
        """Apply committed entries in order, and skip those that were applied before.

        There are several steps only if the commands take long.  The changes become visible only with the last
        step.  If the process ends before that, the log is replayed.

        Args:
            entries: as raft hands them out, without gaps.
            sync: return only when the write batch is on stable storage.
            limit_bytes: begin no further entry once the batch has put this much; 0 for no limit.

        Raises:
            StorageError: the state could not be read or written; the member must stop.
            BrokenCommandError: this program has a bug; see ``faults``.
        """
        store = self.store
        batch = self._batch = self.engine.batch()
        store.begin(batch)
        self._auth_commands.begin(batch)
        self._cluster.begin(batch)
        self._keys.begin(batch)
        store.operations.stopwatch.begin_batch()
        results: list[tuple[int, ApplyResult]] = []
        conf_changes: list[ConfChange] = []
        self._step_until_s = store.operations.clock() + STEP_S
        self._is_step_over = False
        index, term = self.applied_index, self.applied_term
        before_bytes = store.retained_bytes
        for entry in entries:
            if entry.index <= index:
                continue
            # ``batch_bytes`` adds a fixed cost for each change, so it also limits batches of tiny changes.
            if 0 < limit_bytes <= max(store.retained_bytes - before_bytes, store.batch_bytes // 4):
                break
            if limit_bytes and store.has_unsealed:
                # A large deletion has written its tombstones ahead of the batch.  Watchers read them from
                # disk, so end the batch before a later entry can compact them.
                break
            if entry.term != term:
                self.history.begin_term(store.writer_revision, batch)
            index = self._index = entry.index
            term = entry.term
            if entry.kind is EntryKind.CONF_CHANGE:
                answers: list[tuple[int, Message | KvError]] = []
                try:
                    self._cluster.conf_change(entry.data, self.is_local, answers, conf_changes)
                except _FATAL:
                    raise
                except Exception as error:
                    raise self._broken_command_error(0, len(entry.data), error) from error
                results.extend(answers)
            elif entry.data:
                batch.begin_entry(index, entry.data)
                position = self._apply_commands(entry.data, 0, results)
                while position < len(entry.data) or self._is_step_over:
                    if self._unfinished_steps is not None:
                        position = yield from self._finish_command(entry.data, position, results)
                    else:
                        yield from self._pause()
                    position = self._apply_commands(entry.data, position, results)
                save_steps = self.quotas.save_if_due(batch) if self.quotas.is_on else None
                if save_steps is not None:
                    yield from save_steps
            if index % CHECKPOINT_ENTRIES == 0:
                # Record the rolling hash at fixed indexes, where members can compare it.
                store.checkpoint(index)
        # The remaining tombstones of a large deletion must be written before the batch.
        if write_tombstones := store.write_ahead(is_last=True):
            yield from self._pause(write_tombstones)
        changes = store.complete(index, term)
        if len(batch) > LARGE_BATCH or store.batch_bytes > LARGE_BATCH_BYTES:
            yield from self._pause(partial(self.engine.write, batch, sync=sync))
        else:
            self.engine.write(batch, sync=sync)
        store.end()
        if self._has_follow_command:
            self._has_follow_command = False
            self.following.end()
        self.applied_index, self.applied_term = index, term
        if self._cluster.membership_changed:
            self.conf_state = self.membership.conf_state
        return AppliedBatch(
            index,
            results,
            changes,
            conf_changes,
            self._cluster.membership_changed,
            self._cluster.alarms_changed,
            bool(conf_changes) and self._member_id in self.membership.removed,
            self._auth_commands.events,
        )

    def _finish_command(self, data: bytes, start: int, results: list[tuple[int, ApplyResult]]) -> Steps[int]:
        """Go on with the unfinished command at ``start``.  Return where the next one begins."""
        steps, self._unfinished_steps = self._unfinished_steps, None
        assert steps is not None
        operations = self.store.operations
        kind, request_id, length = COMMAND_HEADER.unpack_from(data, start)
        stop: int = start + COMMAND_HEADER.size + length
        begun_s = operations.clock()
        result: ApplyResult | None = None
        work, self._pending_thread_call = self._pending_thread_call, None
        while True:
            yield from self._pause(work)
            try:
                work = next(steps)
            except StopIteration as done:
                result = done.value
                break
            except _FATAL:
                raise
            except Exception as error:
                raise self._broken_command_error(start, stop, error) from error
            operations.stopwatch.count_step(request_id)
        operations.stopwatch.count_step(request_id)
        if result is not None and self.is_local(request_id):
            results.append((request_id, result))
        if kind == CommandKind.AS_USER:
            kind = data[start + COMMAND_HEADER.size + AS_USER_KIND_OFFSET]
        operations.applied(kind, not isinstance(result, KvError), operations.clock() - begun_s)
        return stop

    def _pause(self, work: Step = None) -> Steps[None]:
        """End a step.  Before the next one, a thread runs ``work``, or writes tombstones that are due."""
        yield work or self.store.write_ahead(is_last=False)
        self.store.operations.stopwatch.resume()
        self._step_until_s = self.store.operations.clock() + STEP_S
        self._is_step_over = False

    def _run_first_step(self, steps: Steps[ApplyResult | None]) -> ApplyResult | None:
        """Run a command's first step.  Most commands end there; ``_finish_command`` continues the others."""
        try:
            self._pending_thread_call = next(steps)
        except StopIteration as done:
            result: ApplyResult | None = done.value
            return result
        self._unfinished_steps = steps
        return None

    def _apply_commands(self, data: bytes, position: int, results: list[tuple[int, ApplyResult]]) -> int:
        """Apply an entry's commands from ``position`` on.

        Returns the offset at which to continue.  That is the end of the entry, unless the step's time is up
        or the command at that offset needs more steps.
        """
        # decode_commands inlined, as this loop runs for every write on every member.
        handlers = self._handlers
        keys = self._keys
        quotas = self.quotas
        is_local = self.is_local
        operations = self.store.operations
        clock = operations.clock
        begun_s = clock()
        until_s = self._step_until_s
        as_user = int(CommandKind.AS_USER)
        header_size = _HEADER_BYTES
        end = len(data)
        kind: int  # annotated, so that mypyc compares them as native integers
        length: int
        while position < end:
            start = position + header_size
            if start > end:
                break  # too short for a command
            kind, request_id, length = _unpack_header(data, position)
            position = keys.command_end = start + length
            wants_answer = is_local(request_id)
            if quotas.has_rates:
                # Recent writes that other members proposed count against this member's rate limits too.
                quotas.is_remote = not wants_answer and self.history.times.time_ms > quotas.recent_ms
            try:
                handler = handlers.get(kind)
                if handler is None or position > end:
                    raise MalformedCommandError
                result = handler(data[start:position], wants_answer)
            except KvError as error:
                if self.store.has_changes:  # too late to refuse the command
                    raise self._broken_command_error(start - header_size, position, error) from error
                result = error.without_frames()
            except _FATAL:
                raise
            except Exception as error:
                raise self._broken_command_error(start - header_size, position, error) from error
            ended_s = clock()
            operations.stopwatch.count(request_id, wants_answer, length, ended_s - begun_s)
            if self._unfinished_steps is not None:
                return start - header_size
            if wants_answer and result is not None:
                results.append((request_id, result))
            if kind == as_user and length > AS_USER_KIND_OFFSET and position <= end:
                kind = data[start + AS_USER_KIND_OFFSET]  # count the command inside
            # The first two tests are shortcuts: in compiled code, they are much faster than the last.
            succeeded = result is None or isinstance(result, Written) or not isinstance(result, KvError)
            operations.applied(kind, succeeded, ended_s - begun_s)
            if ended_s > until_s:
                self._is_step_over = True
                return position
            begun_s = ended_s
        return end

    def _broken_command_error(self, start: int, stop: int, cause: Exception) -> BrokenCommandError:
        fault = BrokenCommandError(self._index, start, stop)
        fault.__cause__ = cause  # code compiled by mypyc loses it in "raise from"
        return fault

    def _end_history(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        result = self._history_commands.end(payload, self._batch)
        self.has_applied_follow |= self.following.has_filled  # Watches learn of a skip as they do of a fill.
        return result

    def _follow(self, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        self._has_follow_command = self.has_applied_follow = True
        return self._run_first_step(self._history_commands.follow(payload, self._batch))

    def _change_quotas(self, handler: QuotaHandler, payload: bytes, wants_answer: bool) -> ApplyResult | None:
        return self._run_first_step(handler(payload, self._batch))

    def _replace_users(self, source: AuthStore) -> None:
        auth_revision = self.auth.revision
        was_enabled = self.auth.is_enabled
        self._auth_commands.replace(source)
        self._history_commands.record_auth_change(auth_revision, was_enabled, self._batch)

    def _gate(
        self, kind: int, handler: Callable[[bytes, bool], ApplyResult | None]
    ) -> Callable[[bytes, bool], ApplyResult | None]:
        """Wrap a handler in ``_run_if_allowed`` if its command needs a feature level or changes users."""
        is_gated = kind in COMMAND_LEVELS or kind in AUTH_CHANGE_KINDS
        return partial(self._run_if_allowed, kind, handler) if is_gated else handler

    def _run_if_allowed(
        self,
        kind: int,
        handler: Callable[[bytes, bool], ApplyResult | None],
        payload: bytes,
        wants_answer: bool,
    ) -> ApplyResult | None:
        """Run a handler if the feature level allows it, and record any change of users in the history.

        Users and quotas can't be changed while this cluster follows another one, or is *fenced*: its writes
        are blocked so that another cluster can take over.  A fenced cluster can still revoke access.
        """
        if not self.features.allows(kind):
            return LevelTooLowError()
        if kind not in AUTH_CHANGE_KINDS and kind not in QUOTA_CHANGE_KINDS:
            return handler(payload, wants_answer)
        is_exempt = kind in REVOCATION_KINDS and self.following.writer_is_fenced
        if self._cluster.is_following_or_fenced and not is_exempt:
            return self.following.refusal()
        auth_revision = self.auth.revision
        was_enabled = self.auth.is_enabled
        result = handler(payload, wants_answer)
        self._history_commands.record_auth_change(auth_revision, was_enabled, self._batch)
        return result

    @property
    def is_corrupt(self) -> bool:
        """Whether no majority is known to have the right data, so that all writes are refused."""
        return self._cluster.is_corrupt

    @property
    def is_out_of_space(self) -> bool:
        """Whether a put would be refused because of the NOSPACE alarm."""
        return self._cluster.has_no_space and not self._cluster.refuses_writes

    @property
    def has_corrupt_data(self) -> bool:
        """Whether this member's data is wrong, while a majority has the right data."""
        return not self._cluster.is_corrupt and self._member_id in self.alarms.corrupt_members


def _is_never_local(request_id: int) -> bool:
    return False
