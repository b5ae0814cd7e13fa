"""Gives the member the simulation's time, random numbers, threads and disks, without changing its code.

During a run, each module of ``kvnode`` that has imported one of these things gets the replacement. The member
must not reach the outside in any other way, or a seed would no longer repeat its run.
"""

import gc
import logging
import os
import random
import secrets
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from kvnode.api.services.maintenance import MaintenanceService
from kvnode.apply import applier, copying, stamp_store, writes
from kvnode.apply.genesis import write_genesis
from kvnode.apply.quotas import commands, ledger
from kvnode.lease import lessor
from kvnode.mvcc import journal, key_blocks, store, watch
from kvnode.raft import pacing
from kvnode.raft.raw_node import RawNode
from kvnode.read import txn
from kvnode.server.cgroups import cpu_limit
from kvnode.server.cluster.ids import added_member_id, founding_member_ids
from kvnode.server.core import long_deletions
from kvnode.server.core.applying import Applying
from kvnode.server.core.consensus import Consensus
from kvnode.server.core.proposals import Proposals
from kvnode.server.core.replica import Replica
from kvnode.server.core.storage_thread import StorageThread
from kvnode.server.memory.limit import memory_limit_bytes, used_bytes
from kvnode.server.memory.loading import load_or_explain, load_within
from kvnode.server.memory.plan import plan_for
from kvnode.server.upkeep import quotas
from kvnode.server.upkeep.snapshots import Snapshots
from kvnode.storage.directory.data_dir import DataDirectory
from kvnode.storage.engines import DiskEngines
from kvnode.storage.index_file import IndexFileWriter
from kvtest.memory_limit import small_plan
from kvtest.sim.loop import SimThread, running_process
from kvtest.sim.network import id_of_url
from kvtest.sim.probes import ErrorLog, WatchedNode, WatchedProposals, WatchedReplica
from kvtest.sim.times import EPOCH_S
from kvtools.migrate import filling

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["simulated"]


def _module_of(thing: type) -> ModuleType:
    return sys.modules[thing.__module__]


#: Sizes and times are reduced, so that a short run with small values does all that a large cluster does.
_SMALLER: tuple[tuple[object, str, object], ...] = (
    # A command of two keys is applied in steps.
    (applier, "LARGE_BATCH", 1),
    (txn, "ITEMS_PER_STEP", 1),
    (writes, "RECORDS_PER_STEP", 1),
    (store, "AHEAD_BYTES", 0),
    (store, "AHEAD_CHANGES", 1),
    (long_deletions, "MANY_KEYS", 2),
    (copying, "RECORDS_PER_STEP", 1),
    (filling, "_PIECE_BYTES", 1500),
    (stamp_store, "BLOCK_STAMPS", 3),
    (key_blocks, "BLOCK_KEYS", 1),
    (journal, "PAGE_ENTRIES", 5),
    (watch, "WORK_PER_STEP", 1),
    (watch, "_NOTIFY_PREFETCHES", 1),
    (_module_of(Applying), "ROOM_CHECK_BYTES", 2000),
    # The index is saved often, and in several pieces.
    (store, "UNSAVED_BYTES", 50_000),
    (store.Store.copy_index, "__defaults__", (3,)),
    # The keys of a new quota are counted by several commands.
    (commands, "FIRST_KEYS", 2),
    (quotas, "SLICE_KEYS", 1),
    (ledger, "UNSAVED_BYTES", 50_000),
    (lessor, "CHECKPOINT_INTERVAL_S", 1.0),
    # The leader delays messages although its clients are slow.
    (pacing, "BACK_TO_BACK_COMMITS", 1),
    (pacing, "NOTICE_WAIT_S", 0.02),
    (pacing, "QUORUM_WAIT_S", 0.02),
    (_module_of(Consensus), "DELAY_CHECK_S", 0.02),
    (_module_of(Snapshots), "PEER_CHUNK_BYTES", 2000),
    (_module_of(Snapshots), "CLIENT_CHUNK_BYTES", 2000),
    (_module_of(MaintenanceService), "STALLED_BACKUP_S", 8),
)


#: The members of a cluster differ in their caches: none, one for a few keys, and one for all.
_CACHE_BYTES = (0, 8000, 1 << 20)


