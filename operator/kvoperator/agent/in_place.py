"""The two steps of a restore in place on the first member's volume. Each can be killed and repeated.

`prepare` restores into a directory beside the data, and saves the present state in the archive. It leaves
the data as it is, so the operator can still give up. `swap` puts the new directory in the place of the data.
"""

import json
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from kvclient.history import position_of
from kvnode.apply.applier import Applier
from kvnode.apply.backup_view import BackupView
from kvnode.apply.position import read_snapshot_header
from kvnode.auth.store import AuthStore
from kvnode.backup.changes import Hash
from kvnode.backup.detach import final_state
from kvnode.mvcc.hashing import RevisionHash
from kvnode.storage.data_dir import read_identity
from kvnode.storage.directories import sync_directory, write_file
from kvnode.storage.snapshots import SnapshotHeader, SnapshotWriter
from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Catalog, Point, Snapshot
from kvtools.backup.choice import folder_of_generation
from kvtools.backup.clock import steady
from kvtools.backup.notes import Origin
from kvtools.backup.subfolder import Subfolder
from kvtools.changes.reader import now_ms
from kvtools.stores import Key, Store

from kvoperator.agent.access import replace_users
from kvoperator.agent.archives import History, Listing, choices
from kvoperator.agent.errors import AgentError
from kvoperator.agent.restore import RestoreArguments, create_directory, restore_as_successor
from kvoperator.model.restore import Failure

__all__ = ["beside_data", "prepare", "require_empty", "swap"]


