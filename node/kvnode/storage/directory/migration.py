"""Brings a data directory to today's layout and format when it is opened.

| written by | difference | migration |
|---|---|---|
| d518baa | format 3: no large values in the log's files | ``raise_format_version`` |
| 0.1.0 | the state doesn't name its log | ``mismatch_of`` compares their contents, once |
| up to 0.10.0 | format 4 until the feature level rose | ``raise_format_version`` |
| 0.4.0 to 0.10.0 | a file ``new-cluster`` | ``move_into_home`` deletes it |
| 0.5.0 to 0.10.0 | a link at the top for each entry in ``HOME`` | ``move_into_home`` deletes them |

Up to 0.4.0, the databases had no sync marker.  Their ``recovery`` modules handle that, because they run
before anything can be changed.  ``etcd_scripts.offline.prepare_upgraded`` adds the folder ``member``, and
``etcd_scripts.folder.is_old_placeholder`` finds what 0.5.0 left in place of etcd's database.
"""

import json
import logging
import os
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kvnode.raft.storage import GENESIS_INDEX
from kvnode.storage.directory.identity import FORMAT_VERSION, encode_identity, read_identity
from kvnode.storage.directory.layout import (
    IDENTITY,
    LOG,
    DataPaths,
    entries_in,
    has_data,
    is_link_text,
    is_own_link,
)
from kvnode.storage.directory.log_owner import is_used
from kvnode.storage.durable import sync_directory, write_file
from kvnode.storage.engine import ReadView
from kvnode.storage.keyspace import member_key, meta_key, removed_key
from kvnode.storage.log_store import LogStore
from kvnode.storage.seal import read_seal

__all__ = ["mismatch_of", "move_into_home", "raise_format_version"]

log = logging.getLogger(__name__)


def move_into_home(paths: DataPaths) -> DataPaths:
    """Leave no entry at the top of a nested directory.  Return the new paths.  No database may be open."""
    for top in entries_in(paths.root) if paths.is_nested else ():
        with suppress(OSError):  # It is a mount point, or the disk is full.
            if top.name == LOG and top.is_dir() and not has_data(top):
                # The user has made it: for the files of `--log-outputs`, or to put the log on another disk.
                if not (top.is_symlink() or top.is_mount()):
                    (paths.home / LOG).mkdir(exist_ok=True)
                    sync_directory(paths.home)
            elif top.name not in paths.at_top:
                _remove_link_substitute(top, paths.root)
            elif not top.is_symlink():
                if (inner := paths.home / top.name).is_dir():
                    _set_aside(inner, paths.root)
                top.replace(inner)
                sync_directory(paths.home)
                # After `tar -h`, ``top`` and ``inner`` are hard links to the same file.  In that case
                # rename(2) succeeds without removing ``top``.
                top.unlink(missing_ok=True)
            sync_directory(paths.root)
    with suppress(OSError):
        markers = [paths.root / "new-cluster", paths.home / "new-cluster"]
        for leftover in (*filter(is_own_link, paths.root.iterdir()), *markers):
            # `--log-outputs` may name a file through the link.
            if leftover.name != LOG or not any(leftover.glob("*.log")):
                leftover.unlink(missing_ok=True)
    return DataPaths.of(paths.root)


def raise_format_version(paths: DataPaths) -> None:
    """Mark the directory with today's format, so that no program misreads what this one writes."""
    file = paths.entry(IDENTITY)
    identity = read_identity(paths)
    if identity is not None and json.loads(file.read_bytes())["format_version"] < FORMAT_VERSION:
        write_file(file, encode_identity(identity))


def mismatch_of(log: LogStore, state: ReadView, cluster_id: int, other_log: Sequence[Path]) -> str:
    """Return the evidence that a log, a state and an identity are of different clusters, or "" if none.

    ``other_log`` has the segments of a log in the data directory, if ``log`` is in ``--wal-dir``.
    """
    if read_seal(state).index <= GENESIS_INDEX and is_used(log) and other_log:
        return f"that data is new, and its log is {other_log[0].parent}"
    stored = state.get(meta_key("cluster_id"))
    if stored is None:
        return ""  # the member has joined, and has not received a state yet
    if (found := int.from_bytes(stored, "big")) != cluster_id:
        return f"the state belongs to cluster {found:x}"
    # The state keeps the ID of every member, even after its removal, and is never older than the log's last
    # snapshot.  So if that snapshot lists a member that the state doesn't know, the log is from another
    # cluster.
    voters, learners = log.snapshot().conf_state
    for member in (*voters, *learners):
        if state.get(member_key(member)) is None and state.get(removed_key(member)) is None:
            return f"it belongs to a cluster with member {member:x}"
    return ""


def _remove_link_substitute(top: Path, root: Path) -> None:
    """Remove or set aside whatever an archiving tool has put in the place of a link."""
    if top.is_symlink() or is_link_text(top):
        top.unlink()
    else:
        _set_aside(top, root)


def _set_aside(folder: Path, root: Path) -> None:
    if not os.listdir(folder):
        folder.rmdir()
        return
    aside = tempfile.mkdtemp(prefix=f"replaced-{folder.name}-", dir=root)
    folder.replace(aside)
    log.warning("%s existed twice, as after `cp -L`; the unused copy is now %s", folder.name, aside)
