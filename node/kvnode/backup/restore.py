"""Creates the data directory of one member of a new cluster from a snapshot.

The new cluster has the snapshot's keys, leases and revisions.  Every member restores from the same file with
the same ``initial_cluster`` and token, and so computes the same IDs without talking to the others.  The
snapshot's SHA-256 is part of the IDs.  So no member of the old cluster, or of another restore, can be taken
for one of this cluster, even if token and URLs are the same.
"""

import hashlib
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from os.path import realpath
from pathlib import Path

from kvnode.apply.history import History
from kvnode.apply.levels import ClusterLevel
from kvnode.apply.membership import MemberRecord, write_members
from kvnode.apply.quotas.ledger import USAGE_KEY
from kvnode.backup.replay import Replay
from kvnode.config.urls import normalized
from kvnode.etcd_files.importing import EtcdSnapshot
from kvnode.etcd_files.opening import open_snapshot
from kvnode.mvcc.compaction import COMPACT_KEY
from kvnode.mvcc.revision import MAX_COPIED_REVISION, MAX_RAISED_REVISION
from kvnode.raft.storage import GENESIS_INDEX, GENESIS_TERM, genesis
from kvnode.raft.types import MemberId
from kvnode.storage.directory.data_dir import HARMLESS_NAMES, DataDirectory, EngineFactory
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.layout import is_own_link
from kvnode.storage.engine import Engine, WriteBatch
from kvnode.storage.errors import StorageError
from kvnode.storage.keyspace import (
    ALARM_PREFIX,
    MEMBER_PREFIX,
    REMOVED_PREFIX,
    prefix_end,
)
from kvnode.storage.seal import FIRST_REVISION, seal_record
from kvnode.storage.snapshots import SnapshotSource
from kvnode.storage.wal.engine import segment_files

__all__ = ["RestoreResult", "RestoreTargetError", "restore"]


