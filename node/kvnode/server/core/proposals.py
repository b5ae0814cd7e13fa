"""Writes that wait to be committed and applied.

Each waiting write has a request ID, which is part of the log entry.  So the member that accepted a write
answers it when it applies the entry, no matter which members led in between.

A write proposed in term T can enter the log only through T's leader, because proposals carry their
term and a leader accepts only proposals of its own term.  So once this member applies an entry of a later
term, it has applied every entry of term T that will ever be committed (Raft paper section 5.4.3, Leader
Completeness).  A write that is still waiting then was certainly lost, and is proposed again.  Clients don't
notice a change of leader: they get no error, and no write is executed twice.

A queued write is certainly not in the log.  It is dropped once its client has given up, or it could take a
lock that nobody knows of, or overwrite that client's newer value.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final, Protocol

from kvnode.apply.commands import CommandKind, encode_command
from kvnode.server.core.outcomes import OnError, raise_again, tell
from kvnode.server.errors import (
    LeaderChangedError,
    LeaderFailureTimeoutError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
)
from kvnode.status import KvError

__all__ = ["SEPARATE_ENTRY_BYTES", "Done", "Proposals", "Waiter"]

#: A write of at least this size gets its own log entry, which costs less than copying it into a shared one.
SEPARATE_ENTRY_BYTES: Final = 32 << 10
#: Writes up to this size may use part of ``RESERVE_BYTES``.  Enough for a lock, a lease or a small object.
SMALL_BYTES: Final = 4 << 10
#: The memory for failed writes that may still be applied (``report_if_applied``).  Each counts with its
#: command, and _OVERDUE_ENTRY_BYTES for its callback.
OVERDUE_BYTES: Final = 4 << 20
_OVERDUE_ENTRY_BYTES: Final = 1024


class Done(Protocol):
    """Gets the outcome of one write, exactly once."""

    def __call__(self, result: object, /) -> None: ...


class Waiter(Protocol):
    """The call of the client that has asked for a write."""

    @property
    def is_cancelled(self) -> bool: ...


class _PendingWrite:
    __slots__ = ("command", "deadline_s", "done", "only_term", "term", "waiter")

    def __init__(
        self, command: bytes, deadline_s: float, done: Done, only_term: int, waiter: Waiter | None
    ) -> None:
        self.waiter = waiter
        self.command = command
        self.deadline_s = deadline_s
        self.done = done
        #: The only term in which it may be proposed, or 0 for any.
        self.only_term = only_term
        #: Term in which it was proposed; 0 while it is queued.
        self.term = 0

    def is_abandoned(self) -> bool:
        return self.waiter is not None and self.waiter.is_cancelled


class Proposals:
    """The writes that this member has accepted and not answered yet."""

    #: Maximum number of writes and bytes to hold; more are refused.  Admission control makes clients wait
    #: earlier, so these limits are reached only if nothing is applied for seconds.
    LIMIT_COUNT: Final = 10_000
    LIMIT_BYTES: Final = 128 * 2**20
    #: Extra room for the member's own commands: expired leases, lease checkpoints, alarms.
    RESERVE_COUNT: Final = 2_000
    RESERVE_BYTES: Final = 16 * 2**20

    def __init__(self, session: int, *, timeout_s: float, on_error: OnError = raise_again) -> None:
        """
        Args:
            session: 32 bits that no other process of this member ever uses.
            timeout_s: How long a write may wait.
            on_error: Handles errors that ``done`` callbacks raise.
        """
        #: Lower in a member with little memory.
        self.limit_bytes = self.LIMIT_BYTES
        self._on_error = on_error
        self._session = session << 32
        self._last_id = self._session | 0xFFFFFFFF
        self._timeout_s = timeout_s
        self._counter = 0
        self._waiting: dict[int, _PendingWrite] = {}
        self._queue: list[int] = []
        #: Whether a queued write has missed a turn.  Only then does ``take`` ask the clients.
        self.is_delayed = False
        #: The request IDs that the last ``take`` covered.
        self._last_taken_ids: list[int] = []
        self._bytes = 0
        self._is_stopped = False
        #: The request whose result ``resolve`` is delivering.
        self.answered_id = 0
        #: Its command, which ends with its payload.  So a write that may be repeated needs no copy.
        self.answered_command = b""
        #: The write that was answered last, until the next ``expire``.
        self._answered: _PendingWrite | None = None
        #: The ID and memory of the write that is being told of its failure, if it may be in the log.
        self._failing: tuple[int, int] | None = None
        #: The callbacks of ``report_if_applied`` with their memory, oldest first.
        self._overdue: dict[int, tuple[Done, int]] = {}
        self._overdue_bytes = 0
        #: About when a write last succeeded in time, unless another one has failed since.
        self.succeeded_s = -inf
        #: When the leader was lost, or None; selects the error message for a timeout.
        self.leader_lost_s: float | None = None

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def queued_count(self) -> int:
        """How many writes wait for ``take``."""
        return len(self._queue)

    def longest_wait_s(self, now_s: float) -> float:
        """Return how long the oldest write has waited."""
        for write in self._waiting.values():
            return now_s - write.deadline_s + self._timeout_s
        return 0.0

    def is_local(self, request_id: int) -> bool:
        """Return whether this process issued the ID."""
        return self._session <= request_id <= self._last_id

    def next_id(self) -> int:
        self._counter += 1
        return self._session | (self._counter & 0xFFFFFFFF)

    def add(
        self,
        kind: CommandKind,
        payload: bytes,
        done: Done,
        now_s: float,
        *,
        only_term: int = 0,
        is_own: bool = False,
        waiter: Waiter | None = None,
    ) -> None:
        """Queue one write; ``done`` is called at once if it is refused.

        With ``only_term``, it fails instead of being proposed in another term.  This is for decisions that
        rest on what only this leader knows, such as its clock.  Such writes, and the member's own
        (``is_own``), are accepted even when too many requests wait.
        """
        if self._is_stopped:
            done(StoppedError())
            return
        is_full = len(self._waiting) >= self.LIMIT_COUNT or self._bytes >= self.limit_bytes
        if is_full and not (
            self._has_reserve() if only_term or is_own else self._has_room_for_small(payload)
        ):
            done(TooManyRequestsError())
            return
        self._counter += 1
        request_id = self._session | (self._counter & 0xFFFFFFFF)
        command = encode_command(kind, request_id, payload)
        self._waiting[request_id] = _PendingWrite(command, now_s + self._timeout_s, done, only_term, waiter)
        self._queue.append(request_id)
        self._bytes += len(command)

    def _has_room_for_small(self, payload: bytes) -> bool:
        """Small writes may use half of the reserve's bytes, so that large ones can't lock them out."""
        return (
            len(payload) <= SMALL_BYTES
            and len(self._waiting) < self.LIMIT_COUNT
            and self._bytes < self.limit_bytes + self.RESERVE_BYTES // 2
        )

    def _has_reserve(self) -> bool:
        return (
            len(self._waiting) < self.LIMIT_COUNT + self.RESERVE_COUNT
            and self._bytes < self.limit_bytes + self.RESERVE_BYTES
        )

    def expect(self, done: Done, term: int, now_s: float) -> int:
        """Wait for a membership change that the caller proposes in ``term``.  Return its request ID.

        The change is never proposed again: it fails if an entry of a later term is applied first.
        """
        request_id = self.next_id()
        write = _PendingWrite(b"", now_s + self._timeout_s, done, term, None)
        write.term = term
        self._waiting[request_id] = write
        return request_id

    def forget(self, request_id: int) -> None:
        """Stop waiting for a membership change that was not proposed after all."""
        self._waiting.pop(request_id, None)

    def take(self, term: int, batch_bytes: int) -> list[bytes]:
        """Return all queued writes as entry data; several writes share an entry unless they are large.

        Args:
            term: The current term, in which they are proposed.
            batch_bytes: An entry that has reached this size takes no more writes.
        """
        self._drop_abandoned()
        self.is_delayed = False
        entry_data: list[bytes] = []
        batch: list[bytes] = []
        size = 0
        waiting = self._waiting
        wrong_term_ids: list[int] = []
        for request_id in self._queue:
            write = waiting.get(request_id)
            if write is None:
                continue
            if write.only_term and write.only_term != term:
                wrong_term_ids.append(request_id)
                continue
            write.term = term
            command = write.command
            is_large = len(command) >= SEPARATE_ENTRY_BYTES
            if batch and (is_large or size >= batch_bytes):
                entry_data.append(b"".join(batch))
                batch, size = [], 0
            batch.append(command)
            # After a large write, treat the entry as full.
            size = batch_bytes if is_large else size + len(command)
        if batch:
            entry_data.append(b"".join(batch))
        self._last_taken_ids, self._queue = self._queue, []
        if wrong_term_ids:
            self._fail(wrong_term_ids, LeaderChangedError)
        return entry_data

    def _drop_abandoned(self) -> None:
        if self.is_delayed:
            waiting = self._waiting
            abandoned = [i for i in self._queue if i in waiting and waiting[i].is_abandoned()]
            self._fail(abandoned, RequestTimeoutError)

    def resolve(self, results: Iterable[tuple[int, object]]) -> None:
        """Answer writes that were applied."""
        for request_id, result in results:
            write = self._waiting.get(request_id)
            if write is not None:
                del self._waiting[request_id]  # compiled, this is faster than ``pop``
                self._bytes -= len(write.command)
                self._answered = write
                self.answered_id = request_id
                self.answered_command = write.command
                tell(write.done, result, self._on_error)
            elif request_id in self._overdue:
                tell(self._forget_overdue(request_id), result, self._on_error)
        self.answered_command = b""

    def report_if_applied(self, done: Done) -> None:
        """Call this while a write is told of its failure.  If it is applied after all, ``done`` is told.

        A lost write is never applied, so the oldest callbacks are dropped when there are too many.
        """
        if self._failing is not None:
            request_id, size_bytes = self._failing
            self._failing = None
            while self._overdue and self._overdue_bytes + size_bytes > OVERDUE_BYTES:
                self._forget_overdue(next(iter(self._overdue)))
            self._overdue[request_id] = (done, size_bytes)
            self._overdue_bytes += size_bytes

    def _forget_overdue(self, request_id: int) -> Done:
        done, size_bytes = self._overdue.pop(request_id)
        self._overdue_bytes -= size_bytes
        return done

    def term_passed(self, term: int) -> bool:
        """Call when an entry of ``term`` was applied: requeue the writes of earlier terms, which are lost.

        Returns:
            Whether anything was queued.
        """
        lost = [request_id for request_id, write in self._waiting.items() if 0 < write.term < term]
        self._fail([i for i in lost if self._waiting[i].only_term], LeaderChangedError)
        return self._queue_again(lost)

    def dropped(self) -> None:
        """Queue the writes of the last ``take`` again, because they never left this member."""
        self._queue_again(self._last_taken_ids)

    def _queue_again(self, request_ids: list[int]) -> bool:
        pending_ids = [request_id for request_id in request_ids if request_id in self._waiting]
        for request_id in pending_ids:
            self._waiting[request_id].term = 0
        self._queue[:0] = pending_ids
        self.is_delayed = True
        return bool(pending_ids)

    def skipped_to(self, term: int) -> None:
        """Fail the writes that a snapshot up to ``term`` may or may not contain."""
        self._fail(
            [i for i, write in self._waiting.items() if 0 < write.term <= term], LeaderFailureTimeoutError
        )

    def expire(self, now_s: float) -> int:
        """Fail writes that have waited too long.  Return their number."""
        self._note_success(now_s)
        expired_ids: list[int] = []
        for request_id, write in self._waiting.items():
            # All have the same timeout, and the table keeps the order of arrival.
            if write.deadline_s > now_s:
                break
            expired_ids.append(request_id)
        lost_s = self.leader_lost_s
        after_loss = lost_s is not None and now_s - lost_s <= self._timeout_s + 1
        self._fail(expired_ids, LeaderFailureTimeoutError if after_loss else RequestTimeoutError)
        self._drop_abandoned()
        if self._queue:  # without a leader, no ``take`` empties it
            self._queue = [request_id for request_id in self._queue if request_id in self._waiting]
        return len(expired_ids)

    def _note_success(self, now_s: float) -> None:
        answered, self._answered = self._answered, None
        oldest = next(iter(self._waiting.values()), None)
        # A write that overtakes an older one proves nothing: the link may lose only large ones.
        if answered is not None and (oldest is None or oldest.deadline_s >= answered.deadline_s):
            self.succeeded_s = -inf if answered.is_abandoned() else now_s
        if oldest is not None and (oldest.deadline_s <= now_s or oldest.is_abandoned()):
            self.succeeded_s = -inf

    def stop(self) -> None:
        """Refuse new writes; waiting ones may still be answered."""
        self._is_stopped = True

    def abandon(self) -> None:
        """Fail all waiting writes, because nothing more will be applied."""
        self._is_stopped = True
        self._fail(list(self._waiting), StoppedError)

    def _fail(self, request_ids: list[int], error: Callable[[], KvError]) -> None:
        for request_id in request_ids:
            write = self._waiting.pop(request_id)
            self._bytes -= len(write.command)
            self._failing = (request_id, len(write.command) + _OVERDUE_ENTRY_BYTES) if write.term else None
            tell(write.done, error(), self._on_error)
        self._failing = None