class _WatchedDirectory(DataDirectory):
    """A real directory whose databases are in memory."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        running_process().files.callback(self.close)

    def watch_crashes(self) -> None:
        """Do nothing: the handlers of signals belong to the process that runs the simulation."""


class _WatchedIndexWriter(IndexFileWriter):
    """A writer whose file is closed when its process ends."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        running_process().files.callback(self._file.close)


def _but(module: ModuleType, **changes: object) -> SimpleNamespace:
    return SimpleNamespace(**{**vars(module), **changes})


def _replacements(world: "SimWorld") -> list[tuple[object, object]]:
    rng = world.rng

    def sync(descriptor: int) -> None:
        running_process().may_crash()

    def found(engine: Any, *args: Any) -> object:
        start = write_genesis(engine, *args)
        if world.clients.users is not None:
            world.clients.users.found(engine)
        return start

    def now_s() -> float:
        return running_process().loop.time()

    def time_of_day_s() -> float:
        return EPOCH_S + world.now_s + running_process().clock_error_s

    return [
        (
            time,
            SimpleNamespace(
                time=time_of_day_s,
                monotonic=now_s,
                perf_counter=world.cpu_s,
                thread_time=world.cpu_s,
                process_time=world.cpu_s,
            ),
        ),
        (random, SimpleNamespace(SystemRandom=lambda: rng, random=rng.random, getrandbits=rng.getrandbits)),
        (secrets, SimpleNamespace(randbits=rng.getrandbits, choice=rng.choice, token_bytes=rng.randbytes)),
        (os, _but(os, urandom=rng.randbytes, fsync=sync, fdatasync=sync)),
        (
            shutil,
            _but(
                shutil,
                disk_usage=lambda path: running_process().disk.usage(),
                rmtree=lambda path, **options: running_process().disk.delete(path, **options),
            ),
        ),
        (memory_limit_bytes, world.memory.limit_bytes),
        (cpu_limit, lambda: 2),
        (used_bytes, lambda: 0),
        (plan_for, small_plan),
        # Some snapshots don't fit into memory beside the state that they replace.
        (load_within, lambda load, _: load() if rng.random() < 0.7 else None),
        (load_or_explain, lambda load, _: load()),
        (StorageThread, SimThread),
        (DiskEngines, lambda *args, **options: running_process().disk),
        (DataDirectory, _WatchedDirectory),
        (IndexFileWriter, _WatchedIndexWriter),
        # Small IDs, which a person can follow through a trace.
        (
            founding_member_ids,
            lambda members, _: {name: id_of_url(urls[0]) for name, urls in members.items()},
        ),
        (added_member_id, lambda urls, *_: id_of_url(urls[0])),
        (write_genesis, found),
        (RawNode, WatchedNode),
        (Replica, WatchedReplica),
        (Proposals, WatchedProposals),
    ]


@contextmanager
def simulated(world: "SimWorld") -> Iterator[None]:
    """Run the block with all replacements."""
    replacements = {id(real): other for real, other in _replacements(world)}
    changes = [
        (module, name, replacements[id(value)])
        for module_name, module in list(sys.modules.items())
        if module_name.startswith("kvnode.")
        for name, value in vars(module).items()
        if id(value) in replacements
    ]
    resize_cache = store.Store.resize_cache

    def resize_by_member(own: store.Store, limit_bytes: int) -> None:
        size_bytes = _CACHE_BYTES[(world.seed + running_process().member_id) % len(_CACHE_BYTES)]
        resize_cache(own, min(limit_bytes, size_bytes))

    changes.append((store.Store, "resize_cache", resize_by_member))
    log = logging.getLogger("kvnode")
    changes += [(log, "handlers", [ErrorLog(world)]), (log, "propagate", False)]
    with ExitStack() as undo:
        for owner, name, value in (*changes, *_SMALLER):
            undo.enter_context(patch.object(owner, name, value))
        undo.callback(log.setLevel, log.level)
        log.setLevel(logging.WARNING)
        # The moments of collections depend on what ran before, and finalizers are the member's code too.
        if gc.isenabled():
            undo.callback(gc.enable)
            gc.disable()
        yield
