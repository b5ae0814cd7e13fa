"""Writes a rollback's plan in rounds of several transactions.

After each round, it checks for two things that a transaction can't detect: a key that somebody has created
and deleted again, and a cluster that was restored or replaced.

The next round's transactions are already in flight during that check.  A batch (the steps of one transaction)
is *unchecked* until the check after its round has passed.

After a transient error, the unchecked batches are retried on a new connection.  The cluster must first prove,
by its history and term IDs, that it still has the checked writes.  If it doesn't record these IDs (see
`can_reconnect`), the whole rollback must use one connection.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing, nullcontext, suppress
from itertools import islice
from typing import Final

from kvclient._services.client import Client
from kvclient._services.history import NoHistoryError
from kvclient._services.pinned import ConnectionLostError, pinned
from kvclient.errors import KvClientError
from kvclient.history import Ancestry, ancestry, position_of
from kvclient.keys import prefix as prefix_range
from kvnode.pb.history_pb2 import HistoryStatusResponse
from kvnode.status import StatusCode

from kvtools.backup.rollback.deletions import Deletions
from kvtools.backup.rollback.plan import Outcome, Step
from kvtools.backup.rollback.spool import batched
from kvtools.backup.rollback.writer import BatchResult, write, write_batch
from kvtools.changes.errors import BackupError

__all__ = ["ReplacedError", "Rounds", "can_reconnect", "is_transient", "status_of"]

_ROUND_BATCHES: Final = 32
#: Enough for an election, or for a member's restart.
_RETRIES: Final = 10
_RETRY_S: Final = 1.0
_MAY_BE_BACK: Final = "it was deleted meanwhile, and an interrupted write may have put it back"


class ReplacedError(BackupError):
    """The cluster no longer has the history that the plan was made for, or has lost earlier rounds."""


async def status_of(
    client: Client, prefix: bytes, former: HistoryStatusResponse | None = None
) -> HistoryStatusResponse:
    """Return the cluster's history and revision.  Raise ReplacedError unless they continue ``former``."""
    status = None
    with suppress(NoHistoryError):
        status = await client.history.status()
    if status is None:
        response = await client.range(prefix_range(prefix).key, count_only=True)
        status = HistoryStatusResponse(header=response.header)
    if former is not None and not _continues(status, former):
        raise ReplacedError("the cluster was restored or replaced meanwhile. Start again")
    return status


def can_reconnect(status: HistoryStatusResponse) -> bool:
    """Return whether a new connection can prove that it leads to the same history."""
    lineage = status.lineage
    return bool(lineage.id and (lineage.revision <= 1 or position_of(lineage).term_id))


class Rounds:
    """Writes to the cluster that had ``status``.  Keys that others delete after ``revision`` stay deleted."""

    def __init__(self, prefix: bytes, status: HistoryStatusResponse, revision: int) -> None:
        self._prefix = prefix
        self._status = status
        self.deletions = Deletions(prefix, revision)
        self._unchecked_batches = deque[list[Step]]()

    async def write(self, client: Client, steps: Iterable[Step]) -> AsyncGenerator[list[Step], None]:
        """Yield the steps with their real outcomes.

        Unless `can_reconnect`, the client must be pinned to the connection on which the status was read.
        """
        reconnects = can_reconnect(self._status)
        batches = batched(steps, Step.size_bytes)
        self._unchecked_batches.extend(islice(batches, 1))
        failures = 0
        while self._unchecked_batches:
            try:
                connection = pinned(client) if reconnects else nullcontext(client)
                async with connection as connected, self.deletions.watching():
                    await self._catch_up(connected)
                    async with aclosing(write(connected, self._to_send(batches))) as results:
                        while sent := await _next_round(results):
                            yield await self._check(connected, sent)
                            failures = 0
            except KvClientError as error:
                failures += 1
                if failures > _RETRIES or not (reconnects and is_transient(error)):
                    raise
                await asyncio.sleep(_RETRY_S)

    async def _catch_up(self, client: Client) -> None:
        self._status = await status_of(client, self._prefix, self._status)
        await self.deletions.catch_up(client, self._status.header.revision)

    def _to_send(self, batches: Iterator[list[Step]]) -> Iterator[list[Step]]:
        yield from map(self._without_deleted, list(self._unchecked_batches))
        for batch in batches:
            self._unchecked_batches.append(batch)
            yield self._without_deleted(batch)

    def _without_deleted(self, steps: list[Step]) -> list[Step]:
        if not self.deletions.first:
            return steps
        return [step._replace(outcome=Outcome.CHANGED) if self._deleted_at(step) else step for step in steps]

    async def _check(self, client: Client, sent: list[BatchResult]) -> list[Step]:
        await self._catch_up(client)
        checked: list[Step] = []
        for planned, (steps, written) in zip(self._unchecked_batches, sent, strict=False):
            start = len(checked)
            checked += steps
            for index, step in enumerate(planned if self.deletions.first else (), start):
                if deleted_revision := self._deleted_at(step):
                    checked[index] = await _undo_late_put(
                        client, step, deleted_revision, written.get(step.key, 0)
                    )
        for _ in sent:
            self._unchecked_batches.popleft()
        self.deletions.forget(step.key for step in checked)
        return checked

    def _deleted_at(self, step: Step) -> int:
        return self.deletions.first.get(step.key, 0) if step.outcome is Outcome.MISSING else 0


async def _next_round(results: AsyncGenerator[BatchResult, None]) -> list[BatchResult]:
    sent: list[BatchResult] = []
    while len(sent) < _ROUND_BATCHES and (batch := await anext(results, None)):
        sent.append(batch)
    return sent


async def _undo_late_put(client: Client, step: Step, deleted_revision: int, put_revision: int) -> Step:
    """Undo the rollback's put if it came after another client's deletion of the key.

    ``put_revision`` is 0 if no put is known.
    """
    if 0 < put_revision < deleted_revision:
        return step
    if put_revision:
        await write_batch(client, [step._replace(outcome=Outcome.REMOVED, seen_revision=put_revision)])
    current = await client.get(step.key)
    # A newly created key with our value may come from a put of ours whose response was lost.  But another
    # client could have written the same value, so leave the key and only tell the user.
    may_be_ours = current is not None and (current.version, current.value) == (1, step.value)
    return step._replace(outcome=Outcome.CHANGED, reason=_MAY_BE_BACK if may_be_ours else "")


def is_transient(error: KvClientError) -> bool:
    is_unavailable = error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
    return is_unavailable or error.is_maybe_applied or isinstance(error, ConnectionLostError)


def _continues(now: HistoryStatusResponse, start: HistoryStatusResponse) -> bool:
    """Whether the history is the same.  In another one, equal mod revisions don't mean equal values."""
    if start.lineage.id:
        position = position_of(start.lineage)
        return ancestry(position, now.lineage) is (
            Ancestry.ANCESTOR if position.term_id else Ancestry.UNKNOWN
        )
    return now.header.cluster_id == start.header.cluster_id and now.header.revision >= start.header.revision
