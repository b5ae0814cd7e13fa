"""Writes a plan in rounds, and checks after each what its transactions' comparisons can't see.

A round runs on one connection.  After a failure it is repeated on another, if the cluster there still has
the earlier rounds.  Where nothing could prove that, the whole run has only one connection.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, nullcontext, suppress
from itertools import chain, islice
from typing import Final

from kvclient.client import Client
from kvclient.errors import KvClientError
from kvclient.history import Ancestry, NoHistoryError, ancestry, position_of
from kvclient.keys import prefix as prefix_range
from kvclient.pinned import ConnectionLostError, pinned
from kvnode.pb.history_pb2 import HistoryStatusResponse
from kvnode.status import StatusCode

from kvtools.backup.rollback.deletions import Deletions
from kvtools.backup.rollback.plan import Outcome, Step
from kvtools.backup.rollback.spool import batched
from kvtools.backup.rollback.writer import write, write_batch
from kvtools.changes.errors import BackupError

__all__ = ["ReplacedError", "Rounds", "can_reconnect", "is_transient", "status_of"]

_ROUND_BATCHES: Final = 32
#: Enough for an election, or for a member's restart.
_RETRIES: Final = 10
_RETRY_S: Final = 1.0


class ReplacedError(BackupError):
    """The cluster no longer has the history that the plan was made for, or the earlier rounds."""


async def status_of(
    client: Client, prefix: bytes, former: HistoryStatusResponse | None = None
) -> HistoryStatusResponse:
    """Return where the cluster is.  Raises ReplacedError if it has not passed through ``former``."""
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
        self._prefix, self._status = prefix, status
        self.deletions = Deletions(prefix, revision)

    async def write(self, client: Client, steps: Iterable[Step]) -> AsyncGenerator[list[Step], None]:
        """Yield the steps, which must be in key order, with their real outcomes.

        Unless `can_reconnect`, the client must be the pinned one that has read the status.
        """
        reconnects = can_reconnect(self._status)
        batches = batched(steps, Step.size_bytes)
        rounds = iter(lambda: list(chain.from_iterable(islice(batches, _ROUND_BATCHES))), [])
        pending, failures = next(rounds, None), 0
        while pending:
            try:
                connection = pinned(client) if reconnects else nullcontext(client)
                async with connection as one, self.deletions.watching():
                    await self._catch_up(one)
                    while pending:
                        yield await self._write_round(one, pending)
                        pending, failures = next(rounds, None), 0
            except KvClientError as error:
                failures += 1
                if failures > _RETRIES or not (reconnects and is_transient(error)):
                    raise
                await asyncio.sleep(_RETRY_S)

    async def _catch_up(self, client: Client) -> None:
        self._status = await status_of(client, self._prefix, self._status)
        await self.deletions.catch_up(client, self._status.header.revision)

    async def _write_round(self, client: Client, steps: list[Step]) -> list[Step]:
        written: dict[bytes, int] = {}
        steps = [step._replace(outcome=Outcome.CHANGED) if self._deleted_at(step) else step for step in steps]
        async with aclosing(write(client, steps, written)) as batches:
            steps = [step async for batch in batches for step in batch]
        await self._catch_up(client)
        for index, step in enumerate(steps):
            if deleted := self._deleted_at(step):
                steps[index] = await _settle(client, step, deleted, written.get(step.key, 0))
        self.deletions.forget_until(steps[-1].key)
        return steps

    def _deleted_at(self, step: Step) -> int:
        return self.deletions.first.get(step.key, 0) if step.outcome is Outcome.MISSING else 0


async def _settle(client: Client, step: Step, deleted: int, written: int) -> Step:
    """Take a put back if it came after the deletion.  ``written`` is 0 if the put's answer was lost."""
    if 0 < written < deleted:
        return step
    if written:
        await write_batch(client, [step._replace(outcome=Outcome.REMOVED, seen_revision=written)])
    return step._replace(outcome=Outcome.CHANGED)


def is_transient(error: KvClientError) -> bool:
    is_silent = error.code in (StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED)
    return is_silent or error.is_maybe_applied or isinstance(error, ConnectionLostError)


def _continues(now: HistoryStatusResponse, start: HistoryStatusResponse) -> bool:
    """In another history, a key may have the same mod revision and another value."""
    if start.lineage.id:
        position = position_of(start.lineage)
        return ancestry(position, now.lineage) is (
            Ancestry.ANCESTOR if position.term_id else Ancestry.UNKNOWN
        )
    # The connection is the same, but it may end at a proxy.
    return now.header.cluster_id == start.header.cluster_id and now.header.revision >= start.header.revision
