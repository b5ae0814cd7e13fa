"""The public API for undeleting a list of pairs in memory.  kvctl uses `rollback`, which streams."""

from collections.abc import AsyncIterator
from pathlib import Path

from kvclient._services.client import Client
from kvnode.pb.kv_pb2 import KeyValue

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Point
from kvtools.backup.rollback.plan import Mode, Outcome, check_leases, decide
from kvtools.backup.rollback.sources import Version, from_archive
from kvtools.backup.rollback.spool import Spool
from kvtools.backup.rollback.writer import write_batch

__all__ = ["Outcome", "keys_at", "put_back"]


def keys_at(
    archive: Archive,
    point: Point,
    prefix: bytes,
    *,
    scratch: Path | None = None,
    on_progress: Progress = None,
) -> tuple[int, list[KeyValue]]:
    """Return the revision at a point, and the pairs that the prefix had there."""
    with Spool[Version](scratch) as spool:
        past = from_archive(archive, point, prefix, spool, scratch=scratch, on_progress=on_progress)
        return past.revision, list(past.pairs)


async def put_back(
    client: Client, pairs: list[KeyValue], *, overwrites: bool = False, is_dry_run: bool = True
) -> AsyncIterator[tuple[KeyValue, Outcome]]:
    """Write the missing pairs one by one, and yield what happened to each pair."""
    mode = Mode.OVERWRITE if overwrites else Mode.UNDELETE
    for pair in pairs:
        steps = await check_leases(client, [decide(pair, await client.get(pair.key), mode)])
        (step,) = steps if is_dry_run else await write_batch(client, steps)
        yield pair, step.outcome
