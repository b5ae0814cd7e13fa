"""What `kvctl rollback` and `kvctl backup undelete` share: the phases of a run, and the line for each key."""

import json
from base64 import b64encode
from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack, aclosing, suppress
from functools import partial
from pathlib import Path

import click
from kvclient.client import Client
from kvclient.errors import CompactedError, FutureRevisionError
from kvclient.history import Ancestry, NoHistoryError, UnknownTimeError, ancestry, position_of
from kvclient.keys import as_bytes
from kvclient.keys import prefix as prefix_range
from kvnode.pb.history_pb2 import HistoryStatusResponse, Hole

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Point
from kvtools.backup.generations import check_cluster
from kvtools.backup.rollback.plan import WRITES, Mode, Outcome, Step, plan
from kvtools.backup.rollback.sources import Past, Version, from_archive, from_history
from kvtools.backup.rollback.spool import Spool, batched
from kvtools.backup.rollback.writer import write
from kvtools.changes.continuity import Break, Cause
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.snapshot import progress

__all__ = ["Job"]


class Job(ExitStack):
    """One run: `read_archive` or `read_history`, then `compare`, then perhaps `show` and `write`."""

    def __init__(self, prefix: str, mode: Mode, scratch: Path | None, *, shows_values: bool) -> None:
        super().__init__()
        self._prefix, self._mode, self._scratch = as_bytes(prefix), mode, scratch
        self._shows_values = shows_values
        self._start = session().run(self._status)
        self._versions = self.enter_context(Spool[Version](scratch))
        self._steps = self.enter_context(Spool[Step](scratch))
        #: Changes after this revision are never overwritten.
        self.seen_revision = self._start.header.revision
        #: The planned outcomes; after `write`, the real ones.
        self.counts = Counter[Outcome]()
        self.removed_with_lease = 0

    @property
    def writes(self) -> int:
        return sum(self.counts[outcome] for outcome in WRITES)

    def read_archive(self, archive: Archive, point: Point, *, allows_other_history: bool) -> Past:
        with progress("snapshot") as report:
            past = from_archive(
                archive, point, self._prefix, self._versions, scratch=self._scratch, on_progress=report
            )
        if found := session().run(lambda client: _check_history(client, archive, past)):
            problem = f"{archive.store} is not proven to be a backup of this cluster: {found.text}"
            if not allows_other_history:
                raise CommandFailedError(f"{problem}. Check --endpoints, or add --allow-other-history")
            click.echo(f"Warning: {problem}", err=True)
        return past

    def read_history(self, point: Point) -> Past:
        async def read(client: Client) -> Past:
            revision = point.revision or await client.history.revision_at(max(point.time_ms or 0, 0) / 1000)
            return await from_history(client, revision, self._prefix, self._versions)

        try:
            return session().run(read)
        except CompactedError:
            problem = f"the cluster has compacted {point}. If you have a backup, add --archive"
        except FutureRevisionError:
            problem = f"the cluster has not reached {point}: it is at revision {self.seen_revision}"
        except (NoHistoryError, UnknownTimeError) as error:
            if isinstance(error, UnknownTimeError) and error.hole.reason == Hole.FUTURE:
                raise
            problem = f"{error.text}. Use --revision, or --archive with a backup"
        raise CommandFailedError(problem)

    def compare(self, past: Past) -> None:
        async def work(client: Client) -> None:
            batches = plan(client, self._prefix, past.pairs, self.seen_revision, self._mode)
            async with aclosing(batches):
                async for steps in batches:
                    self._record(steps)

        try:
            session().run(work)
        except CompactedError:
            raise CommandFailedError(
                f"revision {self.seen_revision} was compacted before all keys were compared with it."
                " Nothing was written. Start again from the present state"
            ) from None

    def show(self) -> None:
        for steps in batched(self._steps.read(), Step.size_bytes):
            self._print(steps)

    def write(self, *, was_shown: bool) -> None:
        """Print what happens to each key.  If the plan ``was_shown``, print only where it fails."""

        async def work(client: Client) -> None:
            if not _continues(await self._status(client), self._start):
                raise CommandFailedError(
                    "the cluster was restored or replaced meanwhile. Nothing was written"
                )
            wanted = WRITES if was_shown else set(Outcome)
            for outcome in wanted:
                del self.counts[outcome]
            batches = write(client, (step for step in self._steps.read() if step.outcome in wanted))
            async with aclosing(batches):
                async for steps in batches:
                    self.counts.update(step.outcome for step in steps)
                    self._print(step for step in steps if not (was_shown and step.outcome in WRITES))

        session().run(work)

    async def _status(self, client: Client) -> HistoryStatusResponse:
        with suppress(NoHistoryError):
            return await client.history.status()
        response = await client.range(prefix_range(self._prefix).key, count_only=True)
        return HistoryStatusResponse(header=response.header)

    def _record(self, steps: list[Step]) -> None:
        self.counts.update(step.outcome for step in steps)
        if self._mode is Mode.ROLLBACK:
            steps = [step for step in steps if step.outcome is not Outcome.UNCHANGED]
            self.removed_with_lease += sum(step.outcome is Outcome.REMOVED for step in steps if step.lease_id)
        self._steps.append(steps)

    def _print(self, steps: Iterable[Step]) -> None:
        line = partial(_text_line, is_hex=session().is_hex) if session().is_plain else _json_line
        if lines := [line(step, self._shown(step)) for step in steps]:
            click.echo("\n".join(lines))

    def _shown(self, step: Step) -> dict[str, bytes]:
        if not self._shows_values:
            return {"key": step.key}
        if self._mode is Mode.ROLLBACK and step.outcome is Outcome.OVERWRITTEN:
            return {"key": step.key, "present_value": step.seen_value, "value": step.value}
        return {"key": step.key, "value": step.value}


def _text_line(step: Step, shown: dict[str, bytes], *, is_hex: bool) -> str:
    key, *values = [data.hex() if is_hex else repr(data)[2:-1] for data in shown.values()]
    text = f"{key} {' -> '.join(values)}" if values else key
    return step.outcome.ljust(12) + text + (step.reason and f" ({step.reason})")


def _json_line(step: Step, shown: dict[str, bytes]) -> str:
    encoded = {name: b64encode(data).decode() for name, data in shown.items()}
    return json.dumps({"outcome": step.outcome} | encoded | ({"reason": step.reason} if step.reason else {}))


async def _check_history(client: Client, archive: Archive, past: Past) -> Break | None:
    found = await check_cluster(client, archive, past.generation, past.revision)
    if found and found.cause is Cause.UNPROVEN:
        # The cluster has often compacted the wanted revision, but not the archive's last one.
        last = archive.catalog_for(Point(generation=past.generation)).choose(Point()).last_revision
        if last > past.revision:
            return await check_cluster(client, archive, past.generation, last)
    return found


def _continues(now: HistoryStatusResponse, start: HistoryStatusResponse) -> bool:
    """In another history, a key may have the same mod revision and another value."""
    if start.lineage.id:  # UNKNOWN: the history is the same, and has no term for that revision.
        return ancestry(position_of(start.lineage), now.lineage) in (Ancestry.ANCESTOR, Ancestry.UNKNOWN)
    return now.header.cluster_id == start.header.cluster_id and now.header.revision >= start.header.revision