def _prepared(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.prepared")


def _cluster_in(data_dir: Path) -> int | None:
    identity = read_identity(data_dir)
    return identity.cluster_id if identity else None


def beside_data(
    arguments: RestoreArguments, restore: Callable[[RestoreArguments], dict[str, object]]
) -> dict[str, object]:
    """Let ``restore`` make the directory that `swap` takes, once for each token.

    A node's restart repeats the command, perhaps after the operator has decided on the first result.
    """
    path, token = _prepared(arguments.data_dir), arguments.initial_cluster_token
    record = path / "prepared.json"
    if record.exists() and (known := json.loads(record.read_bytes()).get(token)):
        return dict(known)
    shutil.rmtree(path, ignore_errors=True)
    result = restore(replace(arguments, data_dir=path))
    write_file(record, json.dumps({token: result}).encode())
    return result


def require_empty(data_dir: Path, member: str) -> None:
    """A member that waits to join leaves files, but no database."""
    if any(data_dir.glob("state-*")) or any(data_dir.glob("log/*")):
        raise AgentError(f"the volume of {member} has data", Failure.HAS_DATA)


def prepare(
    store: Store, cluster_id: int, point: Point, name: str | None, arguments: RestoreArguments
) -> dict[str, object]:
    """Prepare a point of the history ``name``. It gets the present users, unless it allows earlier ones."""
    data_dir, identity = arguments.data_dir, read_identity(arguments.data_dir)
    if identity is None or identity.cluster_id != cluster_id:
        raise AgentError(f"{data_dir} doesn't have the data of cluster {cluster_id:x}")
    keeps_users = not point.allows_earlier_users
    arguments = replace(arguments, access=None) if keeps_users else arguments

    def restore(staging: Path) -> dict[str, object]:
        listing = Listing(store)
        history = _choose(listing, cluster_id, point, name)
        with final_state(data_dir) as state:
            _require_writable(state)
            header = read_snapshot_header(state.engine, identity.member_id)
            wanted = replace(point, allows_earlier_users=True)
            result = restore_as_successor(listing, history, wanted, staging, arguments, header.revision)
            if keeps_users:
                replace_users(staging, AuthStore.open(state.engine))
            saved = _save(listing, arguments.key, state, header)
        listing.mark_replaced(cluster_id, str(result["clusterID"]), header.revision)
        return {**result, "savedArchive": saved, "savedRevision": header.revision}

    return beside_data(arguments, lambda beside: create_directory(beside, restore))


def _require_writable(state: Applier) -> None:
    """A switch may have come after the operator's own check. Below feature level 2, its fence is an alarm."""
    if state.following.state.fenced_by or (state.is_corrupt and not state.following.has_level_2):
        raise AgentError(
            "the cluster has a fence or a CORRUPT alarm. If a standby has taken over, both would take "
            "writes. Otherwise run `kvctl alarm disarm` first"
        )
    if state.following.is_on:  # the operator doesn't know of `kvctl migrate`
        raise AgentError("the cluster follows another one, so both would take writes. Promote it first")


def _choose(listing: Listing, cluster_id: int, point: Point, name: str | None) -> History:
    """Prefer the cluster's own archive. Earlier times may be in that of a predecessor."""
    usable = [one for one in listing.histories if one.catalog.snapshots]
    named = [one for one in usable if name is None or one.is_named([name])]
    having = [one for one in named if one.catalog.has(point)]
    own = [one for one in named if one.catalog.cluster_id == cluster_id]
    related = {cluster_id, *listing.predecessors(cluster_id)}
    if name is None and having:
        others, having = having, [one for one in having if one.catalog.cluster_id in related]
        if not having:
            raise AgentError(
                f"only clusters that this one doesn't continue have {point}. To take the data of one, name "
                f"it as the archive: {choices(others)}"
            )
    # If none has the point, the restore's own error names the nearest ones.
    fitting = [one for one in having if one in own] or having or (own or named)[:1]
    if len(fitting) == 1:
        return fitting[0]
    if fitting:
        raise AgentError(f"several histories have {point}. Name one as the archive: {choices(fitting)}")
    where = listing.store.url(name or "")
    raise AgentError(f"there is no backup in {where}. There are: {choices(usable) or 'none'}")


def _save(listing: Listing, key: Key | None, state: Applier, header: SnapshotHeader) -> str:
    """Add the state to its cluster's archive, and read it back. Return the name of its history."""
    cluster_id, revision = header.cluster_id, header.revision
    folder = next((one.folder for one in listing.of_cluster(cluster_id)), f"{cluster_id:x}")
    archive = Archive(Subfolder(listing.store, folder), key)
    catalog = archive.catalog(cluster_id)
    if catalog.cluster_id is not None and not _continues(state, revision, catalog):
        archive.generation(catalog.generation + 1).begin("the state before a restore in place")
        catalog = archive.catalog(cluster_id)
    files = archive.generation(catalog.generation)
    history_id, term_id = _origin(state, revision)
    files.put_note(cluster_id, Origin(revision, AuthStore.open(state.engine).revision, history_id, term_id))
    number = max((one.number for one in (*catalog.snapshots, *catalog.snapshot_data)), default=0) + 1
    end_ms = max((one.end_ms for one in listing.of_cluster(cluster_id)), default=0)
    snapshot = Snapshot(revision, number, catalog.last_number, steady(now_ms(), end_ms))
    writer = SnapshotWriter(BackupView(state.engine), header, data_bytes=state.store.retained_bytes)
    manifest = files.put_snapshot_data(cluster_id, snapshot, writer, writer.size_bytes)
    hashing = RevisionHash(state.store, revision)
    found = Hash(revision, hashing.compact_revision, hashing.finish())
    files.check(files.put_manifest(snapshot, manifest._replace(hash=found)))
    return folder if catalog.generation == 1 else f"{folder}/{folder_of_generation(catalog.generation)}"


def _origin(state: Applier, revision: int) -> tuple[int, int]:
    """The history and the term that made a revision; zeroes if the cluster records none."""
    return position_of(state.history.lineage(revision))[:2] if state.history.is_open else (0, 0)


def _continues(state: Applier, revision: int, catalog: Catalog) -> bool:
    last = max(catalog.notes(Origin), default=Origin(0, 0, 0, 0))
    end = max(last.revision, catalog.last_revision)
    return last.term_id != 0 and end <= revision and _origin(state, end) == (last.history_id, last.term_id)


def swap(data_dir: Path, cluster_id: int) -> dict[str, object]:
    """Make the prepared directory the data. This runs again whenever the pod's node restarts."""
    prepared = _prepared(data_dir)
    if _cluster_in(prepared) != cluster_id:
        # If the volume was lost later, the member itself must say so.
        if _cluster_in(data_dir) not in (None, cluster_id):
            raise AgentError(f"the restored data of cluster {cluster_id:x} is not on this volume")
        return {"skipped": "the data was swapped before"}
    if data_dir.exists():
        shutil.rmtree(data_dir)
    prepared.rename(data_dir)
    sync_directory(data_dir.parent)
    return {"clusterID": f"{cluster_id:x}"}
