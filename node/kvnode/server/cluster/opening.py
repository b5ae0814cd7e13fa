"""Opens the data of a member that starts, or creates it when the member founds or joins a cluster."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from os.path import realpath
from pathlib import Path

from kvnode.apply.applier import Applier
from kvnode.apply.genesis import write_genesis
from kvnode.apply.membership import MemberRecord, Membership
from kvnode.config.node import NodeConfig
from kvnode.raft.storage import genesis
from kvnode.raft.types import MemberId
from kvnode.server.cluster.bootstrap import AskCluster, NewMember, begin, check_owner
from kvnode.server.cluster.forced import force_single_member
from kvnode.server.cluster.peer_domain import check_members, check_own_urls
from kvnode.server.core.proposals import Proposals
from kvnode.server.errors import ExitCode, StartError
from kvnode.server.memory.loading import load_or_explain
from kvnode.server.stats import MemberStats
from kvnode.storage.directory.data_dir import DataDirectory, OpenData
from kvnode.storage.directory.identity import Identity
from kvnode.storage.directory.layout import DataPaths
from kvnode.storage.engine import Engine
from kvnode.storage.engines import DiskEngines
from kvnode.storage.errors import DataDirectoryLockedError
from kvnode.storage.index_file import read_index

__all__ = ["BeforeOpen", "open_data_dir", "open_databases", "read_state"]

#: Called once an existing data directory is locked and checked.  It may raise to abort startup.
BeforeOpen = Callable[[DataPaths, Identity], None]

log = logging.getLogger(__name__)


def open_data_dir(config: NodeConfig, engines: DiskEngines) -> DataDirectory:
    """Lock the data directory, which need not exist yet."""
    path = config.data_dir
    try:
        return DataDirectory(path, engines, wal_dir=config.wal_dir)
    except DataDirectoryLockedError as error:
        raise StartError(str(error), exit_code=ExitCode.OTHER) from error


async def open_databases(
    config: NodeConfig, ask_cluster: AskCluster, data: DataDirectory, before_open: BeforeOpen | None
) -> tuple[Identity, OpenData]:
    """Open this member's databases, and carry out ``--force-new-cluster`` if it is given.

    If there are no databases, found or join a cluster, and create them.
    """
    check_own_urls(config.peer_domain, config.initial_advertise_peer_urls)
    forced = config.force_new_cluster_member
    if forced not in ("", config.name):
        raise StartError(f"--force-new-cluster-member: only {forced} may start")
    identity = data.check()
    if identity is not None:
        if before_open is not None:
            before_open(data.paths, identity)
        data.watch_crashes()
        opened = data.open(identity)
        try:
            membership = Membership.open(opened.state_engine)
            record = membership.get(identity.member_id)
            check_members(config.peer_domain, opened)
            is_unclaimed = record is not None and not record.client_urls and len(membership.members) == 1
            check_owner(config, identity.cluster_id, record, is_unclaimed=is_unclaimed)
            if config.force_new_cluster or forced:
                force_single_member(
                    opened, identity.member_id, data, config.force_new_cluster_time, config.max_feature_level
                )
        except BaseException:
            opened.close()
            raise
        return identity, opened
    if forced:
        raise StartError("--force-new-cluster-member: this member has no data to continue with")

    _warn_of_other_files(config, data)
    new_member = await begin(config, ask_cluster)
    identity = Identity(cluster_id=new_member.cluster_id, member_id=new_member.member_id)
    # The data normally goes under ``member/``, where scripts written for etcd expect it.  No such script runs
    # on the operator's volumes, so its members keep their data at the top level.
    opened = _create(data, identity, new_member, in_member_folder=not config.is_run_by_operator)
    data.watch_crashes()
    return identity, opened


def _warn_of_other_files(config: NodeConfig, data: DataDirectory) -> None:
    """Warn about unexpected files in the data directory, which may mean that ``--data-dir`` is wrong."""
    configured_paths = (config.wal_dir, config.audit_log, *config.log_outputs)
    own_paths = [Path(realpath(path)) for path in configured_paths if path]
    others = [
        file.name
        for file in data.other_files()
        if not any(p.is_relative_to(realpath(file)) for p in own_paths)
    ]
    if others:
        log.warning(
            "the data directory %s has no member's data, but other files; this member starts without data",
            config.data_dir,
            extra={"files": others[:10]},
        )


def _create(
    data: DataDirectory, identity: Identity, new_member: NewMember, *, in_member_folder: bool
) -> OpenData:
    founders = new_member.founders
    if founders is None:
        log.info("joining cluster %x as member %x", identity.cluster_id, identity.member_id)
        return data.create(identity, None, lambda engine: None, in_member_folder=in_member_folder)
    records = [
        MemberRecord(MemberId(member_id), name, tuple(sorted(urls)), (), False)
        for name, (member_id, urls) in founders.items()
    ]
    start = genesis([record.id for record in records])
    log.info("creating cluster %x as member %x", identity.cluster_id, identity.member_id)

    def fill(engine: Engine) -> None:
        if write_genesis(engine, identity.cluster_id, records) != start:
            raise RuntimeError("the first state and the first log entry disagree")

    return data.create(identity, start, fill, in_member_folder=in_member_folder)


async def read_state(
    opened: OpenData, state_path: Path, identity: Identity, proposals: Proposals, stats: MemberStats
) -> Applier:
    """Rebuild the index from its saved copy and the later records.

    This takes seconds with millions of keys, so it runs in a thread: the event loop must answer probes and
    signals.
    """
    load = partial(
        Applier,
        opened.state_engine,
        is_local=proposals.is_local,
        member_id=identity.member_id,
        operations=stats.operations,
        saved_index=read_index(state_path),
    )
    reading = asyncio.get_running_loop().run_in_executor(None, load_or_explain, load, opened.state_engine)
    try:
        return await asyncio.shield(reading)
    except asyncio.CancelledError:
        # Wait for the thread, because the caller closes the database that it reads.
        await asyncio.wait([reading])
        raise
