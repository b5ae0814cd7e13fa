"""Digests of the keys in a backup.  Unlike HashKV, they don't depend on compactions."""

from typing import NamedTuple

from kvnode.backup.replay import Replay
from kvnode.mvcc.records import parse_record
from kvnode.storage.keyspace import REVISION_PREFIX, is_seal_key, split_revision_key

from kvtools.backup.window import Window
from kvtools.changes.continuity import digest_of

__all__ = ["Digests", "digests_of"]


class Digests(NamedTuple):
    """What `continuity.digest_at` gives for the revisions of a snapshot and of its replay."""

    snapshot: int
    result: int
    #: The first replayed revision that doesn't follow from the keys before it, or 0.
    misfit: int


def digests_of(replay: Replay, window: Window) -> Digests:
    # Version and digest of each key.  As one number, they need a third of a tuple's memory.
    live: dict[bytes, int] = {}
    total = of_snapshot = misfit = 0
    for db_key, record in replay.records():
        if not db_key.startswith(REVISION_PREFIX) or is_seal_key(db_key):
            continue
        (revision, _, is_deletion), pair = split_revision_key(db_key), parse_record(record)
        version, digest = divmod(live.pop(pair.key, 0), 1 << 64)
        total -= digest
        if not is_deletion:
            total += (digest := digest_of(pair))
            live[pair.key] = pair.version << 64 | digest
        if revision <= window.snapshot.revision:
            of_snapshot = total
        elif not (version > 0 if is_deletion else pair.version == version + 1):
            misfit = misfit or revision
    return Digests(of_snapshot, total, misfit)