class RestoreTargetError(StorageError):
    """The target is not empty; a restore never overwrites data."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreResult:
    """What ``restore`` has created."""

    cluster_id: int
    member_id: int
    #: The current revision of the restored store.
    revision: int
    compact_revision: int
    #: What the user should know about the snapshot.
    warnings: tuple[str, ...] = ()
    had_etcds_format: bool = False


def restore(
    snapshot: str | Path | SnapshotSource | EtcdSnapshot,
    data_dir: str | Path,
    *,
    engines: EngineFactory,
    name: str,
    initial_cluster: Mapping[str, Sequence[str]],
    initial_cluster_token: str,
    bump_revision: int = 0,
    min_revision: int = 0,
    mark_compacted: bool = False,
    wal_dir: Path | None = None,
    checks_hash: bool = True,
) -> RestoreResult:
    """Create the data directory of member ``name`` of a new cluster.

    Args:
        snapshot: The file, or another source, in our format or etcd's.  It is read twice: its checksum is
            part of the new IDs.  A stream in etcd's format is first copied to ``data_dir``'s disk.
        data_dir: Must be empty or not exist.  After a failure, it is as it was before.
        engines: Creates the databases (``engines.DiskEngines()``).
        name: The member that will use the directory; one of ``initial_cluster``.
        initial_cluster: Peer URLs of every member of the new cluster, by name.
        initial_cluster_token: Distinguishes clusters that were restored from the same file.
        bump_revision: Added to the revision, so that clients that saw later revisions of the lost cluster
            never see it go backwards.
        min_revision: The bump is raised as far as needed to reach this revision.
        mark_compacted: Mark every revision before the restored one as compacted, so that watchers of the lost
            cluster start again.
        wal_dir: Where to create the log, if not in ``data_dir``.  Must not have a log.
        checks_hash: Refuse a snapshot of etcd if the SHA-256 at its end is wrong.

    Raises:
        ValueError: The arguments contradict each other; the message names the wrong one.
        RestoreTargetError: The target is not empty.
        SnapshotError: The snapshot is damaged.
        StorageError: The directory can't be written.
    """
    if name not in initial_cluster:
        raise ValueError(f"name {name!r} is not in initial_cluster: {', '.join(sorted(initial_cluster))}")
    urls = [url for urls in initial_cluster.values() for url in urls]
    if len(normalized(urls)) != len(urls) or not all(initial_cluster.values()):
        raise ValueError("initial_cluster: each member needs peer URLs, and none may be there twice")
    if bump_revision < 0:
        raise ValueError(f"bump_revision must be 0 or more, got {bump_revision}")
    target = Path(data_dir)
    _require_empty(target, wal_dir)
    scratch = next(path for path in (target, *target.absolute().parents) if path.is_dir())
    with ExitStack() as stack:
        opened = (
            snapshot  # it is open already
            if isinstance(snapshot, Replay | EtcdSnapshot)
            else stack.enter_context(open_snapshot(snapshot, scratch=scratch, checks_hash=checks_hash))
        )
        sha256 = opened.sha256()
        bump_revision = max(bump_revision, min_revision - max(opened.header.revision, FIRST_REVISION))
        if bump_revision:
            # Members with different revisions must not form one cluster.
            initial_cluster_token += f"\0{bump_revision}"
        member_ids = {
            member: _derive_id("restored member", sha256, initial_cluster_token, *sorted(peer_urls))
            for member, peer_urls in initial_cluster.items()
        }
        cluster_id = _derive_id(
            "restored cluster", sha256, initial_cluster_token, *map(str, sorted(member_ids.values()))
        )
        revision = max(opened.header.revision, FIRST_REVISION) + bump_revision
        if revision > (limit := MAX_RAISED_REVISION if bump_revision else MAX_COPIED_REVISION):
            raise ValueError(f"the revision would be {revision}, but must be at most {limit}")
        compact_revision = revision if mark_compacted else opened.header.compact_revision

        def fill(engine: Engine) -> None:
            opened.load(engine)
            batch = engine.batch()
            # The new cluster needs its own history ID, so mark the old history as ended.  Also drop the saved
            # usage of quotas, which is then recounted: loading it needs old versions of keys, which
            # ``mark_compacted`` would delete.  A backup has both edits already, but a state that comes from a
            # copied volume does not.
            History(engine).end(opened.header.revision, batch)
            for key, _ in engine.iterate(USAGE_KEY, prefix_end(USAGE_KEY), include_value=False):
                batch.delete(key)
            _replace_membership(engine, batch, cluster_id, member_ids, initial_cluster)
            batch.put(*seal_record(revision, GENESIS_INDEX, GENESIS_TERM, revision, 0))
            if mark_compacted:
                batch.put(COMPACT_KEY, compact_revision.to_bytes(8, "big", signed=True))
            engine.write(batch)

        _create_directory(
            target,
            wal_dir,
            engines,
            Identity(cluster_id=cluster_id, member_id=member_ids[name]),
            [MemberId(member_id) for member_id in member_ids.values()],
            fill,
        )
    return RestoreResult(
        cluster_id=cluster_id,
        member_id=member_ids[name],
        revision=revision,
        compact_revision=compact_revision,
        warnings=tuple(opened.warnings),
        had_etcds_format=isinstance(opened, EtcdSnapshot),
    )


def _create_directory(
    target: Path,
    wal_dir: Path | None,
    engines: EngineFactory,
    identity: Identity,
    voters: Sequence[MemberId],
    fill: Callable[[Engine], None],
) -> None:
    files_before = {
        path: set(path.iterdir()) if path.exists() else None for path in (target, wal_dir or target)
    }
    with DataDirectory(target, engines, wal_dir=wal_dir) as directory:
        _require_empty(target, wal_dir)  # again: a member may have run while the snapshot was checked
        try:
            directory.begin_restore()
            with closing(directory.create(identity, genesis(voters), fill)) as opened:
                ClusterLevel(opened.state_engine)  # refuses the data of a higher feature level
            directory.end_restore()
        except BaseException:
            directory.delete_databases()
            for folder, old_files in files_before.items():
                for path in [folder] if old_files is None else set(folder.iterdir()) - old_files:
                    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)
            raise


def _replace_membership(
    engine: Engine,
    batch: WriteBatch,
    cluster_id: int,
    member_ids: Mapping[str, int],
    initial_cluster: Mapping[str, Sequence[str]],
) -> None:
    """Replace the old members with the new ones, and delete the old ones' alarms."""
    for prefix in (MEMBER_PREFIX, REMOVED_PREFIX, ALARM_PREFIX):
        for key, _ in engine.iterate(prefix, prefix_end(prefix), include_value=False):
            batch.delete(key)
    members = [
        MemberRecord(MemberId(member_id), name, tuple(initial_cluster[name]), (), is_learner=False)
        for name, member_id in member_ids.items()
    ]
    write_members(batch, cluster_id, members)


def _require_empty(target: Path, wal_dir: Path | None) -> None:
    if wal_dir is not None and segment_files(wal_dir / "log"):
        raise RestoreTargetError(str(wal_dir), "holds a log already; delete it, or use another --wal-dir")
    if target.is_dir():
        for path in sorted(target.iterdir()):
            holds_wal_dir = wal_dir is not None and Path(realpath(wal_dir)).is_relative_to(realpath(path))
            is_dangling_link = is_own_link(path) and not path.exists()
            if not (path.name in HARMLESS_NAMES or holds_wal_dir or is_dangling_link):
                raise RestoreTargetError(str(target), f"is not empty: it holds {path.name!r}")
    elif target.exists():
        raise RestoreTargetError(str(target), "is not a directory")


def _derive_id(*parts: str) -> int:
    """Return a 64-bit ID that is not 0."""
    digest = hashlib.sha256()
    for part in map(str.encode, parts):
        digest.update(len(part).to_bytes(4, "big") + part)
    return int.from_bytes(digest.digest()[:8], "big") or 1
