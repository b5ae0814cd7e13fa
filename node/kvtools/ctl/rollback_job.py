"""The phases and the per-key output that `kvctl rollback`, `import` and `backup undelete` share.

Each command compares a desired state of a prefix with the cluster.  The result is a plan with one `Step` per
key.  It is kept in a temporary file (`Spool`), so that memory doesn't grow with the data.
"""

import json
from base64 import b64encode
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, aclosing, nullcontext, suppress
from pathlib import Path

from kvclient._services.client import Client
from kvclient._services.history import NoHistoryError, UnknownTimeError
from kvclient.errors import CompactedError, FutureRevisionError, KvClientError
from kvclient.keys import as_bytes
from kvnode.pb.history_pb2 import Hole
from kvnode.pb.kv_pb2 import KeyValue

from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Point
from kvtools.backup.generations import check_cluster
from kvtools.backup.plan import Request, plan_restore
from kvtools.backup.rollback.plan import WRITES, Mode, Outcome, Step, plan
from kvtools.backup.rollback.rounds import Rounds, status_of
from kvtools.backup.rollback.sources import DesiredState, Version, from_archive, from_history
from kvtools.backup.rollback.spool import Spool
from kvtools.backup.rollback.writer import refusal_of
from kvtools.changes.continuity import Cause, Mismatch
from kvtools.ctl.difference import change, readable
from kvtools.ctl.key_progress import key_progress
from kvtools.ctl.rollback_link import Link
from kvtools.ctl.session import CommandFailedError, session
from kvtools.ctl.snapshot import progress
from kvtools.output.stdout import echo, is_terminal

__all__ = ["Job"]

_VERIFY_TRIES = 3
#: A member with less than _LOW_SPACE_RATIO of its store free may refuse puts to a prefix that takes more than
#: _PREFIX_SHARE of the free space.  `Job._may_run_out_of_space` uses these values to predict that.  Both are
#: a little stricter than the member's limits in `kvnode.api.quotas.history`.
_LOW_SPACE_RATIO, _PREFIX_SHARE = 0.2, 0.05
#: The estimated storage overhead of one put, besides its key and value.
_RECORD_BYTES = 32


