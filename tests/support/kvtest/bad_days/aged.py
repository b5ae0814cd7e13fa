"""Makes the data directory of a member whose counters are about to pass a power of two."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path

from kvnode.apply.genesis import write_genesis
from kvnode.apply.membership import MemberRecord
from kvnode.mvcc.compaction import COMPACT_KEY
from kvnode.raft.storage import genesis
from kvnode.server.cluster.ids import cluster_id, founding_member_ids
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.directory.identity import Identity
from kvnode.storage.engine import Engine
from kvnode.storage.engines import DiskEngines
from kvnode.storage.seal import seal_record
from kvnode.storage.wal import engine as wal
from kvnode.storage.wal import segments as wal_format

__all__ = ["create_aged", "first_count"]

_TOKEN = "etcd-cluster"
#: So small that a story soon needs the next segment.
_SEGMENT_BYTES = 1024


def first_count(bits: int) -> int:
    """Nothing comes after 2^63, so leave room there for the story and its restores."""
    return 2**bits - (4 if bits < 63 else 2**48)


def create_aged(path: Path, name: str, peer_urls: Mapping[str, Sequence[str]], bits: int) -> None:
    """Found an empty member with a high revision, log index, term and file numbers."""
    count, ids = first_count(bits), founding_member_ids(peer_urls, _TOKEN)
    identity = Identity(cluster_id=cluster_id(ids.values(), _TOKEN), member_id=ids[name])
    members = [MemberRecord(ids[each], each, tuple(peer_urls[each]), (), is_learner=False) for each in ids]

    class Engines(DiskEngines):
        def log(self, path: Path, *, create: bool) -> wal.WalEngine:
            path.mkdir(exist_ok=True)
            number = 2 ** min(bits, 53) - 1  # a name has 16 digits
            os.close(wal_format.create_segment(str(path), number, 0, _SEGMENT_BYTES).descriptor)
            return super().log(path, create=False)

    def fill(engine: Engine) -> None:
        write_genesis(engine, identity.cluster_id, members)
        batch = engine.batch()
        batch.put(*seal_record(count, count, count + 2, count, 0))
        batch.put(COMPACT_KEY, count.to_bytes(8, "big"))
        engine.write(batch, sync=True)

    start = genesis(list(ids.values()))._replace(index=count, term=count + 2)
    with DataDirectory(path, Engines()) as directory:
        directory.create(identity, start, fill).close()
    # LevelDB goes on after the highest number that it finds, and pads its numbers to six digits.
    (next(path.rglob("state-*")) / "999996.log").touch()
