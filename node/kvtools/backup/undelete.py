"""Puts keys from a backup back into a running cluster."""

from collections.abc import AsyncIterator
from enum import StrEnum
from pathlib import Path

from kvclient.client import Client
from kvclient.errors import LeaseNotFoundError
from kvclient.txn import compare_mod, op_put
from kvnode.backup.replay import Replay
from kvnode.mvcc.records import key_of_record, parse_record
from kvnode.pb.kv_pb2 import KeyValue
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, split_revision_key

from kvtools.backup.archive import Archive, Progress
from kvtools.backup.catalog import Point, Window
from kvtools.backup.restoring import replayed

__all__ = ["Outcome", "keys_at", "put_back"]


class Outcome(StrEnum):
    """What happens to a key.  Only the first two write it."""

    MISSING = "missing"
    OVERWRITTEN = "overwrite"
    UNCHANGED = "unchanged"
    CHANGED = "changed"
    LEASE_ENDED = "lease-ended"


def keys_at(
    archive: Archive,
    point: Point,
    prefix: bytes,
    *,
    scratch: Path | None = None,
    on_progress: Progress = None,
) -> tuple[int, list[KeyValue]]:
    """Return the revision at a point, and the pairs that the prefix had there.  They must fit into memory."""

    def collect(replay: Replay, _: Window) -> tuple[int, list[KeyValue]]:
        live = {}
        for db_key, record in replay.records():
            if not db_key.startswith(REVISION_PREFIX) or is_seal_key(db_key):
                continue
            if (key := key_of_record(record)).startswith(prefix):
                live[key] = record
                if split_revision_key(db_key)[2]:
                    del live[key]
        return replay.revision, [parse_record(live.pop(key)) for key in sorted(live)]

    return replayed(archive, point, collect, scratch=scratch, on_progress=on_progress)


async def put_back(
    client: Client, pairs: list[KeyValue], *, overwrites: bool = False, is_dry_run: bool = True
) -> AsyncIterator[tuple[KeyValue, Outcome]]:
    """Write the missing pairs one by one, and yield what happened to each pair.

    A key that somebody writes meanwhile is left alone.  So is one whose lease has ended, because nothing
    would delete it again.
    """
    for pair in pairs:
        now = await client.get(pair.key)
        if now is not None and now.value == pair.value:
            outcome = Outcome.UNCHANGED
        elif now is not None and not overwrites:
            outcome = Outcome.CHANGED
        elif pair.lease and not (await client.lease.time_to_live(pair.lease)).grantedTTL:
            outcome = Outcome.LEASE_ENDED
        else:
            outcome = Outcome.MISSING if now is None else Outcome.OVERWRITTEN
            if not is_dry_run:
                as_seen = compare_mod(pair.key, "=", 0 if now is None else now.mod_revision)
                put = op_put(pair.key, pair.value, lease_id=pair.lease)
                try:
                    if not (await client.txn([as_seen], [put])).succeeded:
                        outcome = Outcome.CHANGED
                except LeaseNotFoundError:
                    outcome = Outcome.LEASE_ENDED
        yield pair, outcome