class Job(ExitStack):
    """One run: `read_archive` or `read_history`, then `compare`, then perhaps `show`, `write`, `verify`."""

    def __init__(self, prefix: str, mode: Mode, scratch: Path | None, *, shows_values: bool) -> None:
        super().__init__()
        self._prefix = as_bytes(prefix)
        self._mode = mode
        self._scratch = scratch
        self._shows_values = shows_values
        self._shows_difference = mode not in (Mode.UNDELETE, Mode.OVERWRITE)
        self._largest_put: Step | None = None
        with ExitStack() as opened:
            self._versions = opened.enter_context(Spool[Version](scratch))
            # Plain tuples, because pickling named ones takes several times as long.
            self._steps = opened.enter_context(Spool[tuple[object, ...]](scratch))
            #: The keys, values and leases that a rollback must end with.
            self._expected_pairs = opened.enter_context(Spool[tuple[bytes, bytes, int]](scratch))
            self._link = Link(self._prefix, opened)
            self.push(opened.pop_all())
        #: Changes after this revision are never overwritten.
        self.seen_revision = self._link.start.header.revision
        #: The planned outcomes; after `write`, the actual outcomes.
        self.counts = Counter[Outcome]()
        #: ``removed_with_lease`` counts the leased keys that the plan deletes.  ``with_newer_value`` counts
        #: the keys that keep their current value, because the lease of their old value has ended.
        self.removed_with_lease = self.with_newer_value = 0
        #: True if missing keys were recreated although a compaction hid the deletions after `seen_revision`.
        #: The job may then have undone another client's deletion.
        self.may_have_missed_deletions = False
        #: How many keys have their old value again, although somebody has deleted them meanwhile.
        self.maybe_recreated = 0
        #: The keys already reported as not rolled back, so that `verify` doesn't report them again.
        self._reported_keys: set[bytes] = set()
        self._put_bytes = 0

    @property
    def writes(self) -> int:
        return sum(self.counts[outcome] for outcome in WRITES)

    def read_archive(self, archive: Archive, point: Point, *, allows_other_history: bool) -> DesiredState:
        listing, cluster_id = archive.listing_of_clusters(), self._link.start.header.cluster_id
        has_folders = any(history.folder for history in listing.histories)
        chosen = plan_restore(Request(point, cluster_id=cluster_id if has_folders else None), listing)
        archive = archive.within(chosen.history.folder)
        with progress("snapshot") as report:
            past = from_archive(
                archive, chosen, self._prefix, self._versions, scratch=self._scratch, on_progress=report
            )
        if chosen.history.catalog.cluster_id in listing.predecessors(cluster_id):
            return past
        if mismatch := self._link.run(lambda client: _check_history(client, archive, past)):
            problem = f"{archive.store} can't be verified as a backup of this cluster: {mismatch.text}"
            if not allows_other_history and mismatch.cause is not Cause.UNPROVEN:
                raise CommandFailedError(f"{problem}. Check --endpoints, or add --allow-other-history")
            echo(f"Warning: {problem}", err=True)
        return past

    def read_history(self, point: Point) -> DesiredState:
        async def read(client: Client) -> DesiredState:
            revision = point.revision or await client.history.revision_at(max(point.time_ms or 0, 0) / 1000)
            return await from_history(client, revision, self._prefix, self._versions)

        try:
            return self._link.run(read)
        except CompactedError:
            problem = f"the cluster has compacted {point}. If you have a backup, add --archive"
        except FutureRevisionError:
            problem = f"the cluster has not reached {point}: it is at revision {self.seen_revision}"
        except (NoHistoryError, UnknownTimeError) as error:
            if isinstance(error, UnknownTimeError) and error.hole.reason == Hole.FUTURE:
                raise
            problem = f"{error.text}. Use --revision, or --archive with a backup"
        raise CommandFailedError(problem)

    def compare(self, past: DesiredState) -> None:
        async def work(client: Client) -> None:
            batches = plan(client, self._prefix, past.pairs, self.seen_revision, self._mode)
            async with aclosing(batches):
                async for steps in batches:
                    self._record(steps)
                    report(self.counts.total())
            await status_of(client, self._prefix, self._link.start)

        try:
            with key_progress("comparing") as report:
                self._link.run(work)
        except CompactedError:
            raise CommandFailedError(
                f"revision {self.seen_revision} was compacted before all keys were compared with it."
                " Nothing was written. Start again from the present state"
            ) from None

    def show(self) -> None:
        for steps in self._steps.batches():
            self._print(map(Step._make, steps))

    def check_writable(self) -> None:
        """Refuse etcd's gRPC proxy: through it, `write` can't detect that the cluster was restored."""
        self._link.refuse_proxy()

    def oversized_put(self) -> Step | None:
        """Return the plan's largest put with the reason, if the cluster would refuse it."""
        if (step := self._largest_put) is None:
            return None
        reason = self._link.run(lambda client: refusal_of(client, step))
        return step._replace(reason=reason) if reason else None

    def write(self, *, was_shown: bool) -> None:
        """Write the plan, and print each key's outcome.  If the plan ``was_shown``, print only failures."""
        rounds = Rounds(self._prefix, self._link.start, self.seen_revision)

        async def work(client: Client) -> None:
            outcomes = WRITES if was_shown else frozenset(Outcome)
            puts_first = self.counts[Outcome.REMOVED] and await self._may_run_out_of_space(client)
            for outcome in outcomes:
                del self.counts[outcome]
            if puts_first:
                await send(client, outcomes - {Outcome.REMOVED})
                if self.counts[Outcome.REFUSED]:
                    raise CommandFailedError(
                        "the store is nearly full, so keys were refused, and none was removed. Raise its"
                        " quota, and repeat this. A compaction would delete the earlier revisions"
                    )
            await send(client, frozenset({Outcome.REMOVED}) if puts_first else outcomes)

        async def send(client: Client, outcomes: frozenset[Outcome]) -> None:
            planned = self._shrinking_steps_first() if was_shown else map(Step._make, self._steps.read())
            batches = rounds.write(client, (step for step in planned if step.outcome in outcomes))
            async with aclosing(batches):
                async for steps in batches:
                    self._count(steps)
                    self.maybe_recreated += sum(
                        step.outcome is Outcome.CHANGED for step in steps if step.reason
                    )
                    shown = (step for step in steps if not (was_shown and step.outcome in WRITES))
                    self._print(sorted(shown, key=lambda step: step.key))
                    if report:
                        report(self.writes)
            self.may_have_missed_deletions = rounds.deletions.has_gap and self.counts[Outcome.MISSING] > 0

        with key_progress("writing", self.writes) if was_shown else nullcontext() as report:
            self._link.run(work)

    def verify(self) -> None:
        """Compare the prefix with the desired state again, and report the keys that still differ.

        The transactions in `write` guard only the keys that they write.  They don't detect that another
        client has created or changed other keys under the prefix.
        """

        async def work(client: Client) -> None:
            revision = (await status_of(client, self._prefix, self._link.start)).header.revision
            pairs = (
                KeyValue(key=key, value=value, lease=lease)
                for key, value, lease in self._expected_pairs.read()
            )
            async with aclosing(plan(client, self._prefix, pairs, revision, self._mode)) as batches:
                async for steps in batches:
                    changed = [
                        step._replace(outcome=Outcome.CHANGED, reason="")
                        for step in steps
                        if (step.outcome in WRITES or step.keeps_newer_value)
                        and step.key not in self._reported_keys
                    ]
                    self._count(changed)
                    self._print(changed)

        for _ in range(_VERIFY_TRIES):
            with suppress(CompactedError):
                return self._link.run(work)
        raise CommandFailedError("the keys were written, but compactions kept the result from being checked")

    async def _may_run_out_of_space(self, client: Client) -> bool:
        """Whether the store may be too full for the puts, which must then come before the removals.

        Deleting frees no space until a compaction.  It adds to the prefix's history, and a nearly full member
        refuses puts to a prefix with too much history.
        """
        with suppress(KvClientError):  # not every user may ask
            status = await client.maintenance.status()
            free_bytes = status.dbSizeQuota - max(status.dbSize, status.dbSizeInUse) - self._put_bytes
            needed_bytes = min(_LOW_SPACE_RATIO * status.dbSizeQuota, self._put_bytes / _PREFIX_SHARE)
            return status.dbSizeQuota > 0 and free_bytes < needed_bytes
        return False

    def _shrinking_steps_first(self) -> Iterator[Step]:
        """Yield the steps that free quota first, so that no write exceeds a quota unless the result does."""
        for makes_room in (True, False):
            yield from (step for step in map(Step._make, self._steps.read()) if step.makes_room is makes_room)

    def _count(self, steps: list[Step]) -> None:
        self.counts.update(step.outcome for step in steps)
        self.with_newer_value += sum(step.keeps_newer_value for step in steps if step.lease_id)
        if self._mode is Mode.ROLLBACK:
            failures = Outcome.CHANGED, Outcome.REFUSED
            self._reported_keys.update(
                step.key for step in steps if step.outcome in failures or step.keeps_newer_value
            )

    def _record(self, steps: list[Step]) -> None:
        self._count(steps)
        if self._mode is Mode.ROLLBACK:
            old = (step for step in steps if step.outcome is not Outcome.REMOVED)
            self._expected_pairs.append([(step.key, step.value, step.lease_id) for step in old])
        if self._shows_difference:
            steps = [step for step in steps if step.outcome is not Outcome.UNCHANGED]
            self.removed_with_lease += sum(step.outcome is Outcome.REMOVED for step in steps if step.lease_id)
        kinds = Outcome.MISSING, Outcome.OVERWRITTEN
        self._put_bytes += sum(
            len(step.key) + len(step.value) + _RECORD_BYTES for step in steps if step.outcome in kinds
        )
        puts = (step for step in (*steps, self._largest_put) if step and step.outcome in kinds)
        self._largest_put = max(puts, key=lambda step: 2 * len(step.key) + len(step.value), default=None)
        self._steps.append(list(map(tuple, steps)))

    def _print(self, steps: Iterable[Step]) -> None:
        text_of = bytes.hex if session().is_hex else _escaped
        if not session().is_plain:
            lines = [_json_line(step, self._printed_fields(step)) for step in steps]
        elif is_terminal() and not session().is_hex:  # Scripts rely on one line for each key.
            lines = [_readable_lines(step, *self._printed_fields(step).values()) for step in steps]
        elif self._shows_values:
            lines = [_text_line(step, *map(text_of, self._printed_fields(step).values())) for step in steps]
        else:
            lines = [_text_line(step, text_of(step.key)) for step in steps]
        if lines:
            echo("\n".join(lines))

    def _printed_fields(self, step: Step) -> dict[str, bytes]:
        if not self._shows_values:
            return {"key": step.key}
        if self._shows_difference and step.outcome is Outcome.OVERWRITTEN:
            return {"key": step.key, "present_value": step.seen_value, "value": step.value}
        return {"key": step.key, "value": step.value}


def _escaped(data: bytes) -> str:
    return repr(data)[2:-1]


def _text_line(step: Step, key: str, *values: str) -> str:
    text = f"{key} {' -> '.join(values)}" if values else key
    return step.outcome.ljust(12) + text + (step.reason and f" ({step.reason})")


def _readable_lines(step: Step, key: bytes, *values: bytes) -> str:
    if len(values) == 2:
        return _text_line(step, readable(key) + change(*values))
    return _text_line(step, *map(readable, (key, *values)))


def _json_line(step: Step, shown: dict[str, bytes]) -> str:
    encoded = {name: b64encode(data).decode() for name, data in shown.items()}
    return json.dumps({"outcome": step.outcome} | encoded | ({"reason": step.reason} if step.reason else {}))


async def _check_history(client: Client, archive: Archive, past: DesiredState) -> Mismatch | None:
    mismatch = await check_cluster(client, archive, past.generation, past.revision)
    if mismatch and mismatch.cause is Cause.UNPROVEN:
        # The check is inconclusive if the cluster has compacted the revision to roll back to.  Retry with the
        # archive's last revision, which the cluster is more likely to still have.
        last = archive.catalog_for(Point(generation=past.generation)).choose(Point()).last_revision
        if last > past.revision:
            return await check_cluster(client, archive, past.generation, last)
    return mismatch
